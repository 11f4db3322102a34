"""Reads of evicted values for requests, on another thread, so that the disk delays only the requests that need it.

One job runs at a time, and takes the reads that were queued during the previous one.
Invariant: every callback is called exactly once.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from trimaran.member.base.core import MemberCore
from trimaran.member.base.quota import Semaphore
from trimaran.member.base.steps import Resume
from trimaran.mvcc.values import UNLIMITED, ValueRead

#: A job takes reads until it has this many positions.
_JOB_POSITIONS: Final = 128
#: Ranges of few keys that read evicted values concurrently. They do not wait for the long reads.
SHORT_READS_MAX: Final = 32

#: Reads the records at these positions, and calls back later on the member's thread.
ReadRecords = Callable[[list[tuple[int, int]], Callable[["Sequence[bytes | None] | Exception"], None]], None]


class ValueReads:
    """`read_records` is None if the state store can be read only on the member's thread.

    `response_bytes_max` limits the evicted values in the responses that are being built, which are `held_bytes` now.
    """

    def __init__(self, member: MemberCore) -> None:
        self.read_records: ReadRecords | None = None
        self.response_bytes_max = UNLIMITED
        self.held_bytes = 0
        self.short_reads = Semaphore(SHORT_READS_MAX)
        self._member = member
        self._waiting: deque[tuple[ValueRead, Resume]] = deque()
        self._running: list[tuple[ValueRead, Resume]] = []
        # If a callback raises, the member stops, and the others must still be called.
        self._ready: deque[tuple[ValueRead, Resume]] = deque()

    def add(self, read: ValueRead, resume: Resume) -> None:
        """Fill `read`, as far as possible. Needs `read_records`."""
        if self._member.stopped is not None:
            resume(None)
            return
        self._waiting.append((read, resume))
        self._start()

    def _start(self) -> None:
        positions: list[tuple[int, int]] = []
        if not self._running:
            while self._waiting and len(positions) < _JOB_POSITIONS:
                self._running.append(self._waiting.popleft())
                positions += self._running[-1][0].positions
        if positions:
            assert self.read_records is not None
            self.read_records(positions, self._finished)

    def _finished(self, wires: Sequence[bytes | None] | Exception) -> None:
        """After a failure, the store reads the records itself, and raises the error for the request that needs them."""
        at = 0
        for read, _ in self._running:
            count = len(read.positions)
            if not isinstance(wires, Exception):
                read.wires = list(wires[at : at + count])
            at += count
        self._ready.extend(self._running)
        self._running = []
        self._start()
        self._resume_ready()
        self._member.host.wake()

    def _resume_ready(self) -> None:
        while self._ready:
            resume: Resume = self._ready.popleft()[1]
            resume(None)

    def stop(self) -> None:
        self._ready.extend(self._running)
        self._ready.extend(self._waiting)
        self._running = []
        self._waiting.clear()
        self._resume_ready()
