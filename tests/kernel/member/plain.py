"""A member in a plain loop: no trio, no sockets, no disk, and a clock that only the test moves."""

from __future__ import annotations

import random
from collections import namedtuple
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, TypeVar

import trimaran_concurrency
import trimaran_diagnostics
import trimaran_health
from trimaran.api.call import StreamHandler
from trimaran.api.services import RPCS
from trimaran.hooks.log import QuietLog
from trimaran.hooks.services import ServicesOptions
from trimaran.member.access.auth_port import NoProviders
from trimaran.member.access.authorization import AccessControl
from trimaran.member.access.authorizers import Chain
from trimaran.member.access.callers import CallerResolver
from trimaran.member.base.config import MemberConfig
from trimaran.member.member import Member
from trimaran.member.parts.log_write import LogWrite
from trimaran.mvcc.values import UNLIMITED
from trimaran.raft import Config, ConfState, Entry, HardState, Raft
from trimaran.runtime.base.config import NodeConfig
from trimaran.runtime.storage.wrappers import NO_WRAPPERS
from trimaran.state.machine import Machine
from trimaran.state.membership import cluster_id, initial_members
from trimaran_diagnostics.slow_log import SlowLogOptions
from trimaran_memory.state import MemoryState
from trimaran_server.pipeline.pipeline import Pipeline
from trimaran_server.plugins.services.activity import NodeActivity
from trimaran_server.plugins.services.service_set import serve_methods
from trimaran_server.services import auth as auth_service
from trimaran_server.services import cluster, kv, lease, maintenance, watch

M = TypeVar("M")


@dataclass
class PlainCall:
    """A call that records its responses. `room` is how many messages it accepts before it is full."""

    path: str
    metadata: Mapping[str, str] = field(default_factory=dict)
    peer: str = "test"
    common_name: str = ""
    cancelled: bool = False
    on_cancel: Callable[[], None] | None = None
    on_writable: Callable[[], None] | None = None
    room: int = 1_000_000
    sent: list[bytes] = field(default_factory=list)
    status: tuple[int, str] | None = None

    def reply(self, message: bytes) -> None:
        assert self.status is None, f"{self.path} was answered twice"
        self.sent.append(message)
        self.status = (0, "")

    def send(self, message: bytes) -> bool:
        assert self.status is None, f"{self.path} sent a message after its end"
        self.sent.append(message)
        return len(self.sent) < self.room

    def finish(self) -> None:
        self.fail(0, "")

    def fail(self, code: int, text: str) -> None:
        assert self.status is None, f"{self.path} ended twice"
        self.status = (code, text)

    def cancel(self) -> None:
        self.cancelled = True
        if self.on_cancel is not None:
            self.on_cancel()

    def drain(self, room: int = 1_000_000) -> None:
        """The client reads its waiting messages."""
        self.room = len(self.sent) + room
        if self.on_writable is not None:
            self.on_writable()

    @property
    def messages(self) -> list[Any]:
        response: Any = RPCS[self.path].response
        return [response.FromString(each) for each in self.sent]

    @property
    def answer(self) -> Any:
        """The single response of a call that succeeded."""
        assert self.status == (0, ""), f"{self.path}: {self.status}"
        assert len(self.sent) == 1
        return self.messages[0]


class NoPort:
    """A store port for tests that need no long-running work."""

    wrappers = NO_WRAPPERS

    def defragment(self, done: Callable[[Exception | None], None]) -> None:
        done(None)

    def spool(self, write: Any, done: Callable[[Any], None]) -> None:
        done(OSError("no snapshots here"))


#: `enforces`: `links` is more than the stored roles. `observers` is None if there are none.
PolicyPlugins = namedtuple("PolicyPlugins", "port links enforces checks observers")


class NoPlugins:
    def run(self, plugin, *_):
        raise AssertionError(f"there is no plugin {plugin}")

    failed = run


