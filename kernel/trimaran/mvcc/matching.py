"""Finds the watchers of a key.

Watchers of the same key or range form a group, so their events are found and encoded once. Groups are found by key (a
dict), by start (ranges with an open end match if they start at or before the key) and by interval. Knows nothing of the
delivery of events.
"""

from __future__ import annotations

from enum import Enum
from typing import Protocol

from sortedcontainers import SortedDict

from trimaran.mvcc.intervals import IntervalMap


class State(Enum):
    SYNCED = 1
    """Has all events, and gets new ones immediately."""
    UNSYNCED = 2
    """Lags behind, and is catching up."""
    HELD = 3
    """Its sink accepts no more events; it waits for `release`."""
    CLOSED = 4


class WatchSink(Protocol):
    """The receiver of a watcher's events. It may add, remove, hold and release watchers from within these calls."""

    def deliver(self, watcher: Watcher, fields: bytes, count: int, revision: int) -> None:
        """Receive `count` events: encoded `events` fields of a WatchResponse, joined (see wire.split_fields).

        All events of a revision come together, and none at or below `revision` will follow.
        """
        ...

    def compacted(self, watcher: Watcher, compact_revision: int) -> None:
        """The next events for the watcher were compacted. It has been removed."""
        ...

    def caught_up(self) -> None:
        """One or more watchers of this sink have become synced by `catch_up`."""
        ...


class Watcher:
    """Made by WatchHub.add. `next_revision` is the first revision not yet delivered (or passed over).

    `serial`, `events` and `sent_bytes` are for its sink.
    """

    __slots__ = (
        "events",
        "group",
        "id",
        "key",
        "next_revision",
        "no_delete",
        "no_put",
        "range_end",
        "sent_bytes",
        "serial",
        "sink",
        "start_revision",
        "state",
        "want_prev_kv",
    )

    def __init__(
        self,
        id: int,
        key: bytes,
        range_end: bytes,
        start_revision: int,
        *,
        want_prev_kv: bool,
        no_put: bool,
        no_delete: bool,
        sink: WatchSink,
    ) -> None:
        self.id = id
        self.key = key
        self.range_end = range_end
        self.start_revision = start_revision
        self.want_prev_kv = want_prev_kv
        self.no_put = no_put
        self.no_delete = no_delete
        self.sink = sink
        self.next_revision = start_revision
        self.state = State.UNSYNCED
        self.group: Group | None = None
        self.serial = self.events = self.sent_bytes = 0


class Group:
    """The watchers of one key or range. In dicts, because the order of sets differs between runs."""

    __slots__ = ("bounds", "others", "synced")

    def __init__(self, bounds: tuple[bytes, bytes]) -> None:
        self.bounds = bounds
        self.synced: dict[Watcher, None] = {}
        self.others: dict[Watcher, None] = {}


class WatcherIndex:
    """Groups by key or range. An empty range matches nothing."""

    def __init__(self) -> None:
        self._groups: dict[tuple[bytes, bytes], Group] = {}
        self._keys: dict[bytes, Group] = {}
        self._open: SortedDict[bytes, Group] = SortedDict()
        self._ranges: IntervalMap[Group] = IntervalMap()

    def __len__(self) -> int:
        return len(self._groups)

    def join(self, watcher: Watcher) -> None:
        """Add a watcher to its group, as not synced."""
        bounds = (watcher.key, watcher.range_end)
        group = self._groups.get(bounds)
        if group is None:
            group = self._groups[bounds] = Group(bounds)
            self._insert(group)
        group.others[watcher] = None
        watcher.group = group

    def _insert(self, group: Group) -> None:
        key, end = group.bounds
        if not end:
            self._keys[key] = group
        elif end == b"\0":
            self._open[key] = group
        else:
            self._ranges.add(key, end, group)

    def leave(self, watcher: Watcher) -> None:
        group = watcher.group
        assert group is not None
        watcher.group = None
        group.synced.pop(watcher, None)
        group.others.pop(watcher, None)
        if not group.synced and not group.others:
            self._discard(group)

    def _discard(self, group: Group) -> None:
        key, end = group.bounds
        del self._groups[group.bounds]
        if not end:
            del self._keys[key]
        elif end == b"\0":
            del self._open[key]
        else:
            self._ranges.remove(key, end)

    def groups(self) -> list[Group]:
        return list(self._groups.values())

    def match(self, key: bytes) -> list[Group]:
        found = self._ranges.stab(key)
        group = self._keys.get(key)
        if group is not None:
            found.append(group)
        if self._open:
            found += [self._open[start] for start in self._open.irange(None, key)]
        return found
