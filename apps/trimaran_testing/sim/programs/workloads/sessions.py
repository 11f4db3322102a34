"""A program's session, and two promises: it is not lost without a reason, and calls that have ended leave no key on it."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, Self

import anyio

from trimaran_client.client import Session
from trimaran_testing.sim.loop import SECOND_US
from trimaran_testing.sim.programs.plan import NOTICED_US, name_of
from trimaran_testing.sim.programs.program import RECOVERY_US, Outcome, Program
from trimaran_testing.sim.programs.tasks import open_task_group, within
from trimaran_testing.sim.programs.truth import Truth
from trimaran_testing.sim.violation import Violation

NO_KEY_LEFT: Final = "no key left"
KEPT: Final = "session kept"
#: docs/reference/client.md: releasing a lock or a lease gives up after this time.
RELEASE_S: Final = 5.0
#: docs/guarantees.md: a lease survives responses that take this share of its TTL.
_RESPONSE_PER_TTL_MAX: Final = 2 / 3


@dataclass(slots=True)
class Use:
    """The calls of one lease for one name."""

    has_failed: bool = False
    #: A write got no response, so it may still be applied.
    had_trouble: bool = False
    #: A call of a service failed while its member may have been down or cut off, or was abandoned as it succeeded.
    may_leave_key: bool = False


class Sessions:
    """A context manager. It keeps one session open until the run inspects it, and replaces it when it is lost."""

    def __init__(self, program: Program, ttl_s: int = 0) -> None:
        self._program = program
        self._ttl_s = ttl_s or (60 if program.is_patient else program.random.choice((3, 10, 60)))
        self._session: Session | None = None
        self._uses: dict[tuple[int, bytes], Use] = {}

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: Any) -> None:
        if error is None:
            self._expect_no_keys()
            await self.drop()
        elif self._session is not None:
            await abandon(self._session, error)

    async def get(self) -> Session | None:
        """None if it has none that is alive, and could not get one."""
        program = self._program
        if self._session is not None and self._session.lost and program.random.random() < 0.5:
            await program.attempt("restart", partial(within, 4, self._session.restart), program.recipe_limit_s(4))
        if self._session is not None and self._session.lost:
            await self.drop()
        if self._session is None:
            opened = await program.attempt("session", program.client.session(ttl_s=self._ttl_s).__aenter__)
            self._session = opened.value if opened else None
        return self._session

    async def drop(self) -> None:
        session, self._session = self._session, None
        if session is not None:
            await leave(self._program, "close session", session)

    def use(self, session: Session, name: bytes) -> Use:
        return self._uses.setdefault((session.lease_id, name), Use())

    def note(self, use: Use, outcome: Outcome[Any]) -> None:
        """The outcome of a recipe's call."""
        use.has_failed |= not outcome
        use.had_trouble |= outcome.is_unsure

    def _expect_no_keys(self) -> None:
        program, revision = self._program, self._program.world.programs.revision
        if self._session is None or self._session.lost or not program.is_alive:
            return
        lease = self._session.lease_id

        def check(truth: Truth) -> None:
            for key, record in truth.at(b"r/", revision).items():
                use = self._uses.get((lease, b"/".join(key.split(b"/")[:3]))) if record.lease == lease else None
                if use is not None and not use.may_leave_key:
                    calls = "a call failed" if use.has_failed else "every call succeeded"
                    text = f"{program} has left {key!r} since revision {record.create_revision}; {calls}"
                    raise Violation(NO_KEY_LEFT, text)

        program.world.programs.final_checks.append(check)


async def leave(
    program: Program, what: str, block: AbstractAsyncContextManager[Any], limit_s: float = RELEASE_S
) -> Outcome[Any]:
    """End a block normally."""
    return await program.attempt(what, partial(block.__aexit__, None, None, None), limit_s)


async def abandon(block: AbstractAsyncContextManager[Any], error: BaseException) -> None:
    """End a block with the error that ends its program."""
    await block.__aexit__(type(error), error, error.__traceback__)


async def keep_sessions(program: Program) -> None:
    """Has a session at all times. Sometimes hands it over to a successor, as a program that restarts does."""
    async with Sessions(program, program.random.choice((3, 4, 10))) as sessions, open_task_group() as group:
        group.start_soon(_replace_when_lost, program, sessions)
        while await program.continues():
            await _hand_over(program)
            await anyio.sleep(2)
        await program.linger()
        group.cancel()


async def _replace_when_lost(program: Program, sessions: Sessions) -> None:
    while True:
        if session := await sessions.get():
            await session.wait_lost()
            _check_loss(program, session)
        await anyio.sleep(0.1)


def _check_loss(program: Program, session: Session) -> None:
    """For a whole TTL, every renewal could arrive and be acknowledged."""
    world = program.world
    machine = world.programs.machines.get(name_of(program.wanted))
    if world.calm_since_us is None:
        return
    since_us = world.calm_since_us + RECOVERY_US
    if machine is not None and machine.silenced_us is not None:
        since_us = max(since_us, machine.silenced_us + NOTICED_US)
    # A member may need half a second to respond.
    response_s = 0.5 + (machine.route.distance_us / SECOND_US if machine else 0)
    is_excused = response_s > session.ttl_s * _RESPONSE_PER_TTL_MAX
    if world.loop.now_us - session.ttl_s * SECOND_US > since_us and not is_excused:
        program.fail(KEPT, f"lease {session.lease_id:x} with a TTL of {session.ttl_s} s is lost, without faults")


async def _hand_over(program: Program) -> None:
    """An orphaned session's successor holds the same lease."""
    client = program.client
    first = await program.attempt("session", client.session(ttl_s=4).__aenter__)
    if not first:
        return
    await first.value.orphan()
    await leave(program, "close session", first.value)
    if program.world.draining:  # over a slow link, two more calls could outlast the run
        return
    second = await program.attempt("resume session", client.session(lease_id=first.value.lease_id).__aenter__)
    if second:
        await leave(program, "close session", second.value)
