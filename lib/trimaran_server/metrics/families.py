"""A node's metrics: the counters of the node and its member, under their public names.

Owns names and meanings. A metric has etcd's name only if it means exactly the same, so dashboards and alerts made for
etcd work. All others begin with `trimaran_`. docs/reference/compatibility.md lists the metrics of etcd that are
missing, and a test compares that with a real etcd.
Computed on request, on the loop's thread; requests of clients do not pass here.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from operator import attrgetter
from typing import Protocol, runtime_checkable

from trimaran import __version__
from trimaran.api.messages import AlarmType
from trimaran.build import running_build
from trimaran.member.base.condition import Condition, Use
from trimaran.metrics.family import Family, FamilyKind, Sample, counter, gauge, histogram, labelled, named
from trimaran.metrics.peer import PeerMetrics
from trimaran.mvcc.values import UNLIMITED
from trimaran.platforms import resource
from trimaran.runtime.links.peer import QUEUE_MESSAGES_MAX
from trimaran.runtime.replica import Replica
from trimaran_server.upkeep.corruption import CorruptionCheck
from trimaran_server.upkeep.space_usage import droppable_bytes
from trimaran_support.log_output import dropped_lines

_OWN_FILES = "/proc/self/fd"


@runtime_checkable
class _MeasuredEngine(Protocol):
    """A replication engine that has metrics of its own."""

    def metrics(self) -> Iterator[Family]: ...


def node_metrics(replica: Replica, version: Mapping[str, str], corruption: CorruptionCheck) -> list[Family]:
    return [
        *_server(replica, version, corruption),
        *_consensus(replica),
        *_replication(replica),
        *_store(replica),
        *_leases(replica),
        *_disk(replica),
        *_network(replica),
        *_loop(replica),
        *_process(),
    ]


def _server(replica: Replica, version: Mapping[str, str], corruption: CorruptionCheck) -> Iterator[Family]:
    member = replica.member
    id = f"{member.id:x}"
    yield named("etcd_server_id", "ID of this member, in hexadecimal.", "server_id", id)
    yield named(
        "etcd_server_version",
        "Version of the etcd API that this member serves.",
        "server_version",
        version["etcdserver"],
    )
    yield named(
        "etcd_cluster_version",
        "Version of the cluster.",
        "cluster_version",
        version["etcdcluster"].rpartition(".")[0],
    )
    yield Family(
        "trimaran_build_info",
        FamilyKind.GAUGE,
        "1, with the version and the build that runs (compiled or pure Python).",
        ("version", "build"),
        [Sample((__version__, running_build().kind), 1)],
    )
    yield gauge("etcd_server_has_leader", "1 if a leader is known, 0 if not.", member.has_leader)
    yield gauge("etcd_server_is_leader", "1 if this member is the leader.", member.is_leader)
    yield gauge("etcd_server_is_learner", "1 if this member is a learner.", member.is_learner)
    yield Family(
        "etcd_debugging_server_alarms",
        FamilyKind.GAUGE,
        "1 for each active alarm of a member.",
        ("server_id", "alarm_type"),
        [Sample((f"{of:x}", AlarmType.Name(alarm)), 1) for alarm, of in member.machine.alarms.active()],
    )
    yield counter(
        "trimaran_repairs_total", "Number of times this member has replaced its damaged state.", member.metrics.repairs
    )
    yield gauge("trimaran_repairing", "1 while this member repairs its state.", not member.allows(Use.CALL))
    since = corruption.incomplete_since
    yield gauge(
        "trimaran_comparison_incomplete_seconds",
        "How long this member has been unable to confirm that the members have the same data, in seconds.",
        0 if since is None else member.timers.now - since,
    )
    yield gauge("etcd_debugging_auth_revision", "Revision of the users and roles.", member.machine.auth.revision)


def _consensus(replica: Replica) -> Iterator[Family]:
    member, metrics = replica.member, replica.member.metrics
    status, queues = member.order.status(), member.queues()
    yield counter("etcd_server_leader_changes_seen_total", "Number of leader changes.", metrics.leader_changes)
    yield gauge("etcd_server_proposals_committed_total", "Index of the last committed log entry.", status.commit)
    yield gauge(
        "etcd_server_proposals_applied_total", "Index of the last applied log entry.", member.machine.applied_index
    )
    yield gauge("etcd_server_proposals_pending", "Number of pending proposals.", queues["proposals"][0])
    yield counter("etcd_server_proposals_failed_total", "Number of proposals that timed out.", metrics.proposals_failed)
    yield counter(
        "etcd_server_slow_apply_total",
        "Number of batches of entries that took over 100 ms to apply.",
        metrics.slow_applies,
    )
    yield counter(
        "etcd_server_slow_read_indexes_total",
        "Number of read index requests that were sent again or given up.",
        metrics.slow_read_indexes,
    )
    yield counter(
        "etcd_server_read_indexes_failed_total",
        "Number of read index requests that were given up.",
        metrics.read_indexes_failed,
    )
    yield counter(
        "etcd_server_heartbeat_send_failures_total",
        "Number of heartbeats that this member, as the leader, sent more than an interval late.",
        metrics.heartbeat_failures,
    )
    yield counter(
        "etcd_server_learner_promote_successes",
        "Number of learners promoted while this member was the leader.",
        metrics.promotions,
    )
    yield labelled(
        FamilyKind.COUNTER,
        "etcd_server_learner_promote_failures",
        "Number of promotions refused while this member was the leader.",
        "Reason",
        metrics.promotions_refused,
    )
    yield gauge(
        "etcd_server_snapshot_apply_in_progress_total",
        "1 while a snapshot from another member is being installed.",
        replica.installing,
    )
    yield gauge("trimaran_raft_term", "Current Raft term.", status.term)
    yield gauge(
        "trimaran_raft_log_entries", "Number of log entries in memory.", status.last_index - status.first_index + 1
    )
    yield labelled(
        FamilyKind.GAUGE,
        "trimaran_raft_lag_entries",
        "Number of log entries that a member has not written to disk yet, as the leader knows it.",
        "To",
        {f"{each.id:x}": status.last_index - each.match for each in status.progress if each.id != member.id},
    )
    waiting = {name: held for name, (held, _) in queues.items()}
    limits = {name: limit for name, (_, limit) in queues.items()}
    yield labelled(
        FamilyKind.GAUGE,
        "trimaran_queue_length",
        "Length of the queue, including what is being processed.",
        "queue",
        waiting,
    )
    yield labelled(FamilyKind.GAUGE, "trimaran_queue_limit", "Maximum length of the queue.", "queue", limits)


def _replication(replica: Replica) -> Iterator[Family]:
    order = replica.config.order
    name = order if isinstance(order, str) else order.name
    yield named("trimaran_order_info", "1, with the name of the replication backend.", "order", name)
    is_stalled = replica.member.condition in (Condition.BLOCKED, Condition.LAGGING, Condition.STALLED)
    yield gauge("trimaran_writes_stalled", "1 while this member's writes do not commit.", is_stalled)
    if isinstance(replica.engine, _MeasuredEngine):
        yield from replica.engine.metrics()


def _store(replica: Replica) -> Iterator[Family]:
    member, metrics, store = replica.member, replica.member.metrics, replica.member.store
    synced, unsynced, held = member.hub.counts
    quota = member.config.quota_bytes
    yield gauge("etcd_server_quota_backend_bytes", "Maximum size of the state in bytes; 0 for no limit.", max(quota, 0))
    for prefix in ("etcd", "etcd_debugging"):
        yield gauge(f"{prefix}_mvcc_db_total_size_in_bytes", "Size of the state on disk in bytes.", member.stored_bytes)
    yield gauge(
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "Size of the part of the state on disk that is in use, in bytes.",
        member.used_bytes,
    )
    yield gauge(
        "trimaran_droppable_history_bytes",
        "Estimated size of the history that is dropped when a write needs the space, in bytes.",
        droppable_bytes(member),
    )
    for name, what, value in (
        ("range", "Number of Range operations, including those in transactions.", metrics.ranges),
        ("put", "Number of Put operations, including those in transactions.", metrics.puts),
        ("delete", "Number of delete operations.", metrics.deletes),
        ("txn", "Number of transactions with more than one operation.", metrics.txns),
    ):
        yield counter(f"etcd_mvcc_{name}_total", what, value)
        # The name used by dashboards for etcd 3.4.
        yield counter(f"etcd_debugging_mvcc_{name}_total", what, value)
    yield gauge(
        "etcd_debugging_mvcc_total_put_size_in_bytes",
        "Total size of the keys and values put, in bytes.",
        metrics.put_bytes,
    )
    yield gauge("trimaran_value_cache_bytes", "Memory used by cached values.", store.values.size_bytes)
    limit_bytes = float("inf") if store.values.limit_bytes == UNLIMITED else store.values.limit_bytes
    yield gauge("trimaran_value_cache_limit_bytes", "The limit of the value cache.", limit_bytes)
    yield counter("trimaran_value_cache_hits_total", "Values that were read from memory.", store.metrics.value_hits)
    text = "Evicted values that were read from the state store."
    yield counter("trimaran_value_cache_misses_total", text, store.metrics.value_misses)
    yield gauge("etcd_debugging_mvcc_keys_total", "Number of keys.", len(store.index.live))
    yield gauge("etcd_debugging_mvcc_current_revision", "Current revision.", store.revision)
    yield gauge("etcd_debugging_mvcc_compact_revision", "Revision of the last compaction.", store.compact_revision)
    yield counter(
        "etcd_debugging_mvcc_db_compaction_keys_total",
        "Number of records removed by compactions.",
        metrics.compacted_records,
    )
    yield gauge("etcd_debugging_mvcc_watch_stream_total", "Number of open watch streams.", metrics.watch_streams)
    yield gauge("etcd_debugging_mvcc_watcher_total", "Number of watches.", synced + unsynced + held)
    yield gauge("etcd_debugging_mvcc_slow_watcher_total", "Number of watches that are behind.", unsynced + held)
    yield gauge("trimaran_watchers_held", "Number of watches whose client does not read its events.", held)
    yield counter("etcd_debugging_mvcc_events_total", "Number of events sent to watches.", member.hub.events)


def _leases(replica: Replica) -> Iterator[Family]:
    metrics = replica.member.metrics
    yield counter("etcd_debugging_lease_granted_total", "Number of leases granted.", metrics.leases_granted)
    yield counter(
        "etcd_debugging_lease_renewed_total",
        "Number of lease renewals that this member served as the leader.",
        metrics.leases_renewed,
    )
    yield counter(
        "etcd_debugging_lease_revoked_total", "Number of leases that expired or were revoked.", metrics.leases_revoked
    )
    yield counter(
        "etcd_debugging_server_lease_expired_total",
        "Number of leases that this member, as the leader, found expired.",
        metrics.leases_expired,
    )
    yield histogram("etcd_debugging_lease_ttl_total", "TTLs of granted leases in seconds.", metrics.lease_ttls_s)
    yield gauge("trimaran_leases", "Number of leases.", len(replica.member.machine.lessor))


def _disk(replica: Replica) -> Iterator[Family]:
    metrics = replica.member.metrics
    yield histogram(
        "etcd_disk_wal_fsync_duration_seconds",
        "Duration of a write to the log with its sync, in seconds.",
        metrics.log_append_s,
    )
    yield gauge(
        "etcd_disk_wal_write_bytes_total", "Total size of the entries written to the log, in bytes.", metrics.log_bytes
    )
    yield histogram(
        "etcd_disk_backend_commit_duration_seconds",
        "Duration of a commit to the state store, in seconds.",
        metrics.backend_commit_s,
    )
    yield histogram(
        "etcd_disk_backend_snapshot_duration_seconds",
        "Duration of taking and writing a snapshot, in seconds.",
        metrics.backend_snapshot_s,
    )
    yield histogram(
        "etcd_disk_backend_defrag_duration_seconds", "Duration of a defragmentation, in seconds.", metrics.defragment_s
    )
    yield gauge("etcd_disk_defrag_inflight", "1 while the state is being defragmented.", min(metrics.defragmenting, 1))
    yield histogram("trimaran_log_batch_entries", "Number of entries in a write to the log.", metrics.log_batch_entries)
    yield histogram(
        "trimaran_state_batch_records", "Number of records in a commit to the state store.", metrics.state_batch_records
    )
    yield gauge(
        "trimaran_state_unsaved_changes",
        "Number of changes that are not in the state store yet.",
        replica.member.unsaved,
    )


def _network(replica: Replica) -> Iterator[Family]:
    own, peers, links = f"{replica.member.id:x}", replica.peers.metrics, replica.peers.links
    pairs = {(own, f"{id:x}"): up for id, (up, _) in links.items()}
    both = ("Local", "Remote")
    yield Family(
        "etcd_network_known_peers",
        FamilyKind.GAUGE,
        "Number of other members.",
        both,
        [Sample(pair, 1) for pair in pairs],
    )
    yield Family(
        "etcd_network_active_peers",
        FamilyKind.GAUGE,
        "1 if this member is connected to the other one.",
        both,
        [Sample(pair, up) for pair, up in pairs.items()],
    )
    yield Family(
        "etcd_network_disconnected_peers_total",
        FamilyKind.COUNTER,
        "Number of connections to a member that broke.",
        both,
        [Sample((own, f"{id:x}"), each.disconnects) for id, each in peers.items()],
    )
    for name, help, label, attribute in (
        ("peer_sent_bytes_total", "Bytes sent to a member.", "To", "sent_bytes"),
        ("peer_received_bytes_total", "Bytes received from a member.", "From", "received_bytes"),
        ("peer_sent_failures_total", "Number of messages to a member that were dropped.", "To", "send_failures"),
        (
            "peer_received_failures_total",
            "Number of connections that were closed because of an invalid message.",
            "From",
            "receive_failures",
        ),
    ):
        yield _of_peers(FamilyKind.COUNTER, f"etcd_network_{name}", help, label, peers, attribute)
    yield _of_peers(
        FamilyKind.HISTOGRAM,
        "etcd_network_peer_round_trip_time_seconds",
        "Round-trip time of a ping to a member, in seconds, including the wait behind other messages.",
        "To",
        peers,
        "round_trip_s",
    )
    for way, label, snapshots in (("send", "To", "snapshots_out"), ("receive", "From", "snapshots_in")):
        for name, kind, help, attribute in (
            ("success", FamilyKind.COUNTER, "Number of snapshots that were transferred completely.", "done"),
            ("failures", FamilyKind.COUNTER, "Number of snapshots whose transfer failed.", "failed"),
            ("inflights_total", FamilyKind.GAUGE, "Number of snapshots being transferred.", "under_way"),
            (
                "total_duration_seconds",
                FamilyKind.HISTOGRAM,
                "Duration of the transfer of a snapshot, in seconds.",
                "seconds",
            ),
        ):
            full = f"etcd_network_snapshot_{way}_{name}"
            yield _of_peers(kind, full, help, label, peers, f"{snapshots}.{attribute}")
    yield labelled(
        FamilyKind.GAUGE,
        "trimaran_peer_queue_messages",
        f"Number of messages waiting to be sent to a member. Above {QUEUE_MESSAGES_MAX} they are dropped.",
        "To",
        {f"{id:x}": waiting for id, (_, waiting) in links.items()},
    )


def _of_peers(
    kind: FamilyKind, name: str, help: str, label: str, peers: Mapping[int, PeerMetrics], attribute: str
) -> Family:
    read = attrgetter(attribute)
    return labelled(kind, name, help, label, {f"{id:x}": read(each) for id, each in peers.items()})


def _loop(replica: Replica) -> Iterator[Family]:
    metrics = replica.member.metrics
    text = "Duration of Range, Put, DeleteRange and Txn calls, in seconds."
    durations = {"read": metrics.read_s, "write": metrics.write_s}
    yield labelled(FamilyKind.HISTOGRAM, "trimaran_request_duration_seconds", text, "kind", durations)
    yield histogram(
        "trimaran_loop_turn_seconds",
        "Duration of a pass of the member's loop (apply, answer, hand over), in seconds.",
        metrics.turn_s,
    )
    yield histogram(
        "trimaran_loop_lateness_seconds",
        "How late the event loop ran a heartbeat timer, in seconds.",
        metrics.lateness_s,
    )
    yield gauge(
        "trimaran_loop_lateness_max_seconds",
        "Largest lateness of a heartbeat timer since the start, in seconds.",
        metrics.lateness_max_s,
    )


def _process() -> Iterator[Family]:
    yield counter(
        "trimaran_log_lines_dropped_total",
        "Lines of the log that were lost to a full disk or a slow reader.",
        dropped_lines(),
    )
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    yield gauge("os_fd_limit", "Maximum number of open files of the process.", limit)
    try:
        used = len(os.listdir(_OWN_FILES))
    except OSError:
        return  # not Linux
    yield gauge("os_fd_used", "Number of open files of the process.", used)