def serve(plain, port=None, extra=(), *, auth=None, plugins=None):
    """Give a PlainMember or a PlainPeer a new pipeline, with the default services plugins. It keeps its auth plugins."""
    member, earlier = plain.member, getattr(plain, "pipeline", None)
    if earlier is not None and earlier.member is member:
        auth = auth or earlier.callers.port
    plugins = plugins or PolicyPlugins(NoPlugins(), [], False, [], None)
    callers = CallerResolver(member, auth or NoProviders(), member.host.now)
    chain = Chain(member, callers, plugins.port, plugins.links, enforces=plugins.enforces)
    plain.pipeline = Pipeline(AccessControl(member, callers, chain), plugins.checks, plugins.observers)
    plain.activity = NodeActivity(NodeConfig())
    diagnostics = trimaran_diagnostics.trimaran_services().open(
        ServicesOptions(QuietLog(), SlowLogOptions(), plain.activity)
    )
    plain.activity.attach(plain.member, (), tuple)
    methods = [*trimaran_concurrency.METHODS, *trimaran_health.METHODS, *diagnostics, *extra]
    for service in (cluster, kv, lease, watch):
        plain.pipeline.serve(service.handlers(plain.member))
    plain.pipeline.serve(auth_service.handlers(plain.pipeline))
    plain.pipeline.serve(maintenance.handlers(plain.pipeline, port or NoPort()))
    serve_methods(plain.pipeline, methods)
    plain.methods = plain.pipeline.methods


class PlainMember:
    """A cluster of one member. `settle` does all work that does not have to wait for the clock."""

    def __init__(
        self,
        config: MemberConfig | None = None,
        *,
        seed: int = 1,
        elect: bool = True,
        newest: bool = True,
        store: Any = None,
        cache_bytes: int = UNLIMITED,
    ) -> None:
        self.store = store or MemoryState()
        self.machine = Machine(self.store, cache_bytes)
        for _ in self.machine.load_slices():
            pass
        initial = initial_members({"default": ("http://localhost:2380",)}, "etcd-cluster")
        self.machine.bootstrap(initial, cluster_id(member.id for member in initial))
        if newest:
            self.machine.version.begin_at_own(self.machine.store.batch)
        rng = random.Random(seed)
        self.now = 100.0
        self.raft = Raft(
            Config(id=initial[0].id),
            hard_state=HardState(),
            log_start=(0, 0),
            entries=(),
            conf=ConfState(voters=(initial[0].id,)),
            applied=0,
            random=rng,
        )
        self.member = Member(config or MemberConfig(), self.raft, self.machine, random=rng, now=self.now)
        self.is_woken = False
        self.member.host.wake = lambda: setattr(self, "is_woken", True)
        serve(self)
        self.writes: list[LogWrite] = []
        #: Every entry that was written.
        self.logged: list[Entry] = []
        #: While False, log writes stay in `writes`: the disk is slow.
        self.disk = True
        self.commit()
        if elect:
            self.raft.campaign()
            self.settle()

    def settle(self) -> None:
        member = self.member
        while True:
            self.is_woken = False
            member.pump()
            write = member.take_log_write()
            if write is not None:
                self.writes.append(write)
                self.logged += write.entries
            if self.disk and self.writes:
                member.log_written(self.writes.pop(0))
                continue
            self.commit()
            if not member.background() and write is None and not (self.raft.has_ready() or self.is_woken):
                return

    def commit(self) -> None:
        if self.member.unsaved:
            batch = self.member.take_batch()
            self.store.commit(batch)
            self.member.batch_committed(batch)

    def run(self, seconds: float) -> None:
        """Move the clock forward, one heartbeat at a time."""
        for _ in range(round(seconds / self.member.config.heartbeat_s)):
            self.now += self.member.config.heartbeat_s
            self.member.tick(self.now)
            self.settle()

    def start(self, path: str, request: Any, metadata: Mapping[str, str] | None = None) -> PlainCall:
        """Start a call with one request message."""
        call = PlainCall(path, metadata or {})
        self.methods[path].start(call, request.SerializeToString())
        return call

    def call(self, path: str, request: Any) -> Any:
        """Make a unary call that must succeed; return its response."""
        call = self.start(path, request)
        self.settle()
        return call.answer

    def fails(self, path: str, request: Any) -> tuple[int, str]:
        """Make a unary call that must fail; return its status."""
        call = self.start(path, request)
        self.settle()
        assert call.status is not None
        assert call.status[0] != 0, f"{path} succeeded"
        return call.status

    def stream(self, path: str, metadata: Mapping[str, str] | None = None) -> tuple[PlainCall, StreamHandler]:
        """Start a call whose client sends a stream."""
        call = PlainCall(path, metadata or {})
        return call, self.methods[path].start(call)
