"""Who holds each lock, leadership, permit and job. No more of them than the recipe allows may pass `check()`."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Final

from trimaran_client.data.requests import Compare, Put
from trimaran_testing.sim.programs.program import Program

ONE_HOLDER: Final = "one holder"
#: The `share` of a holder that excludes all others.
ALL: Final = 12


@dataclass(frozen=True, slots=True, eq=False)
class Holder:
    """`held` guards its writes. All holders of a name have at most ALL shares."""

    program: Program
    name: bytes
    is_lost: Callable[[], bool]
    held: Compare
    share: int = ALL

    @property
    def passes_check(self) -> bool:
        return self.program.is_alive and not self.program.process.peek(self.is_lost)


def _holders(_world: object) -> dict[bytes, list[Holder]]:
    return defaultdict(list)


@contextmanager
def holding(holder: Holder) -> Iterator[None]:
    """From the end of the call that acquires it, until the call that releases it begins."""
    holders = holder.program.world.programs.shared(_holders)[holder.name]
    holders.append(holder)
    try:
        valid = [each for each in holders if each.passes_check]
        if sum(each.share for each in valid) > ALL:
            who = " and ".join(str(each.program) for each in valid)
            holder.program.fail(ONE_HOLDER, f"{holder.name!r} is held by {who}")
        yield
    finally:
        holders.remove(holder)


async def work(holder: Holder, *, had_trouble: bool = False) -> None:
    """Hold it for a while, and make a guarded write. If that is refused, another program may hold it already.

    If an earlier call `had_trouble`, it also outlasts the pauses of members, which may yet act on that call.
    """
    program, random = holder.program, holder.program.random
    await program.sleep(random.random() * random.choice((0.05, 0.5, 0.5, 3)))
    await program.maybe_cancel_all(holder.is_lost)
    while had_trouble and any(host.paused for host in program.world.present):
        await program.sleep(1)
    write = partial(program.client.txn, compare=[holder.held], success=[Put("r/guarded", program.value())])
    outcome = await program.attempt("guarded write", write)
    if outcome and not outcome.value.succeeded and holder.passes_check:
        program.fail(ONE_HOLDER, f"its key of {holder.name!r} is gone, although its check still passes")
