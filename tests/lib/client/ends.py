"""The targets ("ends") of the client's tests: an embedded node, a trimaran server and an etcd server.

Tests ask for the fixture `end` (tests/lib/client/conftest.py) and are marked `anyio`, so they run once for each end under
trio and under asyncio. All tests of a run share the servers: names of keys, users and members must be the test's own
(`end.key`).
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import sniffio

import trimaran
from trimaran.client import open_node, open_node_asyncio
from trimaran_client import Client

#: Timeout for things that normally happen immediately.
SOON_S = 30


@dataclass(frozen=True)
class End:
    """A server or node under test. `url` is empty for an embedded node, which then belongs to this test alone."""

    kind: str
    url: str
    folder: Path
    test: str

    def key(self, name: str = "") -> str:
        """A key no other test uses."""
        return f"{self.test}/{name}"

    @property
    def is_etcd(self) -> bool:
        return self.kind == "etcd"

    @property
    def is_embedded(self) -> bool:
        return self.kind == "embedded"

    @asynccontextmanager
    async def connect(self, **options: Any) -> AsyncIterator[Client]:
        """Open a client. An embedded node allows only one at a time. `options` are those of `connect`."""
        if self.url:
            async with trimaran.connect(self.url, **options) as client:
                yield client
        elif sniffio.current_async_library() == "trio":
            async with open_node(data_dir=self.folder / "data", storage="memory") as node:
                yield node
        else:
            async with open_node_asyncio(data_dir=self.folder / "data", storage="memory") as node:
                yield node
