"""Internal names of release 5aff342 from before the request pipeline, on top of it.

Only their old import paths (trimaran/moved.txt) lead here. They take a frontend's call, where new code has a ServedCall.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any, TypeVar

from trimaran.api import errors, needs
from trimaran.api.call import Call, Method, OnLearners
from trimaran.api.errors import ApiError
from trimaran.api.learner_policy import LearnerMode
from trimaran.api.rpc_spec import RpcSpec
from trimaran.api.services import SPECS
from trimaran.member.member import Member
from trimaran.member.pipeline.call import ServedCall
from trimaran.member.pipeline.pipeline import Handler, Pipeline
from trimaran.member.services import cluster, kv, lease, watch
from trimaran.member.services.base import when_current
from trimaran.state.auth import AuthState, Who
from trimaran.state.auth_checks import check_needs
from trimaran.state.entry import Kind
from trimaran.state.leases import Lessor
from trimaran.state.machine import ApplyResult
from trimaran_parts.assembly import PARTS

R = TypeVar("R")

ACCESS = {path: spec.access for path, spec in SPECS.items() if spec.is_builtin}


def pipeline_of(member: Member) -> Pipeline:
    return next((each for each in member.listeners if isinstance(each, Pipeline)), None) or Pipeline(member)


def served(member: Member, call: Call) -> ServedCall:
    """Authenticate a call, and wrap it as a ServedCall. Raises ApiError for invalid credentials."""
    pipeline = pipeline_of(member)
    made = ServedCall(pipeline.access, SPECS[call.path], call, b"")
    made.authorized(pipeline.callers.who(call))
    return made


# Tables of methods.


def _methods(member: Member, handlers: Mapping[str, Handler]) -> dict[str, Method]:
    return {path: pipeline_of(member).method(SPECS[path], handle) for path, handle in handlers.items()}


def _service_methods(service: Any, member: Member) -> dict[str, Method]:
    return _methods(member, service.handlers(member))


def _part_methods(part: Callable[..., Mapping[str, Handler]], member: Member, *arguments: Any) -> dict[str, Method]:
    return _methods(member, part(pipeline_of(member), *arguments))


cluster_methods, kv_methods, lease_methods, watch_methods = (
    partial(_service_methods, service) for service in (cluster, kv, lease, watch)
)
auth_methods, maintenance_methods = (
    partial(_part_methods, PARTS.auth_service),
    partial(_part_methods, PARTS.maintenance_service),
)


def all_methods(member: Member, port: Any) -> dict[str, Method]:
    core = (cluster_methods, kv_methods, lease_methods, watch_methods, auth_methods)
    return {path: method for each in core for path, method in each(member).items()} | maintenance_methods(member, port)


def served_paths(table: Mapping[str, Method]) -> frozenset[str]:
    return frozenset(path for path, method in table.items() if method.served)


def with_request(member: Member, path: str, handle: Handler) -> Method:
    return pipeline_of(member).method(SPECS[path], handle)


with_stream = with_request


# Parts of a service.


def fail(call: Call, error: ApiError) -> None:
    call.fail(int(error.code), error.text)


def decode(parse: Callable[[bytes], R], data: bytes) -> R:
    request: R = RpcSpec("", parse, ACCESS["/etcdserverpb.KV/Put"]).decode(data)
    return request


def respond_with(member: Member, call: Call, result: ApplyResult) -> None:
    ServedCall(pipeline_of(member).access, SPECS[call.path], call, b"").respond(result)


def propose(member: Member, call: Call, kind: Kind, body: bytes, added_bytes: int = 0) -> None:
    served(member, call).propose(kind, body, added_bytes)


def wants_leader(call: Call) -> bool:
    return call.metadata.get("hasleader") == "true"


def require_leader(member: Member, call: Call) -> None:
    if wants_leader(call) and not member.expects_leader:
        raise errors.NoLeader


def authorize_then(member: Member, call: Call, check: Callable[[], None], handle: Callable[[], None]) -> None:
    def again() -> None:
        check()
        handle()

    try:
        check()
    except ApiError:
        when_current(served(member, call), again)
    else:
        handle()


def check_served(member: Member, path: str, request: Any) -> None:
    allowed = (OnLearners.ALL, OnLearners.READ_ONLY if member.learner_mode is LearnerMode.READ_ONLY else None)
    if member.is_learner and SPECS[path].learners_for(request) not in allowed:
        raise errors.NotSupportedForLearner


# Permission checks.


def _check(
    describe: Callable[[needs.Needs, Any], None], auth: AuthState, lessor: Lessor, who: Who, request: Any
) -> None:
    found = needs.Needs("")
    describe(found, request)
    check_needs(auth, lessor, who, found)


check_put = check_txn = partial(_check, needs.write)
check_lease = partial(_check, needs.Needs.add_lease)


def check_delete_range(auth: AuthState, who: Who, request: Any) -> None:
    _check(needs.write, auth, Lessor(), who, request)


def check_keys_read(auth: AuthState, who: Who, keys: Iterable[bytes]) -> None:
    auth.check_keys(who, sorted(keys), write=False)
