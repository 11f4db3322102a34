"""The clients that take the place of an inherited async client in a forked child.

Each of the child's event loops opens one with its first call, and closes it when it ends. Objects that own something,
such as sessions and watches, never get here: their `Lifetime` raises ForkedClient.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from contextvars import Context
from threading import get_ident
from typing import Any

from trimaran_client.client import Client
from trimaran_client.life.closed import ClientClosed, running_loop
from trimaran_client.opening import Keeper, Opening
from trimaran_client.process.forking import Process
from trimaran_client.remote.endpoint import ServerEndpoint


class Reopening:
    def __init__(self, reopen: Callable[[], Opening[Any]]) -> None:
        self.owner = Process.current
        self.is_closed = False
        #: The endpoints that a child has set, by URL.
        self.endpoints: dict[str, ServerEndpoint] = {}
        self._reopen = reopen
        self._owners_loop = running_loop()
        self._kept: dict[Hashable, Keeper[Client]] = {}

    @property
    def generation(self) -> int:
        """`Backend.generation` of this loop's client."""
        kept = self._kept.get(_slot())
        return kept.client.backend.generation if kept and hasattr(kept, "client") else 0

    async def client(self) -> Client:
        """Raises the error of opening, in which case the next call tries again."""
        if self.is_closed:
            raise ClientClosed
        if self._owners_loop in (running_loop(), get_ident()):  # trio's loop stays with the thread that has forked
            raise RuntimeError(
                "a forked child cannot use its parent's event loop: start a new one; under trio, fork in a worker thread"
            )
        kept = self._kept.get(_slot()) or self._start()
        if not kept.entered.is_set():  # otherwise not a checkpoint, for `lease_hold`
            await kept.entered.wait()
        if kept.error is not None:
            raise kept.error
        if kept.left.is_set() or self.is_closed:
            raise ClientClosed
        return kept.client

    async def close(self) -> None:
        self.is_closed = True
        if kept := self._kept.get(_slot()):
            await kept.cancel()

    def _start(self) -> Keeper[Client]:
        slot = _slot()
        kept = self._kept[slot] = Keeper(self._reopen(), Context(), lambda: self._kept.pop(slot))
        return kept


def _slot() -> Hashable:
    return Process.current, running_loop()
