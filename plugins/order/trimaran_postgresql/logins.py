"""Pauses between logins that a server refuses, for all connections of a member.

Hosted poolers block a client that keeps failing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from threading import Lock
from typing import Final

from trimaran.backoff import Backoff
from trimaran.clock import monotonic
from trimaran.hooks.order import AwayError, SharedLogError

#: The first and the longest pause, in seconds. A fixed long one would turn a brief refusal into a long outage.
_PAUSES_S: Final = (1.0, 30.0)


class _Refusal:
    def __init__(self, text: str, now: float) -> None:
        self.text = text
        self.backoff = Backoff(*_PAUSES_S)
        self.retry_at = now + self.backoff.next_wait()


class Logins:
    """Each address has its own pause, so a standby that refuses does not delay the primary. For any thread."""

    def __init__(self, now: Callable[[], float] = monotonic) -> None:
        self._now = now
        self._refusals: dict[str, _Refusal] = {}
        self._lock = Lock()

    @contextmanager
    def attempt(self, address: str) -> Iterator[None]:
        """The block logs in. During a pause, it does not run, and the last refusal is raised again."""
        self._take_turn(address)
        try:
            yield
        except SharedLogError as error:
            with self._lock:  # connections that are refused together begin one pause
                self._refusals.setdefault(address, _Refusal("", self._now())).text = str(error)
            raise
        except AwayError:  # a server that restarts is tried again without delay
            self._forget(address)
            raise
        self._forget(address)

    def _take_turn(self, address: str) -> None:
        with self._lock:
            refusal = self._refusals.get(address)
            if refusal is None:
                return
            if self._now() < refusal.retry_at:
                raise SharedLogError(refusal.text)
            refusal.retry_at = self._now() + refusal.backoff.next_wait()

    def _forget(self, address: str) -> None:
        with self._lock:
            self._refusals.pop(address, None)
