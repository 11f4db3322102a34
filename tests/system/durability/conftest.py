"""Directories on the disk that the checkout is on: /tmp may be a tmpfs, which hides what a real disk does."""

from __future__ import annotations

import sqlite3
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.evidence import real_disk
from tests.servers import trimaran
from tests.system.durability.workload import Ledger, Load


@pytest.fixture(scope="module")
def killed_once() -> Iterator[Path]:
    """A member's data directory as kill -9 left it, with its journals. Tests use a copy."""
    with real_disk("durability-") as directory:
        server = trimaran(directory)
        server.start()
        with Load(server.address, [Ledger(0)], writes_max=50) as load:
            load.join()
        _await_state(directory / "data" / "state.db")
        server.kill()
        yield directory / "data"


def _await_state(path: Path) -> None:
    """Wait until the first writes have moved from the log into the state's database."""
    reader = sqlite3.connect(f"{path.as_uri()}?mode=ro", uri=True)
    deadline = time.monotonic() + 30
    while reader.execute("SELECT count(*) FROM revisions").fetchone() == (0,):
        assert time.monotonic() < deadline, "no batch was committed"
        time.sleep(0.02)
    reader.close()


@pytest.fixture
def disk() -> Iterator[Path]:
    """etcd's postmortem of the 3.5 data inconsistency: it was missed because tests ran on a tmpfs."""
    with real_disk("durability-") as directory:
        yield directory
