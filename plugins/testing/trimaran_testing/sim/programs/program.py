"""One life of a program: how its workload makes calls, which are cancelled at random and must end at their deadline."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from random import Random
from typing import TYPE_CHECKING, Final, Generic, Self, TypeVar, cast

import trio

from trimaran.api.errors import ApiError
from trimaran_client.backend import Backend, View
from trimaran_client.client import Client
from trimaran_client.requests import Op, reads_only
from trimaran_client.values import KeyValue, OpResult
from trimaran_testing.sim.loop import SECOND_US
from trimaran_testing.sim.plan_types import LAST_QUIET_US, PlannedClient
from trimaran_testing.sim.process import Process
from trimaran_testing.sim.programs.plan import are_patient
from trimaran_testing.sim.programs.truth import Contents, Truth
from trimaran_testing.sim.violation import Violation

if TYPE_CHECKING:
    from trimaran_testing.sim.world import World

T = TypeVar("T")

DEADLINE: Final = "deadline"
NO_CALL: Final = ("", 0)
#: After its deadline, a call may take this long to report it.
_REPORT_S: Final = 0.25
#: docs/client.md: a recipe raises at most a second after its timeout, but gives the cluster three seconds to respond.
_FINISH_S, _RESPONSE_S_MIN = 1.0, 3.0
_LOOKUP_S: Final = 0.5
#: Locks and barriers get new names at this interval. So a key that is left behind stays, and blocks no later work.
_NAME_US: Final = 8 * SECOND_US


@dataclass(frozen=True, slots=True)
class Outcome(Generic[T]):
    """True if the call has returned. If it has not and there is no `error`, it was cancelled.

    `is_unsure`: one of its writes got no response, and may be applied at any later time.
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
    opened: the client that `client` is a view of.
    is_idle: its work is done, and it only keeps its sessions and caches open.
    call: the name of its current call, and when that began.
    before_work: each is called once, when it begins its next piece of work.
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
        self._unsure: list[Op] = []
        self.client = Client(_NotingUnsure(opened.backend, self._unsure)).using(timeout_s=self.timeout_s)
        self.is_idle = False
        self.call = NO_CALL
        self.before_work: list[Callable[[], None]] = []
        self._is_dead = is_dead
        self._cancelled_share = random.choice((0, 0.02) if self.is_patient else (0.05, 0.25))
        self.closing = trio.Event()

    def __str__(self) -> str:
        return f"client {self.wanted.number} ({self.wanted.role}, {self.wanted.access})"

    @property
    def is_alive(self) -> bool:
        """A dying process still runs its clean-up, but nothing that it sees then counts."""
        return self.process.alive and not self._is_dead()

    def looks_for(self, known_fault: str) -> bool:
        return self.world.plan.settings.looks_for(known_fault)

    def recipe_limit_s(self, timeout_s: float, *, names_holder: bool = False) -> float:
        """How long a recipe with this timeout may take. One that `names_holder` in its error has to look that up."""
        is_late = names_holder and not self.looks_for("lookup-outlasts-timeout")
        return max(timeout_s + _FINISH_S, _RESPONSE_S_MIN) + (_LOOKUP_S if is_late else 0)

    def value(self) -> bytes:
        """A value that was never written before."""
        return b"%d.%d" % (self.wanted.number, next(self.world.programs.serial_numbers))

    def name(self, kind: str) -> bytes:
        return f"r/{kind}/{self.world.loop.now_us // _NAME_US:03}".encode()

    # The course of its work.

    async def continues(self) -> bool:
        """Rest, and return whether to start more work."""
        await trio.sleep(self.random.random() * 2 * self.wanted.think_us / SECOND_US)
        while self.before_work:
            self.before_work.pop()()
        return not self.world.draining

    async def sleep(self, seconds: float) -> None:
        """No longer than the clients work."""
        working_s = self.world.plan.settings.seconds - (LAST_QUIET_US + self.world.loop.now_us) / SECOND_US
        await trio.sleep(max(0, min(seconds, working_s)))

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
    ) -> Outcome[T]:
        """Make a call that must end within `limit_s`; by default, the client's timeout.

        Any exception but an ApiError, a TimeoutError and the `expected` ones ends the run.
        """
        began, pauses, unsure = trio.current_time(), self.process.pauses, len(self._unsure)
        tolerated: tuple[type[Exception], ...] = (ApiError, TimeoutError, *expected)
        is_ok, value, error = False, None, None
        self.call = what, self.world.loop.now_us
        with self._cancelling():
            try:
                is_ok, value = True, await call()
            except tolerated as raised:
                error = raised
        self.call = NO_CALL
        if not self.is_alive:
            await trio.sleep_forever()
        result = "ok" if is_ok else "cancelled" if error is None else type(error).__name__
        self.world.programs.calls[what, result] += 1
        took_s, limit_s = trio.current_time() - began, self.timeout_s if limit_s is None else limit_s
        self.world.trace(f"{self}: {what} took {took_s:.3f} s:", None, error or result)
        if took_s > limit_s + _REPORT_S and self.process.pauses == pauses:
            self.fail(DEADLINE, f"{what} took {took_s:.2f} s ({result}), and its limit is {limit_s:g} s")
        return Outcome(is_ok, cast(T, value), error, len(self._unsure) > unsure)

    async def repeat(self, what: str, call: Callable[[], Awaitable[T]], limit_s: float | None = None) -> T:
        """Attempt it until it succeeds."""
        while True:
            if outcome := await self.attempt(what, call, limit_s):
                return outcome.value
            await trio.sleep(0.2)

    @contextmanager
    def _cancelling(self) -> Iterator[None]:
        """Some blocks are cancelled at one of their awaits, or after some time."""
        is_drawn = self.random.random() < self._cancelled_share
        with trio.CancelScope() as scope:
            if is_drawn and self.random.random() < 0.3:
                scope.relative_deadline = self.random.choice((0.002, 0.05, 2.0)) * self.random.random()
            elif is_drawn:
                canceller = _CancelAtAwait(scope, int(self.random.expovariate(0.25)))
                trio.lowlevel.add_instrument(canceller)
                try:
                    yield
                finally:
                    trio.lowlevel.remove_instrument(canceller)
                return
            yield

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
                    invariant, f"{self} at {at_s:.6f}: {text}, but no revision from {since} to {until} explains that"
                )

        if self.is_alive:
            self.world.programs.final_checks.append(check)


class _CancelAtAwait(trio.abc.Instrument):
    """Cancels the scope when the current task waits, after it has waited `awaits` times."""

    def __init__(self, scope: trio.CancelScope, awaits: int) -> None:
        self._scope = scope
        self._awaits = awaits
        self._task = trio.lowlevel.current_task()

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        if task is self._task:
            if not self._awaits:
                self._scope.cancel()
            self._awaits -= 1


class _NotingUnsure(View):
    """Adds the writes whose result is unknown to `unsure`, including those that a recipe repeats or hides."""

    def __init__(self, inner: Backend, unsure: list[Op]) -> None:
        super().__init__(inner)
        self._unsure = unsure

    def over(self, inner: Backend) -> Self:
        return type(self)(inner, self._unsure)

    async def get(self, key: bytes) -> KeyValue | None:
        return await self.inner.get(key)

    async def do(self, op: Op, *, endpoint: str | None = None) -> OpResult:
        try:
            return await self.inner.do(op, endpoint=endpoint)
        except BaseException as error:
            if not reads_only(op) and not (isinstance(error, ApiError) and error.retry_safe):
                self._unsure.append(op)
            raise


Workload = Callable[[Program], Awaitable[None]]
