"""A simulated cluster that a test drives step by step, so that the test does not depend on the meaning of a seed.

    with scripted(members=3) as cluster:
        leader = cluster.leader()
        cluster.hang_disk(leader)
        cluster.send(Put(b"k", b"v"), cluster.followers()[0])
        cluster.run(seconds=3)
        assert cluster.leader() is not leader

Virtual time passes only inside the methods that wait. Nothing happens that the script has not asked for: a member that
stops stays down. The world's invariants are checked all the time, and the history at the end of the block. They raise
Violation, as does a wait that reaches its limit.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from itertools import count
from typing import TYPE_CHECKING, Any, Final, TypeVar

from trimaran.api import messages as pb
from trimaran.member.base.config import MemberConfig
from trimaran.runtime.base.config import AUTO, EXISTING
from trimaran.state.membership import MemberInfo
from trimaran_client.data.requests import Get, Put
from trimaran_testing.sim import rpc
from trimaran_testing.sim.checks import check_history
from trimaran_testing.sim.links import peer_url
from trimaran_testing.sim.loop import SECOND_US
from trimaran_testing.sim.plan_types import Fault, Features, PlannedClient, RunPlan, RunSettings, Weather
from trimaran_testing.sim.programs.plan import FAULT_VALUES
from trimaran_testing.sim.programs.program import Program
from trimaran_testing.sim.script_calls import RecordedCall, RpcCall, ScriptedCall
from trimaran_testing.sim.script_program import ScriptedProgram
from trimaran_testing.sim.script_world import ScriptedWorld
from trimaran_testing.sim.violation import Violation

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host

T = TypeVar("T")

#: A fast network, fast disks, exact clocks, and the product's default settings.
MILD: Final = Weather(
    config=MemberConfig(name="sim"),
    pre_vote=True,
    tick_advance=True,
    in_place=False,
    prompt_links=True,
    cuts_drop=False,
    latency_us=(100, 600),
    disk_us=(100, 1_500),
    stream_bytes_per_s=20_000_000,
    drift_ppm=0,
    client_timeout_us=3 * SECOND_US,
)
#: The default limit of a wait.
_WITHIN_S: Final = 60.0
#: The length of a fault that lasts until `heal`.
_FOREVER_S: Final = 1e6
#: The time for a membership change to reach the followers.
_SPREAD_S: Final = 0.3
#: A wait tests its condition at this interval.
_STEP_US: Final = 2_000
#: The number of the client that makes the first recorded call. Each call has its own, because calls may overlap.
_FIRST_CALLER: Final = 100_000
#: The number of lines of the trace that a failure shows.
_TRACE_LINES: Final = 60
_NO_FEATURES: Final = Features()


@contextmanager
def scripted(
    members: int = 3,
    *,
    order: str = "raft",
    auto_join: bool = False,
    backup: bool = False,
    asyncio: bool = False,
    features: Features = _NO_FEATURES,
    weather: Weather = MILD,
    clients: Sequence[str | PlannedClient] = (),
    known_faults: tuple[str, ...] = (),
    start: bool = True,
    seed: int = 0,
    **config: Any,
) -> Iterator[ScriptedCluster]:
    """Yield a cluster whose members, m0 and up, are in service; with `start=False`, they have never run.

    `config` has fields of NodeConfig. `clients` make requests in the background: each is a role of clients.py, or a
    planned client. `seed` only varies delays, and the test should pass with any. With `asyncio`, remote programs
    run under asyncio.
    """
    if features.learners:
        raise ValueError("scripts do not support Features.learners: call add_member(learner=True) instead")
    settings = RunSettings(
        members,
        order=order,
        auto_join=auto_join,
        backup=backup,
        recipes=False,
        known_faults=known_faults,
        asyncio=asyncio,
    )
    planned = tuple(
        PlannedClient(number, each, 100_000) if isinstance(each, str) else replace(each, number=number)
        for number, each in enumerate(clients)
    )
    trace: list[str] = []
    world = ScriptedWorld(RunPlan(seed, settings, weather, (), planned, (), _us(_FOREVER_S), features), trace)
    with world.running():
        world.features.common.update(config)
        cluster = ScriptedCluster(world)
        try:
            if start:
                cluster.start(*cluster.hosts)
                cluster.run_until(lambda: all(host.has_checksums for host in cluster.hosts))
            yield cluster
            cluster.check()
        except Exception as error:
            lines = [line for line in trace if " tells " not in line and " answers " not in line]
            error.add_note("\n".join(["The end of the trace:", *lines[-_TRACE_LINES:]]))
            raise


class ScriptedCluster:
    """`world` is for whatever this class does not offer. A call goes to the leader, unless it names a member."""

    def __init__(self, world: ScriptedWorld) -> None:
        self.world = world
        self._faults = count()
        self._callers = count(_FIRST_CALLER)

    # Time.

    @property
    def now_s(self) -> float:
        return self.world.loop.now_us / SECOND_US

    def run(self, seconds: float) -> None:
        self.world.advance(self.world.loop.now_us + _us(seconds))

    def run_until(self, condition: Callable[[], T | None], within_s: float = _WITHIN_S) -> T:
        """Return the condition's first true value. The condition may itself make calls."""
        loop = self.world.loop
        deadline_us = loop.now_us + _us(within_s)
        while not (value := condition()):
            if loop.now_us >= deadline_us:
                raise Violation("script", f"the condition is still false after {within_s:g} s")
            self.world.advance(loop.now_us + _STEP_US)
        return value

    def every(self, seconds: float, action: Callable[[], object]) -> Callable[[], None]:
        """Repeat an action that does not wait, such as `send`, until the returned function is called."""
        is_active = True

        def repeat() -> None:
            if is_active:
                action()
                self.world.loop.after(_us(seconds), repeat)

        def end() -> None:
            nonlocal is_active
            is_active = False

        repeat()
        return end

    # Members.

    @property
    def hosts(self) -> list[Host]:
        return self.world.present

    def leader(self) -> Host:
        """Wait until a serving member leads. If several believe so, it is the one with the newest term."""
        return self.run_until(lambda: leader if (leader := self.world.leader()) and leader.serving else None)

    def followers(self) -> list[Host]:
        leader = self.leader()
        return [host for host in self.hosts if host.alive and host is not leader]

    def configure(self, host: Host, **config: Any) -> None:
        """Set fields of the member's NodeConfig, from its next start on."""
        self.world.features.own[host].update(config)

    def launch(self, *hosts: Host) -> None:
        """Start their processes, without waiting."""
        for host in hosts:
            self._check_not_failed(host)
            self.world.trace("starts", host)
            host.start()

    def start(self, *hosts: Host) -> None:
        self.launch(*hosts)
        self.wait_in_service(*hosts)

    def wait_in_service(self, *hosts: Host) -> None:
        self.run_until(lambda: all(host.in_service or not host.alive for host in hosts))
        for host in hosts:
            self._check_not_failed(host)
            assert host.alive, f"{host} is not running"

    def crash(self, *hosts: Host) -> None:
        for host in hosts:
            self.world.crashed(host, "now")

    def stop(self, host: Host) -> None:
        """Let the node save its state and hand over its leadership, as it does on SIGTERM."""
        node, stopped = host.node, list[bool]()

        async def stop() -> None:
            await node.stop()
            stopped.append(True)

        host.enter(host.life, node.replica.start_soon, stop)
        self.run_until(lambda: stopped)
        self.world.crashed(host, "after its stop")

    def wait_for_error(self, host: Host) -> BaseException:
        """Wait until the member stops with an error. An error that no script waits for is a violation."""
        self.run_until(lambda: host in self.world.errors)
        return self.world.errors.pop(host)

    def events(self, host: Host, event: str) -> list[Mapping[str, Any]]:
        """The values of each such line that the member has logged, in any of its lives."""
        return [values for who, name, values in self.world.log if who is host and name == event]

    def forget_events(self) -> None:
        self.world.log.clear()

    def wait_for_event(self, host: Host, event: str) -> Mapping[str, Any]:
        """Return the values of the first such line, which may have been logged before."""
        return self.run_until(lambda: self.events(host, event))[0]

    # Membership.

    def members(self, through: Host | None = None) -> dict[str, pb.Member]:
        """By name; a member that has not started has its ID in hex instead."""
        listed = self.rpc("Cluster/MemberList", pb.MemberListRequest(), through).members
        return {member.name or f"{member.ID:x}": member for member in listed}

    def new_host(self, name: str = "", **config: Any) -> Host:
        """A machine that the cluster does not know, with the founders' settings. It has not been started."""
        address = f"m{len(self.world.network.machines)}"
        state = EXISTING if self.world.auto_join is None else AUTO
        host = self.world.add_host(MemberInfo(0, name or address, (peer_url(address),)), state, self.world.initial)
        self.configure(host, **config)
        return host

    def add_member(self, *, learner: bool = False, **config: Any) -> Host:
        """Call MemberAdd for a new machine, and give that the settings to join. It has not been started."""
        host = self.new_host(**config)
        added = self.rpc("Cluster/MemberAdd", pb.MemberAddRequest(peerURLs=[peer_url(host.address)], isLearner=learner))
        host.id = added.member.ID
        self.run(_SPREAD_S)
        if self.world.auto_join is None:
            host.initial_cluster = ",".join(f"{each.name or host.name}={each.peerURLs[0]}" for each in added.members)
        return host

    def remove_member(self, host: Host, through: Host | None = None) -> None:
        self.rpc("Cluster/MemberRemove", pb.MemberRemoveRequest(ID=host.id), through)

    def promote(self, host: Host) -> None:
        self.rpc("Cluster/MemberPromote", pb.MemberPromoteRequest(ID=host.id))

    # Calls.

    def send(self, request: rpc.Request, through: Host) -> ScriptedCall:
        """Begin a call that the history checks cover, without waiting."""
        return RecordedCall(through, request, next(self._callers))

    def send_rpc(self, name: str, request: Any, through: Host, **metadata: str) -> ScriptedCall:
        """Begin any RPC, such as "Maintenance/Status". It is not recorded, so it must not change keys or leases."""
        return RpcCall(through, name, request, metadata)

    def wait(self, call: ScriptedCall) -> Any:
        """Return its last response, or raise its ApiError."""
        self.run_until(lambda: call.is_over)
        return call.result()

    def call(self, request: rpc.Request, through: Host | None = None) -> Any:
        """Return the result (`rpc.Result`), or raise ApiError."""
        return self.wait(self.send(request, through or self.leader())).result

    def rpc(self, name: str, request: Any, through: Host | None = None) -> Any:
        """Return the response message, or raise ApiError."""
        return self.wait(self.send_rpc(name, request, through or self.leader()))

    def put(self, key: bytes, value: bytes, through: Host | None = None) -> None:
        self.call(Put(key, value), through)

    def get(self, key: bytes, through: Host | None = None) -> bytes | None:
        """A linearizable read."""
        found = self.call(Get(key), through).kvs
        return found[0].value if found else None

    def start_program(
        self, main: Callable[[Program], Awaitable[T]], embedded_in: Host | None = None
    ) -> ScriptedProgram[T]:
        """Begin `main` with the real client, remote or embedded. Its writes are not recorded: do not mix them with `call`."""
        return ScriptedProgram(self.world, next(self._callers), main, embedded_in)

    def run_program(self, main: Callable[[Program], Awaitable[T]], embedded_in: Host | None = None) -> T:
        return self.run_until(self.start_program(main, embedded_in).results)[0]

    # Faults.

    def fault(self, kind: str, *hosts: Host, seconds: float = _FOREVER_S, value: int = 0, detail: str = "") -> None:
        """Begin any fault of faults.py. It ends after `seconds`, or at `heal`."""
        programs = self.world.programs
        if kind in programs.faults and detail not in programs.machines:
            raise ValueError(f"{kind!r} needs the name of a remote program as its detail: {list(programs.machines)}")
        if not value and any(FAULT_VALUES.get(kind, ())):
            raise ValueError(f"{kind!r} needs a value, such as {FAULT_VALUES[kind][0]}")
        now_us, slots = self.world.loop.now_us, tuple(map(self.hosts.index, hosts))
        self.world.faults.begin(Fault(next(self._faults), now_us, now_us + _us(seconds), kind, slots, value, detail))

    def heal(self) -> None:
        """End the faults of the network, the disks and the processes. Stopped members and killed programs stay down."""
        self.world.heal()

    def pause(self, host: Host, seconds: float = _FOREVER_S) -> None:
        self.fault("pause", host, seconds=seconds)

    def isolate(self, host: Host, seconds: float = _FOREVER_S) -> None:
        self.fault("isolate", host, seconds=seconds)

    def partition(self, *side: Host, seconds: float = _FOREVER_S) -> None:
        """Separate these members from all others."""
        self.fault("partition", *side, seconds=seconds, value=len(side), detail="halves")

    def hang_disk(self, host: Host, seconds: float = _FOREVER_S) -> None:
        self.fault("hung disk", host, seconds=seconds, detail="log state snapshot")

    def slow_disk(self, host: Host, delay_s: float, seconds: float = _FOREVER_S) -> None:
        self.fault("slow disk", host, seconds=seconds, value=_us(delay_s))

    def fail_disk(self, host: Host, call: str = "append") -> None:
        """Fail the next such call of its stores: one of `storage_faults.CALLS`."""
        self.fault("storage error", host, value=1, detail=f"{call} once")

    def damage(self, host: Host, change: str) -> None:
        """Change the stored state of a running member: `change` is one of `wrong_bytes.CHANGES`."""
        self.fault("wrong bytes", host, seconds=0, detail=change)
        self.run(_STEP_US / SECOND_US)
        assert self.world.damage.is_impaired(host), f"the fault model or the state of {host} allows no such damage"

    def wipe(self, *hosts: Host) -> None:
        """Crash them if they run, and give them empty volumes."""
        for host in hosts:
            self.world.lose_volume(host)

    # Checks.

    def check_converged(self) -> None:
        """End the background clients, wait until the running members have saved the same entries, and compare them."""
        self.world.draining = True
        hosts = [host for host in self.hosts if host.alive]
        self.wait_in_service(*hosts)
        self.run_until(lambda: len({index for host in hosts for index in (host.seen_applied, host.saved_index)}) == 1)
        self.world.observer.final(hosts)

    def check(self) -> None:
        """Check the history so far, and that no member has failed unnoticed."""
        for host in self.hosts:
            self._check_not_failed(host)
        verdict = check_history(self.world.recorder.history(), stored=self.world.observer.stored)
        if verdict.violations:
            raise verdict.violations[0]
        self.world.programs.check_seen()

    def _check_not_failed(self, host: Host) -> None:
        if error := self.world.errors.get(host):
            raise Violation("no unexpected failure", f"{host} has stopped: {error}") from error


def _us(seconds: float) -> int:
    return round(seconds * SECOND_US)
