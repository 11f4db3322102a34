"""One run of a plan, and its result.

A digest represents everything that happened: all messages and their times, what every client saw, what was committed.
Two runs of one plan have the same digest on every machine and Python version.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from trimaran.order import Entry
from trimaran_testing.sim import leases
from trimaran_testing.sim.checks import check_history
from trimaran_testing.sim.history import History
from trimaran_testing.sim.loop import SECOND_US
from trimaran_testing.sim.plan import make_plan
from trimaran_testing.sim.plan_types import Kept, RunPlan, RunSettings
from trimaran_testing.sim.verdict import Verdict
from trimaran_testing.sim.violation import Violation
from trimaran_testing.sim.world import MakeDisk, World

#: The maximum number of steps in the search for an order: a third of a second, while a whole run takes about two.
_STEPS_MAX = 5_000


@dataclass(frozen=True, slots=True)
class RunReport:
    """`trace` is empty unless requested.

    `simulated_s` is the simulated time so far; `gave_up` lists undecided checks. `calls` counts the calls of programs,
    by their name and outcome.
    """

    plan: RunPlan
    kept: Kept
    violation: Violation | None
    history: History
    simulated_s: float
    events: int
    gave_up: tuple[str, ...] = ()
    trace: list[str] = field(default_factory=list)
    carried: int = 0
    committed: Sequence[Entry] = ()
    leaders: Mapping[int, int] = field(default_factory=dict)
    calls: Mapping[tuple[str, str], int] = field(default_factory=dict)

    @property
    def digest(self) -> str:
        """Computed at each access."""
        digest = hashlib.sha256()
        digest.update(b"%d %d %d" % (round(self.simulated_s * SECOND_US), self.events, self.carried))
        history = self.history
        # Not the entries' data: password hashes have a random salt.
        committed = [(entry.term, len(entry.data)) for entry in self.committed]
        totals = sorted(self.leaders.items()), sorted(self.calls.items())
        for each in (*history.operations, *history.watches, committed, totals):
            digest.update(repr(each).encode())
        digest.update(repr(self.violation.invariant if self.violation else None).encode())
        return digest.hexdigest()


def run(
    seed: int,
    settings: RunSettings | None = None,
    *,
    kept: Kept | None = None,
    trace: bool = False,
    make_disk: MakeDisk | None = None,
) -> RunReport:
    """Run a seed, or the kept part of its plan. `make_disk` creates another disk than the simulator's, by the slot."""
    kept = kept or Kept()
    plan = make_plan(seed, settings or RunSettings()).only(kept)
    lines: list[str] | None = [] if trace else None
    world = World(plan, make_disk=make_disk, trace=lines)
    violation: Violation | None = None
    try:
        world.run()
    except Violation as error:
        violation = error
    history = world.recorder.history()
    verdict = Verdict()
    if violation is None and not plan.settings.recipes:  # the recipes' requests are not recorded
        drift = 2 * plan.weather.drift_ppm / 1_000_000
        verdict = check_history(
            history, drift=max(drift, leases.DRIFT), steps_max=_STEPS_MAX, stored=world.observer.stored
        )
    if verdict.violations:
        violation = verdict.violations[0]
    return RunReport(
        plan,
        kept,
        violation,
        history,
        world.loop.now_us / SECOND_US,
        world.loop.events,
        tuple(verdict.gave_up),
        lines or [],
        world.network.digest,
        world.observer.committed,
        world.observer.leaders,
        world.programs.calls,
    )
