"""`increment` and `stm` add to the same counter, and lose no update. The same programs also write keys with a TTL."""

from __future__ import annotations

import math
from functools import partial
from typing import TYPE_CHECKING, Final

from trimaran.api.errors import ApiError
from trimaran_client.recipes.transactional import Isolation, TooManyConflicts, Transaction, stm
from trimaran_testing.sim.programs.program import Program
from trimaran_testing.sim.programs.tasks import within
from trimaran_testing.sim.programs.truth import Truth, value_of
from trimaran_testing.sim.programs.workloads.expiring import write_with_ttl
from trimaran_testing.sim.violation import Violation

if TYPE_CHECKING:
    from trimaran_testing.sim.world import World

NO_UPDATE_LOST: Final = "no update lost"
_COUNTER: Final = b"r/counter"
_ISOLATIONS: Final = [each for each in Isolation if each is not Isolation.READ_COMMITTED]


class _Updates:
    """`possible` counts the calls that may have taken effect."""

    def __init__(self, world: World) -> None:
        self.returned: list[int] = []
        self.possible = 0
        world.programs.final_checks.append(self._check)

    def _check(self, truth: Truth) -> None:
        written = [int(value_of(record)) for record in truth.changes(_COUNTER)]
        is_increasing = written == sorted(set(written))
        if not is_increasing or len(set(self.returned)) < len(self.returned):
            raise Violation(NO_UPDATE_LOST, f"the counter was {written}, and the calls returned {self.returned}")
        if not max(self.returned, default=0) <= (last := max(written, default=0)) <= self.possible:
            text = f"the counter is {last} after at most {self.possible} updates, which returned {self.returned}"
            raise Violation(NO_UPDATE_LOST, text)


async def count(program: Program) -> None:
    random, client, updates = program.random, program.client, program.world.programs.shared(_Updates)

    async def add_one(txn: Transaction) -> int:
        number = int(await txn.get(_COUNTER) or 0) + 1
        txn.put(_COUNTER, b"%d" % number)
        return number

    while await program.continues():
        if random.random() < 0.4:
            await write_with_ttl(program)
            continue
        updates.possible += 1
        if random.random() < 0.5:
            outcome = await program.attempt("increment", partial(client.increment, _COUNTER))
        else:  # it does not interrupt an attempt at its deadline
            prefetch = random.choice(((), (_COUNTER,)))
            update = partial(stm, client, add_one, isolation=random.choice(_ISOLATIONS), prefetch=prefetch)
            outcome = await program.attempt("stm", partial(within, 8, update), math.inf, expected=(TooManyConflicts,))
        if outcome:
            updates.returned.append(outcome.value)
        elif isinstance(outcome.error, ApiError) and outcome.error.retry_safe:
            updates.possible -= 1
    await program.linger()
