"""The empty store for the next test that uses one. It is opened before the test, whose mocks could break that.

Invariant: if opening fails or hangs, a test that never uses the store still passes.
"""

from __future__ import annotations

import _thread
import threading
from contextlib import suppress
from typing import Any, Final, NamedTuple

import trimaran
from trimaran_client.blocking.adapters import portal_of
from trimaran_client.blocking.client import OpenClient

_OPEN_S: Final = 5.0


class _Opened(NamedTuple):
    client: OpenClient
    settings: dict[str, Any]


def open_test_store(settings: dict[str, Any], timeout_s: float | None = None) -> OpenClient:
    return trimaran.open_node_blocking(storage="memory", open_timeout_s=timeout_s, **settings)


class SpareStore:
    def __init__(self) -> None:
        #: Has one store at most, which nothing has used. Only one thread can `pop` it.
        self._opened: dict[None, _Opened] = {}
        self._is_idle = threading.Event()
        self._is_idle.set()

    def prepare(self, settings: dict[str, Any]) -> None:
        """Open a store with these settings, unless there is one."""
        if self._is_idle.is_set() and not self._fits(settings):
            self._is_idle.clear()
            # A test's class may have mocks already. They can make this hang, and may have replaced `threading.Thread`.
            _thread.start_new_thread(self._replace, (settings,))
            self._is_idle.wait(2 * _OPEN_S)

    def take(self, settings: dict[str, Any]) -> OpenClient | None:
        """None if it has no store with these settings, as under `override_settings`."""
        opened = self._opened.pop(None, None) if self._fits(settings) else None
        return opened.client if opened else None

    def close(self) -> None:
        if opened := self._opened.pop(None, None):
            opened.client.close()

    def _fits(self, settings: dict[str, Any]) -> bool:
        opened = self._opened.get(None)
        return opened is not None and opened.settings == settings and not portal_of(opened.client).is_forked

    def _replace(self, settings: dict[str, Any]) -> None:
        try:
            with suppress(Exception):  # a test's first call tries again, and raises the error
                self.close()
                self._opened[None] = _Opened(open_test_store(settings, _OPEN_S), settings)
        finally:
            self._is_idle.set()
