"""Internal functions of release 5aff342 that the kernel no longer has, on top of what replaced them.

Only their old import paths (trimaran/moved.txt) lead here. New code uses trimaran.hooks.services and runtime/cluster/engine.py.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from functools import partial, partialmethod
from typing import Any

import trio

from trimaran.api import checks
from trimaran.api import messages as pb
from trimaran.api.call import Call, Method
from trimaran.api.errors import ApiError, StatusCode, StatusError
from trimaran.api.policy import Action, Verb
from trimaran.api.range import parse_range
from trimaran.api.transaction import parse_transaction
from trimaran.hooks.loader import Plugins
from trimaran.hooks.log import Logger, QuietLog
from trimaran.hooks.order import OrderPlugin
from trimaran.hooks.services import ServiceMethod
from trimaran.member.base.core import MemberRandomness
from trimaran.member.base.steps import Steps
from trimaran.member.member import Member
from trimaran.member.services.base import run_for
from trimaran.member.waits import current, proposal
from trimaran.runtime.base.config import NodeConfig
from trimaran.runtime.base.host import TrioHost
from trimaran.runtime.cluster.engine import Resources
from trimaran.runtime.links.peers import Peers
from trimaran.runtime.storage.stores import Stores
from trimaran.state.auth import MEMBER
from trimaran.state.entry import Kind
from trimaran.state.kv import range_body
from trimaran_parts.assembly import PARTS
from trimaran_parts.service_host.calls import HandlerCall, _Wakeup, hosted
from trimaran_parts.service_host.opening import open_services
from trimaran_parts.shared_log.start import SharedLogEngine
from trimaran_tools.legacy_requests import kv_methods, lease_methods, pipeline_of, served


def _declared(prefix: str) -> list[ServiceMethod]:
    return [each for each in open_services(NodeConfig(), Plugins(), QuietLog()) if each.path.startswith(prefix)]


def _store_methods(member: Member) -> dict[str, Method]:
    return kv_methods(member) | lease_methods(member)


def _methods(prefix: str, member: Member) -> Mapping[str, Method]:
    store = _store_methods(member)
    return {each.path: pipeline_of(member).method(*hosted(store, each)) for each in _declared(prefix)}


lock_methods = partial(_methods, "/v3lockpb.")
election_methods = partial(_methods, "/v3electionpb.")
health_methods = partial(_methods, "/grpc.health.")


class ElectionService:
    def __init__(self, member: Member) -> None:
        self._member, self._methods = member, _store_methods(member)
        self._declared = {each.path.rpartition("/")[2]: each for each in _declared("/v3electionpb.")}

    def _steps(self, name: str, call: Call, request: Any) -> Steps:
        return HandlerCall(self._methods, self._declared[name], served(self._member, call)).run(request)

    campaign = partialmethod(_steps, "Campaign")
    proclaim = partialmethod(_steps, "Proclaim")
    leader = partialmethod(_steps, "Leader")
    observe = partialmethod(_steps, "Observe")
    resign = partialmethod(_steps, "Resign")


def run_recipe(member: Member, call: Call, steps: Steps) -> None:
    def with_etcd_errors() -> Steps:
        try:
            yield from steps
        except ApiError as error:
            raise StatusError(StatusCode.UNKNOWN, error.text) from error

    run_for(served(member, call), with_etcd_errors(), streaming=call.path.endswith("/Observe"))


def submit(member: Member, call: Call | None, kind: Kind, body: bytes) -> Steps:
    outcome = yield proposal(member, kind, body, MEMBER if call is None else served(member, call).who)
    if outcome.error is not None:
        raise outcome.error
    return outcome


def transact(member: Member, call: Call | None, request: pb.TxnRequest) -> Steps:
    body = request.SerializeToString()
    checks.check_txn(parse_transaction(body), member.config.max_txn_ops)
    outcome = yield from submit(member, call, Kind.TXN, body)
    return outcome.revision, pb.TxnResponse.FromString(outcome.body)


def delete(member: Member, call: Call | None, key: bytes) -> Steps:
    request = pb.DeleteRangeRequest(key=key)
    checks.check_delete_range(request)
    return (yield from submit(member, call, Kind.DELETE_RANGE, request.SerializeToString())).revision


def read_range(member: Member, call: Call, request: pb.RangeRequest) -> Steps:
    if (error := (yield current(member))) is not None:
        raise error
    member.machine.auth.check(served(member, call).who, Action(Verb.READ, call.path, request.key, request.range_end))
    body = range_body(member.store, parse_range(request.SerializeToString()))
    return member.store.revision, pb.RangeResponse.FromString(body)


def wait_for_delete(member: Member, key: bytes, revision: int) -> Steps:
    sink = _Wakeup()
    watcher = member.hub.add(0, key, b"", revision + 1, no_put=True, sink=sink)
    member.host.wake()
    try:
        yield sink.wait
    finally:
        member.hub.remove(watcher)


@asynccontextmanager
async def shared_member(
    config: NodeConfig,
    plugin: OrderPlugin,
    stores: Stores,
    random: MemberRandomness,
    nursery: trio.Nursery,
    log: Logger,
) -> AsyncIterator[Member]:
    peers, host = Peers(config, Plugins(), log, ()), TrioHost(config, log, PARTS.slowness)
    resources = Resources(config, plugin, stores, peers, host, random, Plugins(), PARTS.repairs, PARTS.send_state)
    try:
        async with SharedLogEngine().start(resources, nursery) as member:
            yield member
    finally:
        resources.peers.close()
