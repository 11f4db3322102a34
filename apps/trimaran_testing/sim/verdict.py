"""The result of a checker: violations, each of a named invariant, and the checks that were not decided."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from trimaran_testing.sim.violation import Violation


@dataclass(slots=True)
class Verdict:
    violations: list[Violation] = field(default_factory=list)
    gave_up: list[str] = field(default_factory=list)
    """What was not decided, and its limit. Neither a violation nor a proof that there is none."""

    def add(self, invariant: str, *lines: object) -> None:
        self.violations.append(Violation(invariant, "\n    ".join(map(str, lines))))

    def extend(self, others: Iterable[Verdict]) -> None:
        for other in others:
            self.violations += other.violations
            self.gave_up += other.gave_up
