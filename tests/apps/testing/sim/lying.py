"""A disk that reports writes as durable although they are not: the simulator must find this.

Wraps the simulator's disk, because Python classes cannot inherit from compiled ones.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from trimaran.hooks.storage import LogStore
from trimaran.raft import Entry, HardState
from trimaran_testing.sim.disk import SimulatedDisk, SimulatedLog


class LyingLog:
    def __init__(self, log: SimulatedLog) -> None:
        self._log = log

    def __getattr__(self, name: str) -> Any:
        return getattr(self._log, name)

    def append(self, entries: Sequence[Entry], hard_state: HardState | None) -> None:
        """Every fsync is skipped."""
        self._log.write(entries, hard_state)


class LyingDisk:
    def __init__(self) -> None:
        self._disk = SimulatedDisk()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._disk, name)

    def open_log(self) -> LogStore:
        return LyingLog(SimulatedLog(self._disk))


def lying(_slot: int) -> LyingDisk:
    return LyingDisk()
