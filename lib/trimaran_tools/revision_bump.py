"""Reads a snapshot with a higher revision, as if everything up to it were compacted.

For clients that have seen newer revisions than the snapshot's: otherwise the same revisions would be used again for
other changes. An older watch gets a compaction error, and its client reads the state again.
Invariants: the newest record of each existing key is unchanged; the result depends only on the snapshot and the number,
so all members restored this way have the same data.
Source: etcd etcdutl/snapshot/v3_snapshot.go of 3.6 (behaviour; etcd defers the compaction to the next start).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from trimaran.mvcc.revision import Revision, revision_key
from trimaran.mvcc.store import FINISHED_COMPACT_KEY, META_BUCKET, SCHEDULED_COMPACT_KEY
from trimaran_tools.snapshot_file import Pairs, RestoreError

#: Half of the largest revision in etcd's clients, which leaves room for later writes.
REVISION_MAX = 1 << 62
_COMPACTIONS = (SCHEDULED_COMPACT_KEY, FINISHED_COMPACT_KEY)


def read_bumped(read: Callable[[], tuple[Pairs, Iterator[Revision]]], bump: int) -> tuple[Pairs, Iterator[Revision]]:
    """The modified result of `read`, which is called twice.

    Memory: a small tuple per existing key. Raises RestoreError, and the errors of `read`.
    """
    pairs, records = read()
    last, live = 1, dict[bytes, tuple[int, int]]()
    for record in records:
        last = record.main
        if record.tombstone:
            live.pop(record.key, None)
        else:
            live[record.key] = record.position
    revision = max(last, compacted_at(pairs)) + bump
    if revision > REVISION_MAX:
        raise RestoreError(f"cannot bump revision {revision - bump} by {bump}: the maximum is {REVISION_MAX}")
    pairs, records = read()
    kept = [(key, value) for key, value in pairs.get(META_BUCKET, []) if key not in _COMPACTIONS]
    pairs[META_BUCKET] = kept + [(key, revision_key(revision, 0, False)) for key in _COMPACTIONS]
    return pairs, (record for record in records if live.get(record.key) == record.position)


def compacted_at(pairs: Pairs) -> int:
    """The revision of the last compaction, a lower bound for the store's revision; 0 without one."""
    held = [value for key, value in pairs.get(META_BUCKET, ()) if key in _COMPACTIONS]
    return max((int.from_bytes(value[:8], "big") for value in held), default=0)
