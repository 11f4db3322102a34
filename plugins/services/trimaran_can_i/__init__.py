"""The service behind `trimaran auth can-i`: asks this member's authorizers about an action, without performing it.

Both messages are a google.protobuf.Struct, so any gRPC client can make the call without a .proto file.

    request    verb, rpc; key and range_end in base64; to ask about someone else, user and groups, or anonymous
    response   allowed, authorizer, reason; user and groups, of the principal that was asked about
"""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final

from google.protobuf.json_format import MessageToDict
from google.protobuf.struct_pb2 import Struct

from trimaran.api.call import Access, OnLearners
from trimaran.api.errors import InvalidAuthToken, PermissionDenied, StatusCode, StatusError
from trimaran.hooks import hookimpl
from trimaran.hooks.policy import Action, Principal, Verb
from trimaran.hooks.services import ServiceCall, ServiceMethod, ServicesOptions, ServicesPlugin, Waiting
from trimaran_can_i import ignored

PATH: Final = "/trimaran.Authorization/CanI"
_ADMIN: Final = Action(Verb.ADMIN, PATH)
_FIELDS: Final = {"verb": str, "rpc": str, "key": str, "range_end": str, "user": str, "groups": list, "anonymous": bool}


def _can_i(call: ServiceCall, request: Struct) -> Waiting[Struct]:
    try:
        action, other = _parse(MessageToDict(request), call.principal.address)
    except ValueError as error:
        raise StatusError(StatusCode.INVALID_ARGUMENT, f"trimaran: invalid can-i request: {error}") from error
    caller = yield from call.identify()
    # A caller with a bad token counts as anonymous, but must not get the answer for anonymous callers as its own.
    has_bad_token = caller.method == "none" and ("token" in call.metadata or "authorization" in call.metadata)
    if (other is not None or has_bad_token) and not (yield from call.authorize(_ADMIN, caller)).allowed:
        raise InvalidAuthToken if has_bad_token else PermissionDenied
    principal = other or caller
    allowed, authorizer, reason = yield from call.authorize(action, principal)
    response = Struct()
    response.update({"allowed": allowed, "authorizer": authorizer, "reason": reason, "user": principal.name})
    response.get_or_create_list("groups").extend(sorted(principal.groups))
    return response


def _parse(fields: Mapping[str, Any], address: str) -> tuple[Action, Principal | None]:
    """The action, and the principal if it is not the caller. Raises ValueError."""
    for name, value in fields.items():
        if type(value) is not _FIELDS.get(name):
            raise ValueError(f"the field {name[:50]!r} is unknown or has the wrong type")
    if fields.get("verb") not in list(Verb):
        raise ValueError(f"verb must be one of {', '.join(Verb)}")
    verb = Verb(fields["verb"])
    key, range_end = (b64decode(fields.get(name, ""), validate=True) for name in ("key", "range_end"))
    if bool(key) == (verb in (Verb.CALL, Verb.ADMIN)) or (range_end and not key):
        raise ValueError("read, write and watch need a key; call and admin take none")
    action = Action(verb, fields.get("rpc", ""), key, range_end)
    user, groups = fields.get("user", ""), fields.get("groups", [])
    if not all(isinstance(group, str) for group in groups):
        raise ValueError("groups must be strings")
    if fields.get("anonymous"):
        if user or groups:
            raise ValueError("an anonymous caller has no user or groups")
        return action, Principal(address=address)
    return action, Principal(user, frozenset(groups), "token", address) if user or groups else None


# Open to all: callers without any permission are the ones who most need to ask why.
METHODS = (
    ServiceMethod(
        PATH, Struct, _can_i, access=Access.OPEN, on_learners=OnLearners.ALL, response=Struct, read_only=True
    ),
)


def _open(given: ServicesOptions) -> Sequence[ServiceMethod]:
    if (activity := given.activity) is None:
        return METHODS
    warnings = ignored.warnings_for(activity.config.authorization)
    respond = partial(ignored.respond, warnings)
    return (*METHODS, ServiceMethod(ignored.PATH, Struct, respond, access=Access.OPEN, on_learners=OnLearners.ALL))


@hookimpl
def trimaran_services() -> ServicesPlugin:
    return ServicesPlugin("can_i", "serves `trimaran auth can-i`", _open)
