"""One life of a program: how its workload makes calls, which are cancelled at random and must end at their deadline."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from random import Random
from typing import TYPE_CHECKING, Final, Generic, Self, TypeVar, cast
from weakref import WeakSet

import anyio
import trio

from trimaran.api.errors import ApiError, NoSpace
from trimaran_client.calls.backend import Backend, View
from trimaran_client.client import Client
from trimaran_client.data.requests import Op, reads_only
from trimaran_client.data.values import KeyValue, OpResult
from trimaran_client.keys.expiring_rpc import ExpiringPut, ExpiringResult, put_expiring
from trimaran_testing.sim.loop import SECOND_US
from trimaran_testing.sim.plan_types import LAST_QUIET_US, PlannedClient
from trimaran_testing.sim.process import Process
from trimaran_testing.sim.programs.cancelling import Cancellation, TrioCancellation
from trimaran_testing.sim.programs.cancelling_asyncio import AsyncioCancellation, cancel_other_tasks
from trimaran_testing.sim.programs.plan import Habits, are_patient, habits_of
from trimaran_testing.sim.programs.tasks import in_asyncio
from trimaran_testing.sim.programs.truth import Contents, Truth
from trimaran_testing.sim.violation import Violation

if TYPE_CHECKING:
    from trimaran_testing.sim.world import World

T = TypeVar("T")

DEADLINE: Final = "deadline"
ON_TIME: Final = "cancelled on time"
SURVIVES: Final = "survives cancelling all tasks"
NO_CALL: Final = ("", 0)
#: After the last fault, the time until every client has found a member that serves.
RECOVERY_US: Final = 8 * SECOND_US
#: After its deadline, a call may take this long to report it.
_REPORT_S: Final = 0.25
#: docs/reference/client.md: a recipe raises at most a second after its timeout,
#: but gives the cluster three seconds to respond.
_GRACE_S, _WAIT_DEADLINE_S_MIN = 1.0, 3.0
#: Longer than closing a client waits for its clean-ups.
_SHUTDOWN_S: Final = 6.0
#: How many times in a row a call may fail while there are no faults.
_FAILURES_MAX: Final = 10
#: Locks and barriers get new names at this interval. So a key that is left behind stays, and blocks no later work.
_NAME_US: Final = 8 * SECOND_US


@dataclass(frozen=True, slots=True)
class Outcome(Generic[T]):
    """True if the call has returned. If it has not and there is no `error`, it was cancelled.

    It `is_unsure` if one of the client's writes got no response meanwhile.
    """

    is_ok: bool
    value: T
    error: Exception | None
    is_unsure: bool

    def __bool__(self) -> bool:
        return self.is_ok


class Program:
    """Attributes:
    client: the real client, remote or embedded, with a timeout of `timeout_s`.
    unsure_writes: how many of its writes got no response.
    opened: the client that `client` is a view of.
    is_idle: its work is done, and it only keeps its sessions and caches open.
    progressed_us: when it last reduced the work that remained after the end of the workload.
    call: the name of its current call, and when that began.
    before_work: each is called once, when it begins its next piece of work.
    cancelled_tasks: the tasks outside its workload that it has cancelled.
    """

    def __init__(
        self,
        world: World,
        wanted: PlannedClient,
        process: Process,
        opened: Client,
        is_dead: Callable[[], bool] = lambda: False,
    ) -> None:
        self.world = world
        self.wanted = wanted
        self.process = process
        self.started_us = world.loop.now_us
        self.random = random = Random(f"program {world.plan.seed} {wanted.number} {self.started_us}")
        self.is_patient = are_patient(world.plan)
        self.timeout_s = 8.0 if self.is_patient else random.choice((2.0, 4.0, 8.0))
        self.opened = opened
        self.unsure_writes = 0
        self.client = Client(_NotingUnsure(opened.backend, self._note_unsure)).using(timeout_s=self.timeout_s)
        self.is_idle = False
        self.progressed_us = 0
        self.call: tuple[str, int] = NO_CALL
        self.before_work: list[Callable[[], None]] = []
        self._is_dead = is_dead
        self.cancelled_share = random.choice((0, 0.02) if self.is_patient else (0.05, 0.25))
        self.closing = asyncio.Event() if in_asyncio() else trio.Event()
        self.habits = habits_of(world.plan) if in_asyncio() else Habits()
        self.cancelled_tasks: WeakSet[asyncio.Task[object]] = WeakSet()

    def __str__(self) -> str:
        return f"client {self.wanted.number} ({self.wanted.role}, {self.wanted.access})"

    @property
    def is_alive(self) -> bool:
        """A dying process still runs its clean-up, but nothing that it sees then counts."""
        return self.process.alive and not self.process.peek(self._is_dead)

    def looks_for(self, known_fault: str) -> bool:
        return self.world.plan.settings.looks_for(known_fault)

    def recipe_limit_s(self, timeout_s: float) -> float:
        """How long a recipe with this timeout may take."""
        return max(timeout_s + _GRACE_S, _WAIT_DEADLINE_S_MIN)

    def _note_unsure(self) -> None:
        """Cancelling all tasks is no excuse for the client to miss a response."""
        if not (self.is_alive and self.cancelled_tasks and asyncio.current_task() in self.cancelled_tasks):
            self.unsure_writes += 1

    def value(self) -> bytes:
        """A value that was never written before."""
        return b"%d.%d" % (self.wanted.number, next(self.world.programs.serial_numbers))

    def name(self, kind: str) -> bytes:
        return f"r/{kind}/{self.world.loop.now_us // _NAME_US:03}".encode()

    # The course of its work.

    async def continues(self) -> bool:
        """Rest, and return whether to start more work."""
        await anyio.sleep(self.random.random() * 2 * self.wanted.think_us / SECOND_US)
        while self.before_work:
            self.before_work.pop()()
        await self.maybe_cancel_all()
        return not self.world.draining

    async def maybe_cancel_all(self, is_lost: Callable[[], bool] = bool) -> None:
        """Cancel the other tasks and await them, as a service that shuts down does. That must not make `is_lost` true."""
        if not self.habits.cancels_all or self.random.random() > 0.15:
            return
        pauses = self.process.pauses
        await asyncio.sleep(0.001)  # so that a loss that has already arrived is reported first
        was_lost, began = is_lost(), self.process.time()
        if tasks := cancel_other_tasks(self):
            _, pending = await asyncio.wait(tasks, timeout=_SHUTDOWN_S)
            if pending and self.process.pauses == pauses:
                self.fail(SURVIVES, f"{len(pending)} tasks still run {_SHUTDOWN_S:g} s after they were cancelled")
        if is_lost() and not was_lost and (self.process.time(), self.process.pauses) == (began, pauses):
            self.fail(SURVIVES, "it has lost what it held")

    async def sleep(self, seconds: float) -> None:
        """Sleep, but not past the end of the workload."""
        working_s = self.world.plan.settings.seconds - (LAST_QUIET_US + self.world.loop.now_us) / SECOND_US
        await anyio.sleep(max(0, min(seconds, working_s)))

    async def linger(self) -> None:
        """Call this after the work. It returns once the run has inspected the programs."""
        await self.repeat("get", lambda: self.client.get("r/"))
        self.is_idle = True
        await self.closing.wait()

    async def attempt(
        self,
        what: str,
        call: Callable[[], Awaitable[T]],
        limit_s: float | None = None,
        *,
        expected: tuple[type[Exception], ...] = (),
        cancelled_share: float = 0,
    ) -> Outcome[T]:
        """Make a call that must end within `limit_s`; by default, the client's timeout.

        Any exception but an ApiError and the `expected` ones ends the run. With a limit of its own, the call is a wait,
        and may also raise TimeoutError. A `cancelled_share` replaces the program's own.
        """
        world, programs = self.world, self.world.programs
        began, pauses, unsure = self.process.time(), self.process.pauses, self.unsure_writes
        is_calm = world.calm_since_us is not None and world.loop.now_us > world.calm_since_us + RECOVERY_US
        tolerated: tuple[type[Exception], ...] = (ApiError, *expected)
        if limit_s is not None:
            tolerated += (TimeoutError,)
        cancellation = self._cancellation(what, cancelled_share or self.cancelled_share)
        is_ok, value, error = await self._call(what, call, tolerated, cancellation)
        if not self.is_alive:
            await anyio.sleep_forever()
        result = "ok" if is_ok else "cancelled" if error is None else type(error).__name__
        programs.calls[what, result] += 1
        if is_ok:
            programs.failures_in_calm[what] = 0
        elif is_calm and isinstance(error, ApiError) and not isinstance(error, (NoSpace, *expected)):
            self._count_failure(what, error)
        took_s, limit_s = self.process.time() - began, self.timeout_s if limit_s is None else limit_s
        world.trace(f"{self}: {what} took {took_s:.3f} s:", None, error or result)
        if took_s > limit_s + _REPORT_S and self.process.pauses == pauses:
            self.fail(DEADLINE, f"{what} took {took_s:.2f} s ({result}), and its limit is {limit_s:g} s")
        late_s = self.process.time() - cancellation.cancelled_at
        if late_s > _GRACE_S + _REPORT_S and self.process.pauses == pauses:
            self.fail(ON_TIME, f"{what} ended {late_s:.2f} s after it was cancelled ({result})")
        return Outcome(is_ok, cast(T, value), error, self.unsure_writes > unsure)

    async def _call(
        self,
        what: str,
        call: Callable[[], Awaitable[T]],
        tolerated: tuple[type[Exception], ...],
        cancellation: Cancellation,
    ) -> tuple[bool, T | None, Exception | None]:
        """Returns (succeeded, value, error). A cancelled call has neither a value nor an error."""
        self.call = what, self.world.loop.now_us
        try:
            async with cancellation:
                return True, await call(), None
        except tolerated as error:
            return False, None, error
        finally:
            self.call = NO_CALL
        return False, None, None

    def _count_failure(self, what: str, error: ApiError) -> None:
        """A call that always fails would break no other invariant."""
        failures = self.world.programs.failures_in_calm
        failures[what] += 1
        if failures[what] > _FAILURES_MAX:
            self.fail("liveness", f"{what} has failed {failures[what]} times in a row, without faults: {error!r}")

    async def repeat(self, what: str, call: Callable[[], Awaitable[T]], limit_s: float | None = None) -> T:
        """Attempt it until it succeeds."""
        while True:
            if outcome := await self.attempt(what, call, limit_s):
                return outcome.value
            await anyio.sleep(0.2)

    def _cancellation(self, what: str, share: float) -> Cancellation:
        if in_asyncio():
            return AsyncioCancellation(self, what, share)
        return TrioCancellation(self.random, share)

    # Checks.

    def fail(self, invariant: str, text: str) -> None:
        if self.is_alive:
            self.world.loop.fail(Violation(invariant, f"{self}: {text}"))

    def expect(
        self, invariant: str, text: str, prefix: bytes, since: int, holds: Callable[[Contents], bool], until: int = 0
    ) -> None:
        """At the end of the run: `holds` must be true of the prefix at a revision from `since` to `until`, or to now."""
        until, at_s = until or self.world.programs.revision, self.world.loop.now_us / SECOND_US

        def check(truth: Truth) -> None:
            if not any(map(holds, truth.states(prefix, since, until))):
                raise Violation(
                    invariant, f"{self} at {at_s:.6f}: {text}, but no revision from {since} to {until} matches"
                )

        if self.is_alive:
            self.world.programs.final_checks.append(check)


class _NotingUnsure(View):
    """Calls `unsure` for each write whose result is unknown, including those that a recipe repeats or hides."""

    def __init__(self, inner: Backend, unsure: Callable[[], None]) -> None:
        super().__init__(inner)
        self._unsure = unsure

    def over(self, inner: Backend) -> Self:
        return type(self)(inner, self._unsure)

    async def get(self, key: bytes) -> KeyValue | None:
        return await self.inner.get(key)

    async def do(self, op: Op, *, endpoint: str | None = None) -> OpResult:
        call = self.inner.do(op, endpoint=endpoint)
        return await (call if reads_only(op) else self._write(call))

    async def put_expiring(self, request: ExpiringPut) -> ExpiringResult:
        return await self._write(put_expiring(self.inner, request))

    async def _write(self, call: Awaitable[T]) -> T:
        try:
            return await call
        except BaseException as error:
            if not (isinstance(error, ApiError) and error.retry_safe):
                self._unsure()
            raise


Workload = Callable[[Program], Awaitable[None]]
