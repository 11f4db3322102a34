"""MemberMetrics: the counters of one member, increased where events happen, and read on request.

Owns only numbers; public names and meanings are in trimaran_server.metrics. A member keeps one object while it runs, even
if a snapshot replaces its state. These values never affect the state: members may differ in all of them.
"""

from __future__ import annotations

from typing import Final

from trimaran.metrics.histogram import Histogram, exponential

#: etcd's bounds in seconds, for the disk, for round trips between members, for snapshot transfers, and for lease TTLs.
DISK_S: Final = exponential(0.001, 2, 14)
ROUND_TRIP_S: Final = exponential(0.0001, 2, 16)
SNAPSHOT_S: Final = exponential(0.1, 2, 10)
DEFRAGMENT_S: Final = exponential(0.1, 2, 13)
DATABASE_S: Final = exponential(0.01, 2, 17)
TTL_S: Final = exponential(1, 2, 24)
#: trimaran's own bounds: for a turn of the loop or a request, and for batch sizes.
TURN_S: Final = exponential(0.000_1, 2, 16)
BATCH: Final = exponential(1, 2, 16)
#: A batch of entries that took longer than this to apply counts as slow; etcd's --warning-apply-duration for one entry.
SLOW_APPLY_S: Final = 0.1


class MemberMetrics:
    """Counts since the start, unless stated otherwise."""

    __slots__ = (
        "backend_commit_s",
        "backend_snapshot_s",
        "compacted_records",
        "defragment_s",
        "defragmenting",
        "deletes",
        "heartbeat_failures",
        "lateness_max_s",
        "lateness_s",
        "leader_changes",
        "lease_ttls_s",
        "leases_expired",
        "leases_granted",
        "leases_renewed",
        "leases_revoked",
        "log_append_s",
        "log_batch_entries",
        "log_bytes",
        "promotions",
        "promotions_refused",
        "proposals_failed",
        "put_bytes",
        "puts",
        "ranges",
        "read_indexes_failed",
        "read_s",
        "repairs",
        "slow_applies",
        "slow_read_indexes",
        "state_batch_records",
        "turn_s",
        "txns",
        "value_hits",
        "value_misses",
        "watch_streams",
        "write_s",
    )

    def __init__(self) -> None:
        # Operations on keys. Transactions count only with more than one operation, as in etcd.
        self.ranges = 0
        self.puts = 0
        self.put_bytes = 0
        self.deletes = 0
        self.txns = 0
        self.compacted_records = 0
        # Reads of values that were in memory, and of evicted ones.
        self.value_hits = 0
        self.value_misses = 0
        # Durations of unary calls with keys, without and with a proposal.
        self.read_s = Histogram(TURN_S)
        self.write_s = Histogram(TURN_S)
        # Watch streams that are open now.
        self.watch_streams = 0
        self.leases_granted = 0
        self.leases_renewed = 0
        self.leases_revoked = 0
        self.leases_expired = 0
        self.lease_ttls_s = Histogram(TTL_S)
        # Consensus.
        self.leader_changes = 0
        self.proposals_failed = 0
        self.slow_applies = 0
        self.slow_read_indexes = 0
        self.read_indexes_failed = 0
        self.heartbeat_failures = 0
        self.promotions = 0
        #: By reason: the text of the refusal.
        self.promotions_refused: dict[str, int] = {}
        # Disk.
        self.log_append_s = Histogram(DISK_S)
        self.log_batch_entries = Histogram(BATCH)
        self.log_bytes = 0
        self.backend_commit_s = Histogram(DISK_S)
        self.state_batch_records = Histogram(BATCH)
        self.backend_snapshot_s = Histogram(DATABASE_S)
        self.defragment_s = Histogram(DEFRAGMENT_S)
        self.defragmenting = 0
        self.repairs = 0
        # The loop: durations of the member's turns; and how late ticks came, which includes delays by other tasks.
        self.turn_s = Histogram(TURN_S)
        self.lateness_s = Histogram(TURN_S)
        self.lateness_max_s = 0.0
