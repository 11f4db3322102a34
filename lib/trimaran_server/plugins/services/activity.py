"""The member's activity for services plugins (hooks/activity.py), and their calls to the other members."""

from __future__ import annotations

import traceback
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Final

from trimaran.api import errors
from trimaran.api.errors import ApiError
from trimaran.api.wire import lineage
from trimaran.hooks.activity import FinishedCall, MemberHandler, OpenConnection, OpenLease, OpenWatch
from trimaran.member.base.activity import Listener
from trimaran.member.base.steps import Resume, Steps
from trimaran.member.member import Member
from trimaran.member.parts.peer_rpc_codec import PeerMethod
from trimaran.member.waits import later, serve_peers
from trimaran.metrics.family import Family
from trimaran.mvcc.matching import State
from trimaran.runtime.base.config import NodeConfig
from trimaran.runtime.base.system import SYSTEM
from trimaran_server.broadcast import ask_all
from trimaran_server.services.watch import ServedWatch

#: The link between members allows at least this much.
MESSAGE_BYTES_MAX: Final = 3 * 1024 * 1024


def check_size(message: bytes) -> bytes:
    if len(message) > MESSAGE_BYTES_MAX:
        text = f"a message between members has {len(message)} bytes; the limit is {MESSAGE_BYTES_MAX}, so ask for less"
        raise errors.StatusError(errors.StatusCode.RESOURCE_EXHAUSTED, text)
    return message


class NodeActivity:
    """Implements hooks.activity.Activity. Plugins are opened before the member exists; `attach` adds it."""

    _member: Member

    def __init__(self, config: NodeConfig) -> None:
        self.config = config
        self._is_attached = False
        self._listeners: dict[object, Listener] = {}
        self._handlers: dict[bytes, MemberHandler] = {}
        self._jobs: list[tuple[float, Callable[[], None]]] = []
        self._frontends: Sequence[object] = ()
        self._metrics: Callable[[], Sequence[Family]] = tuple

    def attach(self, member: Member, frontends: Sequence[object], metrics: Callable[[], Sequence[Family]]) -> None:
        self._member, self._frontends, self._metrics, self._is_attached = member, frontends, metrics, True
        self._publish_listeners()
        serve_peers(member, PeerMethod.SERVICE, self._handle)
        for seconds, job in self._jobs:
            member.timers.call_after(seconds, partial(self._repeat, seconds, job))

    def every(self, seconds: float, job: Callable[[], None]) -> None:
        if not seconds > 0 or self._is_attached:
            raise ValueError("`every` needs a positive interval, and must be called in `open`")
        self._jobs.append((float(seconds), job))

    def _repeat(self, seconds: float, job: Callable[[], None]) -> None:
        if self._member.stopped is None:
            self._member.timers.call_after(seconds, partial(self._repeat, seconds, job))
            try:
                job()
            except Exception:  # noqa: BLE001, RUF100 - a plugin's bug must not interrupt the member's tick
                self._member.host.warn("service_failed", error=traceback.format_exc())

    @property
    def member_id(self) -> int:
        return self._member.id

    @property
    def revision(self) -> int:
        return self._member.store.revision

    def members(self) -> Mapping[int, str]:
        return {each.id: each.name for each in self._member.machine.members.all()} | {self.member_id: self.config.name}

    def now(self) -> float:
        return self._member.host.now()

    def unix_time(self) -> float:
        return SYSTEM.get().unix_time()

    def metrics(self) -> Sequence[Family]:
        return self._metrics()

    def plugin_times(self) -> Mapping[str, tuple[int, float]]:
        return {name: (each.calls, each.seconds) for name, each in self._member.activity.plugin_times.items()}

    # Listeners.

    def observe(
        self,
        call_ended: Callable[[FinishedCall], None],
        longer_than_s: float = 0.0,
        watch_ended: Callable[[OpenWatch], None] | None = None,
    ) -> Callable[[], None]:
        token = object()

        def stop() -> None:
            self._listeners.pop(token, None)
            self._publish_listeners()

        def failed() -> None:
            stop()
            self._member.host.warn("service_failed", error=traceback.format_exc())

        self._listeners[token] = Listener(call_ended, max(float(longer_than_s), 0.0), watch_ended, failed)
        self._publish_listeners()
        return stop

    def _publish_listeners(self) -> None:
        if self._is_attached:
            self._member.activity.set_listeners(list(self._listeners.values()))

    # Open connections, watches and leases.

    def connections(self) -> Iterator[OpenConnection]:
        users = {call.address: call.user for call in self._member.activity.streams}
        for frontend in self._frontends:
            for each in getattr(frontend, "open_connections", tuple)():
                yield each._replace(user=users.get(each.address) or each.user)

    def watches(self) -> Iterator[OpenWatch]:
        for service in list(self._member.activity.streams.values()):
            if isinstance(service, ServedWatch):
                yield from (service.describe(each) for each in service.watchers() if each.state is not State.CLOSED)

    def lease_count(self) -> int:
        return len(self._member.machine.lessor)

    def leases(self, step: int = 1) -> Iterator[OpenLease]:
        return filter(None, (self.lease(each.id) for each in list(self._member.machine.lessor.all())[::step]))

    def lease(self, lease_id: int) -> OpenLease | None:
        lessor = self._member.machine.lessor
        lease = lessor.get(lease_id)
        if lease is None:
            return None
        ttl_s = max(int(self._member.elapsed_time.left_s(lease)), 0) if self._member.lease_timers.primary else -1
        address, user, is_renewed, at = lease.client or ("", "", False, None)
        idle_s = -1.0 if at is None else self._member.timers.now - at
        return OpenLease(lease.id, lease.ttl, ttl_s, lease.keys or (), address, user, is_renewed, idle_s)

    def key_count(self, key: bytes, range_end: bytes) -> int:
        return self._member.store.range(key, range_end, count_only=True).count

    def create_revision(self, key: bytes) -> int:
        wire = self._member.store.peek(key)
        return 0 if wire is None else lineage(wire)[0]

    # Calls between members.

    def serve_members(self, name: str, handle: MemberHandler) -> None:
        if name.encode() in self._handlers:
            raise ValueError(f"another plugin serves {name!r} to members")
        self._handlers[name.encode()] = handle

    def _handle(self, body: bytes) -> Steps:
        member = self._member
        name, _, request = body.partition(b"\0")
        if name not in self._handlers:
            raise ApiError(f"no services plugin of member {member.id:x} serves {name.decode(errors='replace')}")
        try:
            steps = self._handlers[name](request)
            while True:
                try:
                    pause_s = next(steps)
                except StopIteration as end:
                    return check_size(bytes(end.value))
                yield later(member, float(pause_s)) if pause_s else member.next_turn
        except ApiError:
            raise
        except Exception as error:
            member.host.warn("service_failed", rpc=name.decode(), error=traceback.format_exc())
            raise ApiError(f"{name.decode()} failed; the member's log has the cause") from error


def ask_members(member: Member, name: str, request: bytes, timeout_s: float, resume: Resume) -> None:
    """Send a service's request to all members (hooks.services.ServiceCall). `resume` must ignore repeated calls."""
    ask_all(member, PeerMethod.SERVICE, name.encode() + b"\0" + request, timeout_s, resume)
