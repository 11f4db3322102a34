"""Key index: which revisions of a key exist, and which one a read at revision r sees.

Has the current KeyValue of every existing key (as wire bytes, which include the position's main, or as a stub without
the value: see values.py), and the packed positions of older records. Deleted keys that are not compacted yet are stored
separately, so reads of the current revision never pass over tombstones. Knows nothing of storage, transactions, watches
or time. The apply loop is its only writer.

Invariants: positions of one key strictly increase; a live key's current record is newer than its history; the history
of a deleted key ends in a tombstone, and the key is in `ghosts`; `keys` has exactly the live keys. Memory with
1,000,000 keys of 20 bytes and values of 256: 490 bytes per key, of which key and value are 276 (tests/kernel/mvcc/bench.py).
Source: etcd server/storage/mvcc/key_index.go, index.go (behaviour).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final

from sortedcontainers import SortedList

from trimaran.api.wire import mod_revision
from trimaran.mvcc import history
from trimaran.mvcc.key_counts import KeyCounts
from trimaran.mvcc.old_versions import OldVersions
from trimaran.mvcc.revision import Revision
from trimaran.mvcc.sorted_keys import add_all, remove_all, sorted_steps
from trimaran.mvcc.values import UNLIMITED, ValueCache, encode_stub, is_stub, stub_of

Position = tuple[int, int]

#: Above this number of deleted keys, they are moved to `ghosts` together.
_BULK_KEYS: Final = 32
#: New keys that may wait for their place among the sorted keys. Adding them takes a few milliseconds.
_NEW_KEYS: Final = 2_048


class KeyIndex:
    """Live keys, their current records, and the positions of older records."""

    __slots__ = ("_keys", "_new_keys", "ghosts", "key_counts", "live", "old_versions", "older", "subs", "values")

    def __init__(self, value_cache_bytes: int = UNLIMITED) -> None:
        self.live: dict[bytes, bytes] = {}
        self.values = ValueCache(self.live, value_cache_bytes)
        self._keys: SortedList[bytes] = SortedList()
        self._new_keys: list[bytes] = []
        # The sub of current records where it is not 0: a KeyValue contains only the record's main.
        self.subs: dict[bytes, int] = {}
        self.older: dict[bytes, bytearray] = {}
        self.ghosts: SortedList[bytes] = SortedList()
        self.key_counts = KeyCounts()
        self.old_versions = OldVersions()

    @property
    def keys(self) -> SortedList[bytes]:
        """The live keys in order."""
        if self._new_keys:
            self._sort_in()
        return self._keys

    def _sort_in(self) -> None:
        """Insert the waiting keys in ascending order, so that successive searches hit the processor's cache."""
        self._new_keys.sort()
        add = self._keys.add
        for key in self._new_keys:
            add(key)
        self._new_keys.clear()

    # -- writing

    def put(self, key: bytes, wire: bytes, main: int, sub: int, prev_main: int) -> None:
        """Set the key's current record. prev_main is the mod_revision of the one it replaces, 0 for none."""
        if not prev_main:
            self.key_counts.record(main, key, birth=True)
            if key in self.older:
                self.ghosts.remove(key)
            self._new_keys.append(key)
            if len(self._new_keys) >= _NEW_KEYS:
                self._sort_in()
        else:
            self._retire(key, prev_main)
        self.values.replaced(key, self.live[key] if prev_main else None, wire)
        self.live[key] = wire
        if sub:
            self.subs[key] = sub

    def _retire(self, key: bytes, main: int) -> bytearray:
        """Move a key's current record to its history."""
        past = self.older.get(key)
        if past is None:
            past = self.older[key] = bytearray()
        history.append(past, main, self.subs.pop(key, 0), False)
        return past

    def delete(self, keys: list[bytes], main: int, first_sub: int) -> None:
        """Add a tombstone to each of these live keys, in ascending order, with subs from first_sub on."""
        sub = first_sub
        for key in keys:
            prev = self.live.pop(key)
            self.values.replaced(key, prev, None)
            positions = history.deletion(mod_revision(prev), self.subs.pop(key, 0), main, sub)
            past = self.older.get(key)
            if past is None:
                self.older[key] = bytearray(positions)
            else:
                past += positions
            sub += 1
        self.key_counts.record_deletions(main, keys)
        if len(keys) <= _BULK_KEYS:
            for key in keys:
                self.keys.remove(key)
                self.ghosts.add(key)
        else:
            remove_all(self.keys, keys)
            add_all(self.ghosts, keys)

    def undo(self, record: Revision, prev: bytes | None) -> None:
        """Undo the newest change of a key; `prev` is the KeyValue it had before."""
        key = record.key
        self.values.replaced(key, self.live.get(key), prev)
        if record.tombstone:
            history.pop(self.older[key])
            self.ghosts.remove(key)
            self.keys.add(key)
        else:
            self.subs.pop(key, None)
            if prev is None:
                del self.live[key]
                self.keys.remove(key)
                if key in self.older:
                    self.ghosts.add(key)
        self.key_counts.undo(record.main)
        if prev is not None:
            self._revive(key, prev)

    def _revive(self, key: bytes, wire: bytes) -> None:
        past = self.older[key]
        _, sub, _ = history.pop(past)
        if not past:
            del self.older[key]
        self.live[key] = wire
        if sub:
            self.subs[key] = sub

    # -- reading

    def bounds(self, key: bytes, end: bytes | None) -> tuple[int, int]:
        """The half-open range of positions in `keys` for the live keys in [key, end)."""
        first = self.keys.bisect_left(key)
        if end is None:
            return first, len(self.keys)
        return first, max(first, self.keys.bisect_left(end))

    def current(self, first: int, last: int) -> list[bytes]:
        """Wire KeyValues of the live keys at positions [first, last)."""
        live = self.live
        keys: list[bytes] = self.keys[first:last]
        return [live[key] for key in keys]

    def at(self, key: bytes, revision: int) -> bytes | Position | None:
        """What a read at `revision` sees: the current KeyValue, the position of an older record, or None."""
        wire = self.live.get(key)
        if wire is not None and mod_revision(wire) <= revision:
            return wire
        past = self.older.get(key)
        if past is None:
            return None
        n = history.count_until(past, revision)
        if n == 0:
            return None
        main, sub, tombstone = history.position(past, n - 1)
        return None if tombstone else (main, sub)

    def newest(self, key: bytes, revision: int) -> tuple[int, int, bool] | None:
        """Position of the key's newest record with main <= revision, and whether it is a tombstone."""
        wire = self.live.get(key)
        if wire is not None:
            main = mod_revision(wire)
            if main <= revision:
                return main, self.subs.get(key, 0), False
        past = self.older.get(key)
        if past is None:
            return None
        n = history.count_until(past, revision)
        return history.position(past, n - 1) if n else None

    def known_count(self, key: bytes, end: bytes | None) -> int:
        """How many keys in [key, end) have any record, live or deleted. O(log n)."""
        first, last = self.bounds(key, end)
        ghosts = self.ghosts
        dead: int = (len(ghosts) if end is None else ghosts.bisect_left(end)) - ghosts.bisect_left(key)
        return last - first + max(dead, 0)

    def known(self, key: bytes, end: bytes | None, limit: int) -> list[bytes]:
        """The first `limit` keys in [key, end) that have any record, live or deleted, ascending.

        Fewer means the end.
        """
        live = list(islice(self.keys.irange(key, end, inclusive=(True, False)), limit))
        dead = list(islice(self.ghosts.irange(key, end, inclusive=(True, False)), limit))
        return sorted(live + dead)[:limit] if dead else live

    # -- compaction

    def oldest_main(self, key: bytes) -> int:
        """The main of the oldest record in the key's history; 0 if it has none."""
        past = self.older.get(key)
        return 0 if past is None else history.main_at(past, 0)

    def drop(self, key: bytes, revision: int, before: int, limit: int, dropped: list[Position]) -> int:
        """Move up to `limit` of the key's oldest positions below `before` to `dropped`, if a compaction at `revision` makes
        them unreachable. Returns the main of the next unreachable one; 0 for none.

        It keeps every record at the revision itself (a watch may start there), and the newest record below it unless
        that is a tombstone. Between calls, reads of the key at the revision and above do not change.
        """
        past = self.older.get(key)
        if past is None:
            return 0
        droppable = self._droppable(key, past, revision)
        count = min(droppable, limit)
        if count > 0 and history.main_at(past, count - 1) >= before:
            count = history.count_until(past, before - 1)
        history.move_first(past, count, dropped)
        if count < droppable:
            return history.main_at(past, 0)
        if not past:
            del self.older[key]
            if key not in self.live:
                self.ghosts.remove(key)
        return 0

    def _droppable(self, key: bytes, past: bytearray, revision: int) -> int:
        below = len(past) // history.POSITION_BYTES
        if history.main_at(past, below - 1) >= revision:
            below = history.count_until(past, revision - 1)
            if below == 0 or history.main_at(past, below) == revision:
                return below
        wire = self.live.get(key)
        if wire is not None and mod_revision(wire) <= revision:
            return below
        tombstone = history.position(past, below - 1)[2]
        return below if tombstone else below - 1

    # -- saving and loading

    def stubs(self) -> list[bytes]:
        """Those of all live keys."""
        return [wire if is_stub(wire) else stub_of(wire) for wire in self.live.values()]

    def load(self, records: Iterable[Revision]) -> None:
        """Add stored records, in ascending order. Then run `load_sorted` to its end before any other use.

        A record without `wire` becomes a stub.
        """
        live, older, subs, values = self.live, self.older, self.subs, self.values
        for record in records:
            key, sub = record.key, record.sub
            if record.tombstone:
                prev = live.pop(key, None)
                if prev is not None:
                    self._retire(key, mod_revision(prev))
                    self.old_versions.add(record, prev)
                    values.replaced(key, prev, None)
                past = older.get(key)
                if past is None:
                    past = older[key] = bytearray()
                history.append(past, record.main, sub, True)
                continue
            wire = record.wire or encode_stub(key, record.create_revision, record.main, record.version, record.lease)
            prev = live.setdefault(key, wire)  # nearly every key is new, so this saves a second lookup in a large dict
            if prev is not wire:
                self._retire(key, mod_revision(prev))
                self.old_versions.add(record, prev)
                live[key] = wire
            values.replaced(key, None if prev is wire else prev, wire)
            if sub:
                subs[key] = sub
        values.trim()

    def load_sorted(self, revision: int, *, in_steps: bool = True) -> Iterator[None]:
        """Build the sorted keys of the loaded records up to `revision`.

        Steps take at most 0.1 s for a million keys, but several times as long in all as a single sort.
        """
        self.key_counts = KeyCounts(revision)
        keys = list(self.live)
        if in_steps:
            keys = yield from sorted_steps(keys)
        self._keys = SortedList(keys)
        yield
        self.ghosts = SortedList((yield from sorted_steps([key for key in self.older if key not in self.live])))
