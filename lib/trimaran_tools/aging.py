"""Reads a state as of a later time: TTLs are shorter, and expired keys are deleted.

A lone member does that when it starts, but a cluster does not.
Invariant: the result depends only on the state and the time, so all members restored this way have the same data.
"""

from __future__ import annotations

from collections.abc import Container, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from trimaran.api.wire import encode_tombstone
from trimaran.mvcc.revision import Revision
from trimaran.state import leases
from trimaran_tools.restore import ReadState, StateSource
from trimaran_tools.revision_bump import compacted_at
from trimaran_tools.snapshot_file import Pairs


def aged(source: StateSource, unix_ms: int) -> StateSource:
    @contextmanager
    def opened(scratch: Path) -> Iterator[ReadState]:
        with source.open(scratch) as read:
            yield partial(_read_aged, read, unix_ms)

    return StateSource(source.name, opened, source.check)


def _read_aged(read: ReadState, unix_ms: int) -> tuple[Pairs, Iterator[Revision]]:
    pairs, records = read()
    if leases.BUCKET not in pairs:
        return pairs, records
    kept: list[tuple[bytes, bytes]] = []
    expired: set[int] = set()
    for key, value in pairs[leases.BUCKET]:
        left_s = leases.ttl_left_s(key, value, unix_ms)
        if left_s is None:
            kept.append((key, value))
        elif left_s > 0:
            kept.append((key, leases.checkpointed(value, left_s)))
        else:
            expired.add(leases.stored_id(key))
    return {**pairs, leases.BUCKET: kept}, _with_deletions(records, expired, compacted_at(pairs))


def _with_deletions(records: Iterator[Revision], expired: Container[int], compacted: int) -> Iterator[Revision]:
    """Add a revision that deletes the keys of the expired leases. Dropping their records would revive older values."""
    revision = compacted
    keys: set[bytes] = set()
    for record in records:
        revision = max(revision, record.main)
        if record.lease in expired:
            keys.add(record.key)
        else:
            keys.discard(record.key)
        yield record
    for sub, key in enumerate(sorted(keys)):
        yield Revision(revision + 1, sub, key, 0, 0, 0, True, encode_tombstone(key))
