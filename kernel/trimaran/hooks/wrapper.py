"""The wrapper plugin interface: code between the kernel and any log store, state store or shared log.

A wrapper subclasses the forwarding classes here and overrides what it needs. The result must meet the contract of the
interface that it wraps, including its rules for threads, durability and errors (storage.py, order.py).
Source: docs/plugins/wrappers.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, BinaryIO, Protocol, runtime_checkable

from trimaran.hooks.log import Logger
from trimaran.hooks.order import AskableLog, PendingCall, Position, SharedLog, View
from trimaran.hooks.storage import (
    LogContents,
    LogStore,
    StateSnapshot,
    StateStore,
    StoreSize,
    index_records,
    install_bytes,
    read_revisions,
    reclaim,
)
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.revision import Revision
from trimaran.order import Entry, HardState

#: Version of this interface. A plugin declares the version it was written for; any other is refused when it is loaded.
WRAPPER_API_VERSION = 1


class Wrapper:
    """One node's instance of a wrapper plugin. By default it wraps nothing.

    If a method raises, the kernel closes what it has passed in. The state store is wrapped before the log.
    """

    def wrap_log(self, log: LogStore) -> LogStore:
        return log

    def wrap_state(self, state: StateStore) -> StateStore:
        return state

    def wrap_shared_log(self, log: SharedLog) -> SharedLog:
        return log

    def wrap_temporary_file(self, file: BinaryIO) -> BinaryIO:
        """Wrap a new, unnamed file that will hold a snapshot. The result must support read, write, seek and close."""
        return file


@runtime_checkable
class SealingWrapper(Protocol):
    """An optional part of a Wrapper that changes the format or encrypts. Without it, a member saves no index at a stop.

    The index has keys, but no values. A start that uses it does not read the old records.
    """

    def seal_index(self, data: bytes) -> bytes: ...

    def unseal_index(self, sealed: bytes) -> bytes:
        """Called after `wrap_state`. If it raises StorageError, the start reads all records instead."""
        ...


@dataclass(frozen=True, slots=True)
class WrapperOptions:
    """The kernel's settings for a wrapper. `options` is the plugin's own table, as an `options_type` object.

    `state_cache_dir` is where a wrapper of a shared log may keep unnamed temporary files, if the member has one.
    """

    log: Logger
    options: Any = None
    state_cache_dir: Path | None = None


@dataclass(frozen=True, slots=True)
class WrapperPlugin:
    """The declaration of a wrapper. `open` runs before any store is opened, and may raise StorageError.

    `changes_format`: what it stores cannot be read without it. The data directory then records its name, and is refused
    with any other list of such wrappers. It is not applied to stores that keep nothing on disk.
    `encrypts`: wrappers do not apply to the continuous backup. So if this is True, a backup without a key is refused. The
    same applies if it is None and the wrapper changes the format.
    """

    name: str
    summary: str
    open: Callable[[WrapperOptions], Wrapper]
    changes_format: bool = False
    options_type: type | None = None
    api_version: int = WRAPPER_API_VERSION
    encrypts: bool | None = None

    @property
    def may_encrypt(self) -> bool:
        """Whether it encrypts, or changes the format and does not say."""
        return self.changes_format if self.encrypts is None else self.encrypts


class ForwardingLog:
    """A LogStore that forwards every call to `inner`."""

    def __init__(self, inner: LogStore) -> None:
        self.inner = inner

    def load(self) -> LogContents:
        return self.inner.load()

    def append(self, entries: Sequence[Entry], hard_state: HardState | None) -> None:
        self.inner.append(entries, hard_state)

    def compact(self, index: int, term: int) -> None:
        self.inner.compact(index, term)

    def reset(self, index: int, term: int, hard_state: HardState) -> None:
        self.inner.reset(index, term, hard_state)

    def close(self) -> None:
        self.inner.close()


class ForwardingState:
    """A StateStore that forwards every call to `inner`."""

    def __init__(self, inner: StateStore) -> None:
        self.inner = inner

    def commit(self, batch: WriteBatch) -> None:
        self.inner.commit(batch)

    def sync(self) -> None:
        self.inner.sync()

    def get(self, bucket: str, key: bytes) -> bytes | None:
        return self.inner.get(bucket, key)

    def scan(self, bucket: str) -> Iterable[tuple[bytes, bytes]]:
        return self.inner.scan(bucket)

    def revision(self, main: int, sub: int) -> bytes | None:
        return self.inner.revision(main, sub)

    def revisions(self, start: tuple[int, int], limit: int) -> list[Revision]:
        return self.inner.revisions(start, limit)

    def read_revisions(self, positions: Sequence[tuple[int, int]]) -> Sequence[bytes | None]:
        """Declines if `revision` is overridden, which this would bypass. Override both to read from a thread."""
        if getattr(self.revision, "__func__", None) is not ForwardingState.revision:
            return [None] * len(positions)
        return read_revisions(self.inner, positions)

    def index_records(self, start: tuple[int, int], limit: int) -> list[Revision]:
        """Uses `revisions` if that is overridden. Override both to start without reading the values."""
        if getattr(self.revisions, "__func__", None) is not ForwardingState.revisions:
            return self.revisions(start, limit)
        return index_records(self.inner, start, limit)

    def size(self) -> StoreSize:
        return self.inner.size()

    def snapshot(self) -> StateSnapshot:
        return self.inner.snapshot()

    def install(self, buckets: Mapping[str, Iterable[tuple[bytes, bytes]]], revisions: Iterable[Revision]) -> None:
        self.inner.install(buckets, revisions)

    def defragment(self) -> None:
        self.inner.defragment()

    def install_bytes(
        self, buckets: Mapping[str, Iterable[tuple[bytes, bytes]]], revisions: Iterable[Revision]
    ) -> int | None:
        return install_bytes(self.inner, buckets, revisions)

    def reclaim(self) -> bool:
        return reclaim(self.inner)

    def close(self) -> None:
        self.inner.close()


class ForwardingSnapshot:
    """A StateSnapshot that forwards every call to `inner`."""

    def __init__(self, inner: StateSnapshot) -> None:
        self.inner = inner

    def buckets(self) -> Sequence[str]:
        return self.inner.buckets()

    def scan(self, bucket: str) -> Iterator[tuple[bytes, bytes]]:
        return self.inner.scan(bucket)

    def revisions(self) -> Iterator[Revision]:
        return self.inner.revisions()

    def close(self) -> None:
        self.inner.close()


class ForwardingSharedLog:
    """An AskableLog that forwards every call to `inner`.

    `ask_append` and `ask_read` would bypass an overridden `append` or `read`. So if a subclass overrides either of those,
    both decline until it overrides them too, and the kernel uses the blocking calls.
    """

    def __init__(self, inner: SharedLog) -> None:
        self.inner = inner
        self.cluster_id = inner.cluster_id
        unchanged = type(self).append is ForwardingSharedLog.append and type(self).read is ForwardingSharedLog.read
        self._direct = inner if unchanged and isinstance(inner, AskableLog) else None

    def append(self, after: int, mark: int, count: int, data: bytes) -> View:
        return self.inner.append(after, mark, count, data)

    def ask_append(self, after: int, mark: int, count: int, data: bytes) -> PendingCall | None:
        return None if self._direct is None else self._direct.ask_append(after, mark, count, data)

    def read(self, after: int) -> View:
        return self.inner.read(after)

    def ask_read(self, after: int) -> PendingCall | None:
        return None if self._direct is None else self._direct.ask_read(after)

    def attend(self, member: int) -> Sequence[int]:
        return self.inner.attend(member)

    def leave(self, member: int) -> None:
        self.inner.leave(member)

    def post(self, letters: Sequence[tuple[int, bytes]]) -> None:
        self.inner.post(letters)

    def wait(self, member: int, timeout_s: float) -> Sequence[bytes]:
        return self.inner.wait(member, timeout_s)

    def load(self, write: Callable[[bytes], object]) -> Position | None:
        return self.inner.load(write)

    def save(self, position: Position, parts: Iterator[bytes]) -> bool:
        return self.inner.save(position, parts)

    def trim(self, index: int) -> None:
        self.inner.trim(index)

    def close(self) -> None:
        self.inner.close()
