"""Simulates a power cut: a directory's files without the data that was written but not synced.

The page cache reports which pages are still dirty (cachestat, Linux 6.5 and newer). Such a page gets the
content that it had at the last `look` before a sync of its file. Data seen for the first time counts as synced. Not
simulated: names of files that were never synced, and changes through a memory map.
"""

from __future__ import annotations

import ctypes
import os
import struct
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple
from unittest import SkipTest

from trimaran.disk.listing import matching
from trimaran.file_status import is_file

_CACHESTAT: Final = 451
_PAGE_BYTES: Final = 4096

#: Whether an unsynced page reached the disk anyway: the OS may write any of them back at any time.
Luck = Callable[[], bool]


class _File(NamedTuple):
    """`unsynced` are the offsets of pages of `content`; `durable` is the content without them."""

    content: bytes
    unsynced: frozenset[int]
    durable: bytes


class PowerCut:
    """Call `look` after each write. Raises SkipTest if this system cannot report dirty pages."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        #: By name and inode: another file may have taken the name.
        self._files: dict[tuple[Path, int], _File] = {}
        _check(folder)

    def look(self) -> None:
        """Raises SkipTest if there are no files: the store keeps its data elsewhere."""
        files = [path for path in matching(self._folder, "**/*") if is_file(path)]
        if not files:
            raise SkipTest("the store has no files in its directory")
        keys = [(path.relative_to(self._folder), path.stat().st_ino) for path in files]
        self._files = {key: _seen(self._folder / key[0], self._files.get(key)) for key in keys}

    def leave(self, target: Path, luck: Luck = lambda: False) -> Path:
        """Write the surviving data to the new directory `target`."""
        target.mkdir()
        for (name, _), file in self._files.items():
            lost = [page for page in sorted(file.unsynced) if not luck()]
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            (target / name).write_bytes(_without(file.content, lost, file.durable))
        return target


def _seen(path: Path, before: _File | None) -> _File:
    with path.open("rb") as file:
        unsynced = frozenset(_unsynced(file.fileno(), 0, path.stat().st_size))
        content = file.read()
    if before is None:  # what was synced before is unknown, so the content counts as synced
        return _File(content, unsynced, content)
    # New data on disk means that the file has been synced since, including its earlier content.
    synced = bool(before.unsynced - unsynced) or any(
        content[page : page + _PAGE_BYTES] != before.content[page : page + _PAGE_BYTES]
        for page in range(0, len(content), _PAGE_BYTES)
        if page not in unsynced
    )
    return _File(content, unsynced, _without(content, sorted(unsynced), before.content if synced else before.durable))


def _without(content: bytes, lost: Sequence[int], before: bytes) -> bytes:
    """The content with lost pages reverted to `before`. Lost pages at the end of a grown file are cut off."""
    left, end = bytearray(content), len(content)
    for page in reversed(lost):
        old = before[page : page + _PAGE_BYTES]
        if page + _PAGE_BYTES >= end and len(before) < end:
            end = page + len(old)
        left[page : page + _PAGE_BYTES] = old.ljust(min(_PAGE_BYTES, len(content) - page), b"\0")
    return bytes(left[:end])


def _check(folder: Path) -> None:
    if sys.platform != "linux":
        raise SkipTest("only Linux reports dirty pages")
    with tempfile.TemporaryFile(dir=folder) as file:
        os.write(file.fileno(), b"not synced")
        try:
            seen = _unsynced_pages(file.fileno(), 0, _PAGE_BYTES) > 0
        except OSError as error:
            raise SkipTest(f"this system cannot report dirty pages: {error}") from error
    if not seen:
        raise SkipTest(f"{folder} is not on a disk")


def _unsynced(fd: int, start: int, end: int) -> Iterator[int]:
    """The offsets of the pages between `start` and `end` that are not on the disk, in order."""
    if start >= end or not _unsynced_pages(fd, start, end - start):
        return
    if end - start <= _PAGE_BYTES:
        yield start
        return
    pages = (end - start + _PAGE_BYTES - 1) // _PAGE_BYTES
    middle = start + pages // 2 * _PAGE_BYTES
    yield from _unsynced(fd, start, middle)
    yield from _unsynced(fd, middle, end)


def _unsynced_pages(fd: int, start: int, size: int) -> int:
    place, found = struct.pack("QQ", start, size), ctypes.create_string_buffer(40)
    system = ctypes.CDLL(None, use_errno=True)
    if system.syscall(_CACHESTAT, fd, place, found, 0):
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    _, changed, being_written, _, _ = struct.unpack("5Q", found.raw)
    return int(changed + being_written)
