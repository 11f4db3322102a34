"""The servers and nodes under test, with a blocking client; and threads whose result a test can wait for."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, TypeVar

import trimaran
from tests.lib.client.ends import SOON_S, End
from trimaran.client import open_node_blocking
from trimaran_client import BlockingClient

T = TypeVar("T")


@dataclass(frozen=True)
class BlockingEnd:
    end: End
    client: BlockingClient

    def key(self, name: str = "") -> str:
        return self.end.key(name)

    @classmethod
    @contextmanager
    def open(cls, end: End) -> Iterator[BlockingEnd]:
        if end.url:
            with trimaran.connect_blocking(end.url) as client:
                yield cls(end, client)
        else:
            with open_node_blocking(data_dir=end.folder / "data", storage="memory") as node:
                yield cls(end, node)


def in_thread(function: Callable[..., T], *arguments: Any) -> Future[T]:
    """Run the function in a new thread. Wait for the future's result with the timeout `SOON_S`."""
    outcome: Future[T] = Future()

    def run() -> None:
        try:
            outcome.set_result(function(*arguments))
        except BaseException as error:
            outcome.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return outcome


def calls_under_way(client: BlockingClient) -> int:
    return client._portal.calls


def until(condition: Callable[[], bool]) -> None:
    """Poll until the condition is true; for changes that no event reports. Blocks the calling thread."""
    tick = threading.Event()
    for _ in range(SOON_S * 1000):
        if condition():
            return
        tick.wait(0.001)
    raise AssertionError("the condition never became true")


def nothing_pending(client: BlockingClient) -> bool:
    return calls_under_way(client) == 0
