"""Appends proposals to a shared log, one batch at a time. Proposals that arrive during an append form the next batch.

A database transaction costs as much for a hundred entries as for one. So while many clients write, the next batch
waits briefly for those that have just received a response. No I/O: calls.py makes the calls.
Invariant: each payload is appended at most once. A call whose outcome is unknown is repeated with the same mark. A batch
that may have been trimmed in the meantime is abandoned, and its clients time out.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, Protocol

from trimaran.clock import monotonic
from trimaran.hooks.order import Position, TrimmedError, View
from trimaran.metrics.histogram import Histogram
from trimaran.metrics.member import DISK_S
from trimaran_server.shared_log.batch import encode_batch
from trimaran_server.shared_log.calls import Calls
from trimaran_server.shared_log.retry_timer import RetryTimer

#: Limits of a batch. A single larger payload is still added, alone.
ENTRIES_MAX: Final = 10_000
BATCH_BYTES_MAX: Final = 1024 * 1024
#: With this many concurrent requests, a batch waits for the clients that have just received a response.
GATHER_THRESHOLD: Final = 16
#: The limit of that wait, in seconds.
GATHER_S: Final = 0.003


class MarkRandomness(Protocol):
    def getrandbits(self, bits: int, /) -> int: ...


class AppenderOwner(Protocol):
    @property
    def end(self) -> Position:
        """The last entry that this member has."""
        ...

    def added(self, end: Position, mark: int, payloads: Sequence[bytes], view: View) -> None:
        """A batch was appended. `view` is the log from `end` on."""
        ...

    def call_failed(self, error: Exception) -> None: ...

    def appender_idle(self) -> None:
        """No append is running or due, so other members' entries no longer arrive with its response."""
        ...

    def after(self, seconds: float, work: Callable[[], None]) -> None:
        """Run `work` on the member's thread, between its turns."""
        ...


class _Sent:
    """A batch that is being added. `end` stays the same for all attempts, as `SharedLog.append` needs it."""

    __slots__ = ("attempts", "data", "end", "mark", "payloads", "since")

    def __init__(self, payloads: list[bytes], since: int, mark: int, end: Position) -> None:
        self.payloads = payloads
        self.since = since
        self.mark = mark
        self.end = end
        self.data = encode_batch(payloads)
        self.attempts = 0


class Appender:
    def __init__(
        self,
        calls: Calls,
        random: MarkRandomness,
        patience_ticks: int,
        backoff: RetryTimer,
        gather_threshold: int,
        owner: AppenderOwner,
    ) -> None:
        """A payload that has waited for `patience_ticks` is dropped: its client has timed out."""
        self._calls = calls
        self._random = random
        self._patience_ticks = patience_ticks
        self._owner = owner
        self._now = 0
        #: In order of arrival: the tick, and the payload.
        self._waiting: deque[tuple[int, bytes]] = deque()
        self._sent: _Sent | None = None
        self._calling = False
        self._backoff = backoff
        self.gather_threshold = gather_threshold
        #: The next batch waits until it has this many payloads, or until `_gathered` is called with its number.
        self._gathering = 0
        self._number = 0
        self._probe_mark = 0
        #: The tick at which a batch was last added.
        self.added_at = 0
        #: Whether the last call has failed.
        self.failing = False
        #: Durations of the calls that succeeded. Only for metrics: no decision may depend on a real clock.
        self.durations_s = Histogram(DISK_S)
        self._call_began = 0.0

    @property
    def busy(self) -> bool:
        """Whether an append is running or due. Its response includes the entries that others added before it."""
        return self._calling or self._gathering > 0

    @property
    def idle(self) -> bool:
        """Whether there is nothing to add."""
        return self._sent is None and not self._waiting

    def add(self, payloads: Sequence[bytes]) -> None:
        now = self._now
        self._waiting.extend([(now, payload) for payload in payloads])
        self._next()

    def probe(self) -> None:
        """Test whether the log accepts writes. Only while idle.

        All probes have the same mark and one empty entry, so the log adds only the first and does not grow.
        """
        self._probe_mark = self._probe_mark or self._random.getrandbits(63)
        self._sent = _Sent([b""], self._now, self._probe_mark, self._owner.end)
        self._next()

    def tick(self) -> None:
        self._now += 1
        oldest = self._now - self._patience_ticks
        while self._waiting and self._waiting[0][0] < oldest:
            self._waiting.popleft()
        if self._sent is not None and not self._calling and self._sent.since < oldest:
            self._sent = None
        self._next()

    def _next(self) -> None:
        if self._calling or not self._backoff.over(self._now):
            return
        if self._sent is None:
            if not self._waiting or len(self._waiting) < self._gathering:
                return
            self._sent = self._gather()
        sent = self._sent
        sent.attempts += 1
        self._calling = True
        self._number += 1
        self._call_began = monotonic()
        self._calls.append(sent.end.index, sent.mark, len(sent.payloads), sent.data, partial(self._called, sent))

    def _gather(self) -> _Sent:
        waiting = self._waiting
        self._gathering = 0
        since, size = waiting[0][0], 0
        payloads: list[bytes] = []
        while waiting and len(payloads) < ENTRIES_MAX:
            size += len(waiting[0][1])
            if size > BATCH_BYTES_MAX and payloads:
                break
            payloads.append(waiting.popleft()[1])
        return _Sent(payloads, since, self._random.getrandbits(63), self._owner.end)

    def _called(self, sent: _Sent, result: View | Exception) -> None:
        self._calling = False
        self.failing = isinstance(result, Exception)
        if isinstance(result, TrimmedError):
            # This member is far behind. Only the first attempt proves that nothing was added.
            self._sent = None
            if sent.attempts == 1:
                self._waiting.extendleft([(sent.since, payload) for payload in reversed(sent.payloads)])
            self._backoff.failed(self._now)
        elif isinstance(result, Exception):
            self._backoff.failed(self._now)
            self._owner.call_failed(result)
        else:
            self._sent = None
            self.added_at = self._now
            self.durations_s.observe(monotonic() - self._call_began)
            self._backoff.end()
            together = len(sent.payloads) + len(self._waiting)
            if together >= self.gather_threshold:
                self._gathering = together * 4 // 5  # some clients write again late, or never
                self._owner.after(GATHER_S, partial(self._gathered, self._number))
            self._owner.added(sent.end, sent.mark, sent.payloads, result)
        self._go_on()

    def _gathered(self, number: int) -> None:
        """The wait for more proposals is over."""
        if self._gathering and number == self._number:
            self._gathering = 0
            self._go_on()

    def _go_on(self) -> None:
        self._next()
        if not self.busy:
            self._owner.appender_idle()
