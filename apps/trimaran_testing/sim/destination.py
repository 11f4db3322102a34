"""The destination of a simulated backup: one store in memory for all members, which fails, hangs, or is full."""

from __future__ import annotations

import io
from collections.abc import Callable, Iterator
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Final, TypeVar

import trio

from trimaran_backup.destination import Destination
from trimaran_backup.errors import ArchiveError, UnusableError
from trimaran_backup.run import Environment
from trimaran_testing.sim.loop import SECOND_US, Loop, between

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host

T = TypeVar("T")

_CALL_US: Final = (200, 30_000)
#: Until a call that hangs reaches its deadline, and from then until it takes effect after all.
_HANG_US: Final = (500_000, 3_000_000)


class Bucket:
    """Simulated backup storage. `fault` is "fails", "hangs", "is full" or ""; `deleting` precedes a member's delete."""

    def __init__(self, loop: Loop, random: Random, deleting: Callable[[str], None]) -> None:
        self.files: dict[str, bytes] = {}
        self.opened: set[str] = set()
        self.fault = ""
        self._loop = loop
        self._random = random
        self._deleting = deleting

    def check(self) -> None:
        if self.fault == "hangs" or (self.fault == "fails" and self._random.random() < 0.4):
            raise ArchiveError(f"the destination {self.fault}")

    def change(self, path: str, data: bytes | None) -> None:
        """Write a file, or delete it with None. A change that fails may still take effect, even after later ones."""
        if self.fault == "is full" and data is not None:
            raise ArchiveError("the destination is full")
        try:
            self.check()
        except ArchiveError:
            if self._random.random() < 0.5:
                self._loop.after(self._random.choice((0, between(self._random, _HANG_US))), self._apply, path, data)
            raise
        self._apply(path, data)

    def _apply(self, path: str, data: bytes | None) -> None:
        if data is not None:
            self.files[path] = data
        elif path in self.files:
            self._deleting(path)
            del self.files[path]


class Folder:
    """Implements Destination. The checks use it with `is_reliable`."""

    def __init__(self, bucket: Bucket, path: str = "", *, is_reliable: bool = False) -> None:
        self._bucket = bucket
        self._path = path
        self._is_reliable = is_reliable

    def __str__(self) -> str:
        return self._path

    def pages(self) -> Iterator[dict[str, str]]:
        if not self._is_reliable:
            self._bucket.check()
        inside = [path.removeprefix(self._path) for path in self._bucket.files if path.startswith(self._path)]
        yield {"".join(path.partition("/")[:2]): "" for path in inside}

    def folder(self, name: str) -> Folder:
        return Folder(self._bucket, self._path + name, is_reliable=self._is_reliable)

    def make(self) -> None:
        self._bucket.check()

    tidy = make

    def create(self, name: str) -> _Upload:
        return _Upload(partial(self._bucket.change, self._path + name))

    def open(self, name: str) -> io.BytesIO:
        path = self._path + name
        if not self._is_reliable:
            self._bucket.check()
            self._bucket.opened.add(path)
        if path not in self._bucket.files:
            raise UnusableError(f"{path} does not exist")
        return io.BytesIO(self._bucket.files[path])

    def delete(self, name: str) -> None:
        self._bucket.change(self._path + name, None)


class _Upload:
    def __init__(self, store: Callable[[bytes], None]) -> None:
        self._store = store
        self._parts: list[bytes] = []

    def write(self, data: bytes) -> None:
        self._parts.append(data)

    def commit(self) -> None:
        self._store(b"".join(self._parts))

    def close(self) -> None:
        self._parts = []


class SimulatedEnvironment(Environment):
    """The backup task's environment for one life of a simulated host."""

    def __init__(self, host: Host, bucket: Bucket) -> None:
        self._host = host
        self._guard = host.guard
        self._bucket = bucket

    def destination(self, url: str) -> Destination:  # noqa: ARG002
        return Folder(self._bucket)

    async def in_thread(self, work: Callable[[], T]) -> T:
        bounds_us = _HANG_US if self._bucket.fault == "hangs" else _CALL_US
        with self._host.process.until_killed():
            await trio.sleep(between(self._host.random, bounds_us) / SECOND_US)
        if self._guard.crashed:
            raise ArchiveError("the process was killed")
        return work()

    def in_background(self, work: Callable[[], None]) -> None:
        work()

    def new_beat(self) -> int:
        return self._host.random.getrandbits(32)

    def new_folder_id(self) -> str:
        return self._host.random.randbytes(4).hex()
