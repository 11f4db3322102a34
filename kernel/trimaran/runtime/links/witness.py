"""Remembers each peer's progress, so that a peer can detect that its volume was rolled back.

A member reports its applied index with each PONG. Those entries are committed and on its disk, so its log never again
ends before that index. When it dials, the response to its greeting has the highest index that it has reported, and it
compares that with its own log. The record is in memory, and ends with the process.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

_REPORT: Final = Struct(">QQ")  # incarnation, applied index
_RECORD: Final = Struct(">Q")


def encode_report(incarnation: int, applied: int) -> bytes:
    return _REPORT.pack(incarnation, applied)


def recorded_index(response: bytes) -> int:
    """The index in the response to a greeting; 0 if it has none."""
    return _RECORD.unpack_from(response)[0] if len(response) >= _RECORD.size else 0


class Witness:
    """The record of one peer."""

    def __init__(self) -> None:
        self._incarnation = self._applied = 0

    def note(self, report: bytes) -> None:
        if len(report) >= _REPORT.size:
            incarnation, applied = _REPORT.unpack_from(report)
            self._applied = max(applied, self._applied if incarnation == self._incarnation else 0)
            self._incarnation = incarnation

    def record(self, incarnation: int) -> bytes:
        """For the response to a greeting of that incarnation."""
        return _RECORD.pack(self._applied) if incarnation == self._incarnation else b""
