"""Barriers and double barriers: no program passes one too early."""

from __future__ import annotations

from functools import partial
from typing import Final

import anyio

from trimaran_client.recipes.barrier import Barrier, BarrierHeld
from trimaran_client.recipes.double_barrier import BarrierFull, DoubleBarrier
from trimaran_testing.sim.programs.program import Program
from trimaran_testing.sim.programs.tasks import within
from trimaran_testing.sim.programs.truth import Contents
from trimaran_testing.sim.programs.workloads.sessions import RELEASE_S, Sessions

BLOCKS: Final = "barrier blocks"
_COUNT: Final = 2
_TIMEOUT_S: Final = 2.0


async def use_barriers(program: Program) -> None:
    while await program.continues():
        name = program.name("barrier")
        barrier, since = Barrier(program.client, name), program.world.programs.revision
        if program.random.random() < 0.5:
            if await program.attempt("hold barrier", barrier.hold, expected=(BarrierHeld,)):
                await anyio.sleep(2 * program.random.random())
                await program.attempt("release barrier", barrier.release)
        elif await program.attempt(
            "wait", partial(barrier.wait, timeout_s=_TIMEOUT_S), program.recipe_limit_s(_TIMEOUT_S)
        ):
            program.expect(BLOCKS, f"it has passed {name!r}", name, since, lambda contents: not contents)
    await program.linger()


async def use_double_barriers(program: Program) -> None:
    async with Sessions(program) as sessions:
        while await program.continues():
            if (session := await sessions.get()) is None:
                continue
            name, since = program.name("double barrier"), program.world.programs.revision
            barrier, use = DoubleBarrier(session, name, _COUNT), sessions.use(session, name)
            enter = partial(barrier.enter, timeout_s=_TIMEOUT_S)
            entered = await program.attempt("enter", enter, program.recipe_limit_s(_TIMEOUT_S), expected=(BarrierFull,))
            sessions.note(use, entered)
            if entered:
                waiters = name + b"/waiters/"
                program.expect(BLOCKS, f"it has entered {name!r}", waiters, since, lambda found: len(found) >= _COUNT)
                await anyio.sleep(program.random.random())
                leave = partial(within, _TIMEOUT_S, barrier.leave)
                sessions.note(use, left := await program.attempt("leave", leave, _TIMEOUT_S + 2 * RELEASE_S))
                if left:
                    program.expect(BLOCKS, f"it has left {name!r}", name + b"/", since, _AllLeft(name))
        await program.linger()


class _AllLeft:
    """Gets the barrier's states in order. True once the programs of a round that began meanwhile have left."""

    def __init__(self, name: bytes) -> None:
        self._ready_key = name + b"/ready"
        self._before: int | None = None
        self._round = 0

    def __call__(self, contents: Contents) -> bool:
        ready = contents[self._ready_key].main if self._ready_key in contents else 0
        if self._before is None:
            self._before = ready
        elif ready > self._before:
            self._round = self._round or ready
        waiters = [record for key, record in contents.items() if key != self._ready_key]
        return bool(self._round) and all(record.create_revision > self._round for record in waiters)
