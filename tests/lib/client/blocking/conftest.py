from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lib.client.blocking.ends import BlockingEnd
from tests.lib.client.ends import End


@pytest.fixture
def threads_end(end: End) -> Iterator[BlockingEnd]:
    """A blocking client of each kind of server, with keys private to the test."""
    with BlockingEnd.open(end) as opened:
        yield opened


@pytest.fixture
def node(tmp_path: Path) -> Iterator[BlockingEnd]:
    """An embedded node, for tests whose result does not depend on the kind of server."""
    with BlockingEnd.open(End("embedded", "", tmp_path, "test")) as opened:
        yield opened
