"""The error for a broken promise, and the two ways in which a member can end."""

from __future__ import annotations

import traceback

from trimaran.failures import failures_of


class Violation(Exception):
    """`invariant` is its short name from the table in docs/simulator.md; the text tells what was observed where."""

    def __init__(self, invariant: str, text: str) -> None:
        super().__init__(f"{invariant}: {text}")
        self.invariant = invariant
        self.text = text

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.invariant, self.text)


def unexpected_failure(who: object, error: BaseException) -> Violation:
    cause = failures_of(error)[0]
    where = "".join(traceback.format_tb((cause.__cause__ or cause).__traceback__)[-6:])
    return Violation("no unexpected failure", f"{who}: {failures_of(error)}\n{where}")


class Crash(BaseException):
    """Raised at the point where a member dies. Every later attempt of its process to affect the world raises it again."""
