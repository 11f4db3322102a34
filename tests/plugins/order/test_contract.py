"""The contract of a shared log, over PostgreSQL and over the simulator's log in memory."""

from __future__ import annotations

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from hashlib import sha256
from pathlib import Path
from typing import ClassVar
from unittest import mock

import pytest

from tests.apps.testing.generated import generated
from tests.plugins.order.memory import ThreadedLog
from tests.plugins.order.server import Postgres
from trimaran.hooks.order import SharedLog, SharedLogOptions
from trimaran_postgresql import PostgresqlOptions, open_log
from trimaran_testing import ConsensusContract, SharedLogContract
from trimaran_testing.recording import KeptLog

#: Half of a wait's timeout. `wait` returns the same either way, so only its duration shows that it was not notified.
NOTIFIED_WITHIN_S = 15.0


class NewsContract(SharedLogContract):
    """More than the contract asks: a batch added just before a wait ends it too.

    Without that, the kernel would learn of some entries half a second late.
    """

    def test_a_wait_ends_when_another_member_adds_something(self, tmp_path: Path) -> None:
        with self._members(tmp_path, 2) as (one, other), ThreadPoolExecutor(1) as thread:
            one.attend(1)
            for last in range(1, 21):
                added = thread.submit(other.append, 0, last, 1, b"")
                while one.read(last).last < last:
                    began = time.monotonic()
                    one.wait(1, 2 * NOTIFIED_WITHIN_S)
                    assert time.monotonic() - began < NOTIFIED_WITHIN_S, f"batch {last} did not end the wait"
                added.result()


def test_the_example_is_notified_of_every_batch(tmp_path: Path) -> None:
    example = generated("order", {}, tmp_path / "package")
    NewsContract.test_a_wait_ends_when_another_member_adds_something(example, tmp_path / "log")


class TestMemoryLog(SharedLogContract):
    """The simulator's log keeps the same contract as a real one, so its results apply to both."""

    kills = 0
    ahead_s = 0.0

    def open(self, path: Path) -> SharedLog:
        """Behind a lock, because the suite uses threads and the simulator does not."""
        logs = self.__dict__.setdefault("logs", {})
        return logs.setdefault(path, ThreadedLog(len(logs) + 1, lambda: time.monotonic() + self.ahead_s))

    def later(self, path: Path, seconds: float) -> AbstractContextManager[object]:
        return mock.patch.object(self, "ahead_s", seconds)


@pytest.mark.long
class TestRaft(ConsensusContract):
    order = "raft"
    seeds = 2


@pytest.mark.long
@pytest.mark.lowest
class TestPostgresql(NewsContract):
    server: ClassVar[Postgres]

    @pytest.fixture(autouse=True)
    def _server(self, postgres: Postgres) -> None:
        type(self).server = postgres

    def open(self, path: Path) -> SharedLog:
        schema = f"log {sha256(str(path).encode()).hexdigest()[:10]}"
        return open_log(SharedLogOptions(KeptLog(), PostgresqlOptions(self.server.dsn(), schema)))

    @contextmanager
    def unreachable(self, path: Path) -> Iterator[None]:
        self.server.stop()
        try:
            yield
        finally:
            self.server.start()

    @contextmanager
    def unresponsive(self, path: Path) -> Iterator[None]:
        self.server.pause()
        try:
            yield
        finally:
            self.server.resume()
