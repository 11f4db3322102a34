"""Rows of the benchmark: one workload on two servers alternately, and how the result is printed.

A ratio is taken within each round, and the median of the ratios is the result; requests per second alone say little.
"""

from __future__ import annotations

import statistics
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from tests.benchmark.load import LoadError, Result

HEAD = (
    f"{'work':41} {'shape':>7} {'against':>8} {'etcd/s':>9} {'ours/s':>9} {'ratio':>6} {'lowest to highest':>18}"
    f" {'p99 ms':>15}"
)


@dataclass(frozen=True)
class Row:
    """`theirs` and `mine` are from the same rounds; `against` names the etcd."""

    work: str
    shape: str
    against: str
    theirs: list[Result]
    mine: list[Result]

    @property
    def ratios(self) -> list[float]:
        return [mine.rate / theirs.rate for mine, theirs in zip(self.mine, self.theirs, strict=True)]

    def line(self) -> str:
        rates = [statistics.median(result.rate for result in side) for side in (self.theirs, self.mine)]
        ratios = self.ratios
        spread = f"{min(ratios):.2f} to {max(ratios):.2f}"
        latencies = "" if (pair := self.p99_ms()) is None else f"{pair[0]:.2f} / {pair[1]:.2f}"
        return (
            f"{self.work:41} {self.shape:>7} {self.against:>8} {rates[0]:9.0f} {rates[1]:9.0f}"
            f" {statistics.median(ratios):6.2f} {spread:>18} {latencies:>15}"
        ).rstrip()

    def p99_ms(self) -> tuple[float, float] | None:
        """Medians of the rounds, for etcd and for trimaran."""
        known = [[result.p99_ms for result in side if result.p99_ms is not None] for side in (self.theirs, self.mine)]
        if not all(known):
            return None
        return statistics.median(known[0]), statistics.median(known[1])

    def figures(self) -> dict[str, Any]:
        sides = {"etcd": self.theirs, "trimaran": self.mine}
        return {
            "work": self.work,
            "shape": self.shape,
            "against": self.against,
            "ratio": statistics.median(self.ratios),
            "ratios": self.ratios,
            **{name: [[result.rate, result.p99_ms] for result in side] for name, side in sides.items()},
        }


def in_turns(
    work: str, shape: str, theirs: Mapping[str, Callable[[], Result]], mine: Callable[[], Result], rounds: int
) -> list[Row]:
    """In each round every etcd server runs once, and then trimaran; returns a row for each etcd."""
    results: dict[str, list[Result]] = {against: [] for against in theirs}
    own: list[Result] = []
    for _ in range(rounds):
        for against, load in theirs.items():
            results[against].append(load())
        own.append(mine())
    return [Row(work, shape, against, found, own) for against, found in results.items()]


def cost(row: Row, beside: Sequence[float], own_beside: Sequence[float]) -> str:
    """How much slower each server is in `row` than in the same rounds without the extra load."""
    if not len(row.mine) == len(beside) == len(own_beside):
        raise LoadError("a cost needs the same number of rounds on both sides")
    sides = ((row.theirs, beside), (row.mine, own_beside))
    shares = [
        statistics.median(1 - result.rate / free for result, free in zip(side, frees, strict=True))
        for side, frees in sides
    ]
    return f"etcd {shares[0]:+.1%}, ours {shares[1]:+.1%}"
