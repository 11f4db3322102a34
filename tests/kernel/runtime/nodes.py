"""A node configuration, and a log that fails on demand."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from trimaran.hooks.storage import (
    StorageError,
    StoragePlugin,
)
from trimaran.raft import Entry, HardState
from trimaran.runtime.base.config import NodeConfig


def config(folder: Path, storage: str | StoragePlugin = "sqlite", **settings: Any) -> NodeConfig:
    return NodeConfig(data_dir=folder / "data", storage=storage, listen_client_urls=(), **settings)


class FailingLog:
    """A log whose disk fails at an append."""

    def __init__(self, log: Any, appends: int) -> None:
        self._log = log
        self._left = appends
        self.failed = False

    def __getattr__(self, name: str) -> Any:
        return getattr(self._log, name)

    def append(self, entries: Sequence[Entry], hard_state: HardState | None) -> None:
        assert not self.failed, "a write that failed was followed by another"
        self._left -= 1
        if self._left < 0:
            self.failed = True
            raise StorageError("/disk/log: fsync failed: Input/output error; replace the disk")
        self._log.append(entries, hard_state)
