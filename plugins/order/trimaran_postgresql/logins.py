"""Pauses between logins that a server refuses, for all connections of a member.

Hosted poolers block a client that keeps failing: Supavisor does so after ten failed logins in 150 s.
Invariants: one connection logs in at an address at a time; from a refusal to the next success, fewer than ten logins fail
there in any 150 s.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from threading import Lock
from typing import Final

from trimaran.clock import monotonic
from trimaran.hooks.order import AwayError, SharedLogError
from trimaran_postgresql.errors import FailedLogin, UnreachableError

#: In seconds; the last one repeats. Any nine in a row exceed 150 s. A fixed long one would prolong a brief refusal.
_PAUSES_S: Final = (1.0, 2.0, 4.0, 8.0, 16.0, 30.0)
#: The same if libpq repeats each login without TLS, so that it fails twice. Any four in a row exceed 150 s.
_PAUSES_IF_REPEATED_S: Final = (3.0, 15.0, 60.0, 75.0, 40.0)
#: How often a connection that waits for its turn checks whether it was cancelled, in seconds.
_CHECK_S: Final = 0.1


@dataclass
class _Address:
    #: Held during a login. It guards the other fields.
    turn: Lock = field(default_factory=Lock)
    #: The error of the last attempt; None after a success.
    error: AwayError | SharedLogError | None = None
    #: The number of pauses since the last success.
    pauses: int = 0
    pauses_s: tuple[float, ...] = _PAUSES_S
    retry_at: float = float("-inf")

    def note_failure(self, error: AwayError | SharedLogError, now: float) -> None:
        self.error = error
        if isinstance(error, UnreachableError):  # no login took place
            return
        # A server that restarts is tried again without delay. But after a refusal, such an error may be a pooler's block.
        if not (self.pauses or isinstance(error, SharedLogError | FailedLogin)):
            return
        if isinstance(error, FailedLogin) and error.is_repeated:
            self.pauses_s = _PAUSES_IF_REPEATED_S
        self.retry_at = now + self.pauses_s[min(self.pauses, len(self.pauses_s) - 1)]
        self.pauses += 1

    def note_success(self) -> None:
        self.error = None
        self.pauses = 0
        self.pauses_s = _PAUSES_S


class Logins:
    """Each address has its own pause, so a standby that refuses does not delay the primary. For any thread."""

    def __init__(self, now: Callable[[], float] = monotonic) -> None:
        self._now = now
        self._addresses: defaultdict[str, _Address] = defaultdict(_Address)
        self._lock = Lock()

    @contextmanager
    def attempt(self, address: str, cancelled: Callable[[], bool] = lambda: False) -> Iterator[None]:
        """The block logs in. During a pause, it does not run, and the last error is raised again.

        The same holds if the attempt that it has waited for fails: otherwise the timeouts of a dead server would add up.
        """
        with self._lock:
            state = self._addresses[address]
        error_before = state.error
        while not state.turn.acquire(timeout=_CHECK_S):
            if cancelled():
                raise AwayError("the log is closed")
        try:
            last = state.error
            if last is not None and (last is not error_before or self._now() < state.retry_at):
                raise type(last)(str(last))  # a copy, because each thread adds its own traceback
            try:
                yield
            except (AwayError, SharedLogError) as error:
                state.note_failure(error, self._now())
                raise
            state.note_success()
        finally:
            state.turn.release()
