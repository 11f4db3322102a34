"""Runs all checks of a record. docs/simulator.md lists the promises by the names used here."""

from __future__ import annotations

from collections.abc import Sequence

from trimaran.mvcc.revision import Revision
from trimaran_testing.sim import leases, linearizability, once, serializability, watches
from trimaran_testing.sim.hindsight import narrowed
from trimaran_testing.sim.history import History
from trimaran_testing.sim.timeline import Timeline
from trimaran_testing.sim.verdict import Verdict


def check_history(
    history: History,
    *,
    drift: float = leases.DRIFT,
    steps_max: int = linearizability.STEPS_MAX,
    stored: Sequence[Revision] = (),
) -> Verdict:
    """`drift`: the maximum relative error of members' clocks. `steps_max`: see linearizability.py.

    `stored`: the records of all revisions, if they are known; see hindsight.py.
    """
    timeline = Timeline(history)
    verdict = Verdict()
    verdict.extend(
        [
            once.check(history),  # first, because it names the request
            serializability.check(timeline),
            watches.check(timeline),
            leases.check(timeline, drift=drift),
        ]
    )
    # The slowest check, and not needed if another one has found something.
    if not verdict.violations:
        ordered = linearizability.check(history, steps_max=steps_max)
        if (
            ordered.gave_up
            and stored
            and linearizability.check(narrowed(history, stored), steps_max=10 * steps_max) == Verdict()
        ):
            ordered.gave_up.clear()
        verdict.extend([ordered])
    return verdict
