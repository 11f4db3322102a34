"""A Range that is read in slices, all at one revision. Writes may happen between them.

The result is that of `kv.range_body`. Reading, counting, filtering and sorting are all done in slices, and the response
is not joined.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from heapq import merge
from itertools import islice
from operator import itemgetter
from typing import Any, Final, TypeAlias

from trimaran.api.errors import Compacted, FutureRev, StatusCode, StatusError
from trimaran.api.long_message import LongMessage
from trimaran.api.range import RangeFields, has_revision_filters, wants_last_keys
from trimaran.mvcc.errors import CompactedRevision, FutureRevision
from trimaran.mvcc.pace import Pace as Pace
from trimaran.mvcc.pending import SLICE_BYTES
from trimaran.mvcc.store import SLICE_KEYS, Store
from trimaran.mvcc.values import ValueRead
from trimaran.state import kv
from trimaran.state.kv import Header

#: After this many restarts because of compactions, the Range is read in one step, unless it `needs_slices`.
RESTARTS_MAX: Final = 3

_first: Final = itemgetter(0)
#: What a read yields between its slices.
Pause: TypeAlias = "ValueRead | None"


def range_message(
    store: Store, request: RangeFields, header: Header, pace: Pace
) -> Generator[Pause, None, LongMessage]:
    """Yields between slices, and returns the RangeResponse. Raises Compacted, FutureRev.

    If a compaction removes the revision during a read of the newest state, the read restarts at a newer one: a client
    that named no revision must not get an error about a compacted one.
    """
    for _ in range(RESTARTS_MAX):
        message = LongMessage(header(store.revision))
        try:
            yield from _read(store, request, message, pace)
        except FutureRevision:
            raise FutureRev from None
        except CompactedRevision:
            if request.revision > 0:
                raise Compacted from None
        else:
            store.metrics.ranges += 1
            return message
    if needs_slices(store, request):
        raise overtaken()
    return LongMessage(header(store.revision) + kv.range_body(store, request))


def needs_slices(store: Store, request: RangeFields) -> bool:
    """Whether reading it in one step could take many values from the disk."""
    is_limited = 0 < kv.read_limit(request) <= SLICE_KEYS and not kv.sorts_by_value(request)
    return store.values.has_stubs and not is_limited and exceeds_slice(store, request)


def exceeds_slice(store: Store, request: RangeFields) -> bool:
    """Whether it asks for the keys of a range that has more than one slice of them, ignoring its limit. O(log n)."""
    if not request.range_end or request.count_only:
        return False
    return store.index.known_count(request.key, None if request.range_end == b"\0" else request.range_end) > SLICE_KEYS


def overtaken() -> StatusError:
    return StatusError(
        StatusCode.UNAVAILABLE, "trimaran: compactions keep overtaking this read; read the keys in pages"
    )


def count_keys(store: Store, request: RangeFields, revision: int) -> Generator[None, None, int]:
    """The number of keys in the request's range. Raises CompactedRevision, FutureRevision."""
    count = 0
    for part, more in store.count_slices(request.key, request.range_end, revision):
        count += part
        if more:
            yield
    return count


def _read(store: Store, request: RangeFields, message: LongMessage, pace: Pace) -> Generator[Pause, None, None]:
    revision = request.revision if request.revision > 0 else store.revision
    read_limit = kv.read_limit(request)
    start = request.key
    if wants_last_keys(request):  # one more than the limit shows whether there are more
        start = store.start_of_last(request.key, request.range_end, revision, request.limit + 1)
    is_partial = read_limit > 0 or start != request.key
    count = 0
    if is_partial or request.count_only:  # otherwise every key is read, and counted then
        count = yield from count_keys(store, request, revision)
    if request.count_only:
        message.add(kv.last_fields(False, count))
        return
    page = _Page(request)
    runs: list[list[tuple[Any, bytes]]] = []
    sorts = kv.needs_sorting(request)
    keeps_values = not (request.keys_only or has_revision_filters(request))
    reads_ahead = keeps_values and request.revision > 0  # the newest state has too few old versions to gain
    for part in store.costed_slices(start, request.range_end, revision, read_limit, reads_ahead=reads_ahead):
        if part.read is not None:
            yield part.read
            continue
        count += 0 if is_partial else len(part.kvs)
        wires = kv.filtered(request, part.kvs)
        if sorts:
            if kv.sorts_by_value(request):
                wires = yield from _with_values(store, wires, revision)
            runs.append((yield from _sorted_run(request, wires)))
        else:
            yield from _add(store, request, message, page.take(wires), revision)
        if pace.ends_slice(part.cost):
            yield None
    if sorts:
        merged: Iterator[tuple[Any, bytes]] = merge(*runs, key=_first, reverse=kv.is_descending(request))
        while not page.more and (wires := [wire for _, wire in islice(merged, page.wanted())]):
            yield from _add(store, request, message, page.take(wires), revision)
            if pace.ends_slice(len(wires)):
                yield None
        while runs:  # freeing them all at once would take too long as well
            if pace.ends_slice(len(runs.pop()) // 8):
                yield None
    message.add(kv.last_fields(page.more, count))


def _add(
    store: Store, request: RangeFields, message: LongMessage, wires: list[bytes], revision: int
) -> Generator[Pause, None, None]:
    if request.keys_only:
        message.add_kvs(kv.projected(request, wires))
        return
    for part in store.with_values(wires, revision, may_evict=not request.range_end):
        if isinstance(part, list):
            message.add_kvs(part)
        else:
            yield part


def _with_values(store: Store, wires: list[bytes], revision: int) -> Generator[Pause, None, list[bytes]]:
    found: list[bytes] = []
    for part in store.with_values(wires, revision, may_evict=False):
        if isinstance(part, list):
            found += part
        else:
            yield part
    return found


def _sorted_run(request: RangeFields, wires: list[bytes]) -> Generator[None, None, list[tuple[Any, bytes]]]:
    """The KeyValues with their sort keys, in order. Getting a key may copy the value, so large ones take several slices."""
    sort_key = kv.sort_key(request)
    run: list[tuple[Any, bytes]] = []
    size = 0
    for wire in wires:
        if size >= SLICE_BYTES:
            size = 0
            yield
        size += len(wire)
        run.append((sort_key(wire), wire))
    run.sort(key=_first, reverse=kv.is_descending(request))
    return run


class _Page:
    """Takes KeyValues until it has the request's limit. `more`: some were left out."""

    __slots__ = ("_left", "more")

    def __init__(self, request: RangeFields) -> None:
        self._left = request.limit if request.limit > 0 else -1
        self.more = False

    def wanted(self) -> int:
        """How many KeyValues to offer next: one above the limit shows that there are more."""
        return SLICE_KEYS if self._left < 0 else min(SLICE_KEYS, self._left + 1)

    def take(self, wires: list[bytes]) -> list[bytes]:
        if self._left >= 0:
            if len(wires) > self._left:
                wires, self.more = wires[: self._left], True
            self._left -= len(wires)
        return wires
