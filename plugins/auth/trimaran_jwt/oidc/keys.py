"""The provider's current keys, refreshed periodically by a background thread.

The loop only reads them, and can ask for newer ones when a token names a key that is not known: providers begin to sign
with a new key at any time. Clients cannot cause more than one fetch per PAUSE_S.
Invariant: keys that were fetched longer ago than the limit are not used, since the provider may have withdrawn them.
"""

from __future__ import annotations

from collections.abc import Callable
from threading import Event, Thread
from typing import Final, NamedTuple

from trimaran.hooks.log import Logger
from trimaran_jwt.keyring import Keyring
from trimaran_jwt.oidc.provider import ProviderError

#: The minimum time between two fetches.
PAUSE_S: Final = 10.0
#: Unless a refresh is requested earlier. Providers publish a new key hours before they use it, or use it immediately.
REFRESH_S: Final = 300.0
#: If keys go stale sooner, both intervals shrink to fit this many fetches, so that one may fail without harm.
_FETCHES_BEFORE_STALE: Final = 3
_REFRESH_MIN_S: Final = 0.1


class _Fetched(NamedTuple):
    keys: Keyring
    at_s: float


class ProviderKeys:
    """`fetch` runs on the thread; it may block, and raises ProviderError. `unix_time` is called on any thread.

    Fetches are numbered from 1. `started` is the last that has begun, and `succeeded` the last that has given keys.
    """

    def __init__(
        self,
        fetch: Callable[[], Keyring],
        unix_time: Callable[[], float],
        stale_after_s: float,
        log: Logger,
        *,
        pause_s: float = PAUSE_S,
    ) -> None:
        self._fetch = fetch
        self._unix_time = unix_time
        self._stale_after_s = stale_after_s
        self._log = log
        self._refresh_s = min(REFRESH_S, max(stale_after_s / _FETCHES_BEFORE_STALE, _REFRESH_MIN_S))
        self._pause_s = min(pause_s, self._refresh_s)
        self._fetched: _Fetched | None = None
        self.started = self.succeeded = 0
        self._failure = ""
        self._asked = Event()
        self._closed = Event()
        self.thread = Thread(target=self._run, name="oidc-keys", daemon=True)
        self.thread.start()

    def current(self) -> Keyring | None:
        """None until the first fetch succeeds, and while the keys are stale."""
        fetched = self._fetched
        if fetched is None or self._unix_time() - fetched.at_s > self._stale_after_s:
            self.ask()
            return None
        return fetched.keys

    def ask(self) -> None:
        """Fetch the keys as soon as the minimum interval allows."""
        self._asked.set()

    def close(self) -> None:
        """Stop the thread after any fetch in progress. Does not wait for it."""
        self._closed.set()
        self._asked.set()

    def _run(self) -> None:
        while not self._closed.is_set():
            self._asked.clear()  # before the fetch: a request made during it may need a key that this fetch misses
            self._fetch_once()
            if self._closed.wait(self._pause_s):
                return
            # After a failure, retry as soon as the minimum interval has passed.
            self._asked.wait(0 if self._failure else self._refresh_s - self._pause_s)

    def _fetch_once(self) -> None:
        self.started += 1
        at_s = self._unix_time()
        try:
            keys = self._fetch()
        except ProviderError as error:
            self._log_failure(str(error))
            return
        except Exception as error:  # the thread must outlive a bug, or the keys would never be fetched again
            self._log_failure(f"{type(error).__name__}: {error}")
            return
        if self._fetched is None or self._failure:
            self._log.info("oidc_keys_fetched", keys=len(keys.every))
        self._fetched, self._failure = _Fetched(keys, at_s), ""
        self.succeeded = self.started

    def _log_failure(self, failure: str) -> None:
        if failure != self._failure:
            self._failure = failure
            self._log.error("oidc_keys_not_fetched", reason=failure, tokens_refused_after_s=self._stale_after_s)
