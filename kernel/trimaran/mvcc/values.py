"""The value cache: which current KeyValues the index holds with their values.

The others are stubs. A stub is the KeyValue without its value and with another first byte, so `lineage`, `mod_revision` and
`lease_of` read it, and `decode_kv` refuses it. The store reads its value from the view.

The least recently used value is evicted first. Until the limit is first reached, use is not tracked, and costs nothing.
Invariants: `size_bytes` is the cost of all current KeyValues that are not stubs; no result depends on what is cached.
"""

from __future__ import annotations

from typing import Final

from trimaran.api.wire import read_varint, varint

#: A limit that is never reached.
UNLIMITED: Final = 1 << 60
#: The memory of a cached value besides its KeyValue: its place in the order of use.
ENTRY_BYTES: Final = 64
#: One call of `trim` passes over at most this many keys that it need not evict.
_SKIPPED_MAX: Final = 4096
_WHOLE: Final = 0x0A
_STUB_TAG: Final = b"\x3a"
_VALUE_TAG: Final = 0x2A


def is_stub(wire: bytes) -> bool:
    return wire[0] != _WHOLE


def encode_stub(key: bytes, create_revision: int, mod_revision: int, version: int, lease: int) -> bytes:
    created = varint(create_revision)
    modified = created if mod_revision == create_revision else varint(mod_revision)
    stub = b"".join([_STUB_TAG, varint(len(key)), key, b"\x10", created, b"\x18", modified, b"\x20", varint(version)])
    return stub + b"\x30" + varint(lease) if lease else stub


def numbers_end(wire: bytes) -> int:
    """Where value and lease begin. Before them are the key and three numbers, which are always set."""
    size, at = read_varint(wire, 1)
    at += size
    for _ in range(3):
        at += 1
        while wire[at] > 0x7F:
            at += 1
        at += 1
    return at


def stub_of(wire: bytes) -> bytes:
    at = end = numbers_end(wire)
    if at < len(wire) and wire[at] == _VALUE_TAG:
        size, end = read_varint(wire, at + 1)
        end += size
    return b"".join([_STUB_TAG, wire[1:at], wire[end:]])


def without_value(wire: bytes) -> bytes:
    """A KeyValue with all other fields of this KeyValue or stub."""
    return b"\x0a" + (wire if is_stub(wire) else stub_of(wire))[1:]


def key_of(wire: bytes) -> bytes:
    size, at = read_varint(wire, 1)
    return wire[at : at + size]


class ValueRead:
    """The values of stubs, or old versions, which a reader is about to need. The caller may set `wires` first, without blocking.

    The store itself reads any that is None, and sets `size_bytes`.
    """

    def __init__(self, stubs: list[bytes], positions: list[tuple[int, int]]) -> None:
        self.stubs = stubs
        self.positions = positions
        self.wires: list[bytes | None] = [None] * len(positions)
        self.size_bytes = 0


class ValueCache:
    """Shares `live` with the index. `has_stubs`: there may be some, and use is tracked."""

    def __init__(self, live: dict[bytes, bytes], limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self.size_bytes = 0
        self.has_stubs = False
        self._live = live
        # The order of use, in two parts, because taking the first key of a dict again and again takes quadratic time.
        # `_older` has its oldest key last, and an entry in it is outdated if the key is in `_recent`.
        self._older: list[bytes] = []
        self._recent: dict[bytes, None] = {}

    def replaced(self, key: bytes, old: bytes | None, new: bytes | None) -> None:
        """The key's current KeyValue changes; None stands for none."""
        if old is not None and not is_stub(old):
            self.size_bytes -= len(old) + ENTRY_BYTES
            if self.has_stubs:
                self._recent.pop(key, None)
        if new is None:
            return
        if not is_stub(new):
            self.size_bytes += len(new) + ENTRY_BYTES
            if self.has_stubs:
                self._recent[key] = None
        elif not self.has_stubs:
            self._begin_tracking()

    def used(self, key: bytes) -> None:
        """A cached value was read."""
        if self.has_stubs:
            self._recent.pop(key, None)
            self._recent[key] = None

    def offer(self, stub: bytes, wire: bytes, *, may_evict: bool) -> None:
        """Cache a value that was read from the view, if the stub is still current. `trim` makes the space for it.

        Without `may_evict`, it must fit, and is the first to be evicted unless it is used again.
        """
        if may_evict or self.size_bytes + len(wire) + ENTRY_BYTES <= self.limit_bytes:
            key = key_of(stub)
            if self._live.get(key) is stub:
                self._live[key] = wire
                self.size_bytes += len(wire) + ENTRY_BYTES
                if may_evict:
                    self._recent[key] = None
                else:
                    self._older.append(key)

    def trim(self) -> None:
        """Evict values down to the limit. Their records must be pending or in the view, so no transaction may be open."""
        live, skipped = self._live, 0
        while self.size_bytes > self.limit_bytes and skipped < _SKIPPED_MAX:
            if not self.has_stubs:
                self._begin_tracking()
            elif not self._older:
                self._older, self._recent = list(self._recent), {}
                self._older.reverse()
            key = self._older.pop()
            wire = live.get(key)
            if wire is None or is_stub(wire) or key in self._recent:
                skipped += 1
            else:
                live[key] = stub_of(wire)
                self.size_bytes -= len(wire) + ENTRY_BYTES

    def _begin_tracking(self) -> None:
        self.has_stubs = True
        self._older = list(self._live)
        self._older.reverse()
