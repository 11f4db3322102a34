"""The ID of a cluster that begins with a copied state.

Raft never compares the states that its members begin with. So the ID depends on the state, and members that were given
different ones refuse each other's links.
Invariants: the digest covers everything that a restore keeps, as plaintext; it does not depend on the old cluster's
membership or log, or on the storage backend. Records are hashed one at a time.
"""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import sha256

from trimaran.hooks.storage import StateStore
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.revision import Revision, revision_key
from trimaran.state import checksum_summary, cluster_version, membership, meta
from trimaran_tools.snapshot_file import Pairs

#: The membership of the snapshot's cluster.
LEFT_BEHIND = frozenset({membership.MEMBERS_BUCKET, membership.REMOVED_BUCKET})
#: Keys in the bucket "meta" that describe the old member's log and cluster.
OWN_META = frozenset(
    {
        membership.CLUSTER_ID_KEY,
        meta.APPLIED_KEY,
        meta.CONF_STATE_KEY,
        meta.INSTALLED_KEY,
        meta.LEADER_SEQUENCE_KEY,
        cluster_version.VERSION_KEY,
        cluster_version.TARGET_KEY,
    }
)


class StateDigest:
    """Begins with the buckets; `add` takes the records in order."""

    def __init__(self, pairs: Pairs) -> None:
        self._hash = sha256()
        for bucket in sorted(pairs.keys() - LEFT_BEHIND - {checksum_summary.BUCKET}):
            for key, value in sorted(pairs[bucket]):
                if bucket != meta.BUCKET or key not in OWN_META:
                    self._add(bucket.encode(), key, value)

    def add(self, record: Revision) -> None:
        self._add(b"", revision_key(record.main, record.sub, record.tombstone), record.wire)

    def _add(self, bucket: bytes, key: bytes, value: bytes) -> None:
        self._hash.update(b"%d %d %d %b%b" % (len(bucket), len(key), len(value), bucket, key))
        self._hash.update(value)

    def cluster_id(self, member_ids: Iterable[int]) -> int:
        """Never 0, which stands for no cluster."""
        founders = membership.cluster_id(member_ids).to_bytes(8)
        return int.from_bytes(sha256(founders + self._hash.digest()).digest()[:8]) or 1


def store_cluster_id(state: StateStore, cluster: int) -> None:
    """Durable on return. Raises StorageError."""
    batch = WriteBatch()
    batch.put(meta.BUCKET, membership.CLUSTER_ID_KEY, cluster.to_bytes(8))
    state.commit(batch)
    state.sync()
