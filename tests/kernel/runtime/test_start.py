"""Starting with the data of an earlier run: what is loaded, and which part of the log is removed."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import trio

from trimaran.client import EmbeddedNode, open_node
from trimaran.hooks.loader import Plugins
from trimaran.hooks.storage import StorageOptions, StoragePlugin

MIB = 1024 * 1024


def recording(done: list[str]) -> StoragePlugin:
    """SQLite and segments; their syncs and log cuts are recorded in `done`."""

    class Recorded:
        def __init__(self, store: Any) -> None:
            self._store = store

        def __getattr__(self, name: str) -> Any:
            return getattr(self._store, name)

        def sync(self) -> None:
            self._store.sync()
            done.append("state synced")

        def compact(self, index: int, term: int) -> None:
            self._store.compact(index, term)
            done.append(f"log cut to {index}")

    state, log = Plugins().storage("sqlite").open_state, Plugins().storage("segments").open_log
    assert state is not None
    assert log is not None

    def open_state(options: StorageOptions) -> Any:
        return Recorded(state(options))

    def open_log(options: StorageOptions) -> Any:
        return Recorded(log(options))

    return StoragePlugin("recorded", "as the default", open_log, open_state, on_disk=True)


async def write(node: EmbeddedNode, mib: int) -> None:
    for n in range(mib):
        await node.put(f"k{n}", bytes([n]) * MIB)


def test_single_member_truncates_applied_entries_at_start(tmp_path: Path) -> None:
    """No other member needs them. The state is synced before the log is cut, or a power cut would lose both."""
    done: list[str] = []

    async def main() -> None:
        async with open_node(data_dir=tmp_path / "data", storage=recording(done)) as node:
            await write(node, 3)
        done.clear()
        async with open_node(data_dir=tmp_path / "data", storage=recording(done)) as node:
            assert done[0] == "state synced"
            assert done[1].startswith("log cut to ")
            assert node.node.member.consensus.tail_bytes() < MIB
            for n in range(3):
                kv = await node.get(f"k{n}")
                assert kv is not None
                assert kv.value == bytes([n]) * MIB
            assert (await node.put("after", b"v")).revision == 5
        async with open_node(data_dir=tmp_path / "data", storage=recording(done)) as node:
            assert (await node.get_prefix("", count_only=True)).count == 4

    trio.run(main)


@pytest.mark.parametrize("mib", [0, 1])
def test_a_short_log_is_left_as_it_is(mib: int, tmp_path: Path) -> None:
    done: list[str] = []

    async def main() -> None:
        async with open_node(data_dir=tmp_path / "data", storage=recording(done)) as node:
            await node.put("small", b"v" * (mib * MIB - 1000 if mib else 1))
        done.clear()
        async with open_node(data_dir=tmp_path / "data", storage=recording(done)):
            assert not any(each.startswith("log cut") for each in done)

    trio.run(main)
