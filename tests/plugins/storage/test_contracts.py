"""Every built-in storage plugin keeps the contracts of the storage interface."""

from __future__ import annotations

import importlib
from pathlib import Path
from typing import ClassVar

import pytest

from trimaran.hooks.storage import STORAGE_API_VERSION, StorageOptions, StoragePlugin
from trimaran.order import Entry, EntryKind
from trimaran_memory import MemoryDisk, MemoryOptions
from trimaran_segments import SegmentsOptions
from trimaran_testing.storage import StorageContract, Stores, entry

#: Small, so that a few appends already need a second segment.
SMALL_SEGMENTS = SegmentsOptions(segment_bytes=32768)


def plugin(name: str) -> StoragePlugin:
    declared = importlib.import_module(f"trimaran_{name}").trimaran_storage()
    assert isinstance(declared, StoragePlugin)
    return declared


def opened(log: StoragePlugin, log_options: StorageOptions, state: StoragePlugin, options: StorageOptions) -> Stores:
    assert log.open_log is not None
    assert state.open_state is not None
    return Stores(log.open_log(log_options), state.open_state(options))


class TestMemory(StorageContract):
    """Keeps one memory disk for each path, so that the same path opens the same data again."""

    on_disk = False
    disks: ClassVar[dict[Path, MemoryDisk]] = {}

    def open(self, path: Path) -> Stores:
        options = StorageOptions(path, MemoryOptions(self.disks.setdefault(path, MemoryDisk())))
        return opened(plugin("memory"), options, plugin("memory"), options)


class TestSqlite(StorageContract):
    def open(self, path: Path) -> Stores:
        return opened(plugin("sqlite"), StorageOptions(path), plugin("sqlite"), StorageOptions(path))


class TestLmdb(StorageContract):
    def open(self, path: Path) -> Stores:
        return opened(plugin("lmdb"), StorageOptions(path), plugin("lmdb"), StorageOptions(path))


class TestSegmentsBesideSqlite(StorageContract):
    """A member's default storage."""

    def open(self, path: Path) -> Stores:
        return opened(plugin("segments"), StorageOptions(path, SMALL_SEGMENTS), plugin("sqlite"), StorageOptions(path))


@pytest.mark.parametrize("name", ["memory", "sqlite", "segments", "lmdb"])
def test_each_package_declares_a_plugin_with_its_own_name(name: str) -> None:
    declared = plugin(name)
    assert declared.name == name
    assert declared.summary
    assert declared.api_version == STORAGE_API_VERSION


def test_memory_never_touches_the_data_directory(tmp_path: Path) -> None:
    declared = plugin("memory")
    assert declared.open_log is not None
    assert declared.open_state is not None
    assert not declared.on_disk
    declared.open_log(StorageOptions(tmp_path / "none")).append([entry(1)], None)
    declared.open_state(StorageOptions(tmp_path / "none")).sync()
    assert list(tmp_path.iterdir()) == []


def test_segments_provide_only_a_log() -> None:
    assert plugin("segments").open_state is None


def test_segments_grow_to_16_mib(tmp_path: Path) -> None:
    opener = plugin("segments").open_log
    assert opener is not None
    log = opener(StorageOptions(tmp_path))
    log.load()
    entries = [Entry(1, index, EntryKind.NORMAL, b"x" * 200_000) for index in range(1, 121)]
    for each in entries:
        log.append([each], None)
    log.close()
    sizes = [segment.stat().st_size >> 10 for segment in sorted((tmp_path / "log").glob("*.seg"))]
    assert sizes == [256, 1024, 4096, 16384, 16384]
    again = opener(StorageOptions(tmp_path))
    assert again.load().entries == entries
    again.close()
