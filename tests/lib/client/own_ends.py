"""Servers and nodes for one test alone, for tests that change the whole server: its members, its alarms, its auth.

Like `end` (ends.py): the fixture `own_end` runs a test over an embedded node, a trimaran server and an etcd server.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import sniffio

import trimaran
from tests import servers
from trimaran.client import open_node, open_node_asyncio
from trimaran_client import Client


@dataclass
class OwnEnd:
    """`url` is set once the server is open, and stays empty for an embedded node."""

    kind: str
    folder: Path
    url: str = ""

    @property
    def is_etcd(self) -> bool:
        return self.kind == "etcd"

    @property
    def is_embedded(self) -> bool:
        return self.kind == "embedded"

    @asynccontextmanager
    async def open(self, *, quota_bytes: int = 0) -> AsyncIterator[Client]:
        """Start it, and open a client. Both are closed at the end of the block."""
        if self.is_embedded:
            settings: dict[str, Any] = {"data_dir": self.folder / "data", "storage": "memory"}
            if quota_bytes:
                settings["quota_backend_bytes"] = quota_bytes
                # Like the other ends, it stays full until the test compacts it and disarms the alarm.
                settings["auto_compaction_retention"], settings["auto_disarm_nospace"] = 0, False
            on_trio = sniffio.current_async_library() == "trio"
            async with open_node(**settings) if on_trio else open_node_asyncio(**settings) as node:
                yield node
            return
        flags = ["--quota-backend-bytes", str(quota_bytes)] if quota_bytes else []
        if quota_bytes:
            flags += servers.ETCD_COMMIT_EVERY_WRITE if self.is_etcd else ["--auto-compact-when-full=false"]
        describe = servers.etcd if self.is_etcd else servers.trimaran
        # Blocking calls are fine here: no other task has to run meanwhile.
        with servers.running(describe(self.folder, *flags)) as server:
            self.url = server.url
            async with self.connect() as client:
                yield client

    @asynccontextmanager
    async def connect(self, **options: Any) -> AsyncIterator[Client]:
        """Open another client of the running server; `options` are those of `connect`."""
        async with trimaran.connect(self.url, **options) as client:
            yield client
