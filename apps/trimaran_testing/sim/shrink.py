"""Finds a short run that still breaks the same promise.

Removes faults, then clients, first by halves, then in smaller parts (delta debugging), and ends the run where the
promise is broken. Each try is a whole run, so their number is limited; the result is small, but not always the
smallest.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from trimaran_testing.sim.loop import SECOND_US
from trimaran_testing.sim.plan_types import Kept
from trimaran_testing.sim.run import RunReport

#: The default maximum number of runs for a search.
RUNS_MAX = 80


class Shrinker:
    """`rerun` runs a part of the plan.

    Attributes: `best`, a report that breaks the promise; `runs`, the number so far.
    """

    def __init__(self, failed: RunReport, rerun: Callable[[Kept], RunReport], runs_max: int = RUNS_MAX) -> None:
        assert failed.violation is not None, "there is nothing to shrink"
        self.best = failed
        self.runs = 0
        self._invariant = failed.violation.invariant
        self._rerun = rerun
        self._runs_max = runs_max

    def shrink(self) -> RunReport:
        self._end_early()
        while True:
            before = self.best.kept
            self._without("faults", [fault.number for fault in self.best.plan.faults])
            self._without("clients", [client.number for client in self.best.plan.clients])
            self._end_early()
            if self.best.kept == before or self.runs >= self._runs_max:
                return self.best

    def _breaks(self, kept: Kept) -> bool:
        if self.runs >= self._runs_max:
            return False
        self.runs += 1
        report = self._rerun(kept)
        if report.violation is None or report.violation.invariant != self._invariant:
            return False
        self.best = report
        return True

    def _end_early(self) -> None:
        """A run ends at the first broken promise anyway; an explicit end removes the later part of the plan."""
        until_us = round(self.best.simulated_s * SECOND_US) + 1
        if until_us < self.best.plan.until_us:
            self._breaks(replace(self.best.kept, until_us=until_us))

    def _without(self, name: str, numbers: list[int]) -> None:
        """Remove as many of these numbers as possible."""
        size = max(1, len(numbers) // 2)
        while numbers and self.runs < self._runs_max:
            at, found = 0, False
            while at < len(numbers):
                rest = numbers[:at] + numbers[at + size :]
                if self._breaks(_keeping(self.best.kept, name, rest)):
                    numbers, found = rest, True
                else:
                    at += size
            if size == 1 and not found:
                return
            size = max(1, size // 2)


def _keeping(kept: Kept, name: str, numbers: list[int]) -> Kept:
    left = frozenset(numbers)
    return replace(kept, faults=left) if name == "faults" else replace(kept, clients=left)
