"""Names, types, labels and bounds of /metrics are those of real etcd; docs/reference/compatibility.md lists what is missing."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator
from typing import NamedTuple

import pytest

from tests.build import REPOSITORY
from tests.lib.server.metrics.scraping import DEADLINE_S, Scraped, scrape
from tests.servers import etcd, require_tool, running, trimaran

pytestmark = pytest.mark.long

DOCS = REPOSITORY / "docs"

#: In etcd's main branch, but not in 3.4.
NEWER = {
    "etcd_debugging_server_alarms", "etcd_server_healthcheck", "etcd_server_healthchecks_total",
}  # fmt: skip
#: In etcd 3.4, but only shown once they have a value, so a new etcd server without peers does not have them.
LATE = {
    "etcd_network_known_peers", "etcd_network_active_peers", "etcd_network_disconnected_peers_total",
    "etcd_network_peer_sent_bytes_total", "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_sent_failures_total", "etcd_network_peer_received_failures_total",
    "etcd_network_peer_round_trip_time_seconds", "etcd_server_learner_promote_failures",
    *(
        f"etcd_network_snapshot_{way}_{what}"
        for way in ("send", "receive")
        for what in ("success", "failures", "inflights_total", "total_duration_seconds")
    ),
}  # fmt: skip
#: The metrics that the alerts and dashboards in etcd's contrib/mixin use.
MIXIN = {
    "etcd_disk_backend_commit_duration_seconds", "etcd_disk_wal_fsync_duration_seconds",
    "etcd_mvcc_db_total_size_in_bytes", "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_network_client_grpc_received_bytes_total", "etcd_network_client_grpc_sent_bytes_total",
    "etcd_network_peer_received_bytes_total", "etcd_network_peer_round_trip_time_seconds",
    "etcd_network_peer_sent_bytes_total", "etcd_network_peer_sent_failures_total", "etcd_server_has_leader",
    "etcd_server_leader_changes_seen_total", "etcd_server_proposals_applied_total",
    "etcd_server_proposals_committed_total", "etcd_server_proposals_failed_total", "etcd_server_proposals_pending",
    "etcd_server_quota_backend_bytes", "grpc_server_handled_total", "grpc_server_handling_seconds",
    "grpc_server_started_total", "process_resident_memory_bytes",
}  # fmt: skip
#: The commands that run at both servers: (etcdctl's arguments, its standard input).
DONE = (
    ("put a 1", ""),
    ("put b 2", ""),
    ("get a", ""),
    ("get a --prefix", ""),
    ("get missing --rev 99", ""),  # refused: a future revision
    ("txn", 'version("a") > "0"\n\nput c 3\nget a\n\n\n\n'),
    ("del b", ""),
    ("lease grant 100", ""),
    ("compaction 4 --physical", ""),
    ("defrag", ""),
    ("member list", ""),
    ("snapshot save there", ""),
)
FAILS = {"get missing --rev 99"}


class Both(NamedTuple):
    etcd: dict[str, Scraped]
    own: dict[str, Scraped]


@pytest.fixture(scope="module")
def both(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Both]:
    require_tool("etcdctl")
    directory = tmp_path_factory.mktemp("both")
    with (
        running(etcd(directory / "etcd", "--metrics", "extensive")) as theirs,
        running(trimaran(directory / "own", "--metrics", "extensive")) as own,
    ):
        for server in (theirs, own):
            for words, entered in DONE:
                done = subprocess.run(
                    ["etcdctl", "--endpoints", server.url, *words.split()],
                    input=entered,
                    cwd=server.directory,
                    env={"ETCDCTL_API": "3", "PATH": "/usr/local/bin:/usr/bin:/bin"},
                    capture_output=True,
                    text=True,
                    timeout=DEADLINE_S,
                    check=False,
                )
                assert bool(done.returncode) == (words in FAILS), done.stderr
        yield Both(scrape(theirs.url), scrape(own.url))


def ours(families: dict[str, Scraped]) -> set[str]:
    """Metric names, without those that only trimaran, Python or Go has, and those of Go's own HTTP handler."""
    return {name for name in families if not name.startswith(("trimaran_", "python_", "go_", "promhttp_"))}


def test_shared_metrics_have_the_same_type_and_labels(both: Both) -> None:
    shared = both.etcd.keys() & both.own.keys()
    assert len(shared) > 60
    for name in sorted(shared):
        theirs, own = both.etcd[name], both.own[name]
        assert own.kind == theirs.kind, name
        if own.samples and theirs.samples:
            assert own.labels == theirs.labels, name
            assert own.bounds == theirs.bounds, name


def test_metrics_with_etcds_prefixes_exist_in_etcd(both: Both) -> None:
    unknown = ours(both.own) - both.etcd.keys() - NEWER - LATE
    assert not unknown


def test_the_same_workload_gives_the_same_counts(both: Both) -> None:
    for name in (
        "etcd_mvcc_put_total",
        "etcd_mvcc_delete_total",
        "etcd_mvcc_txn_total",
        "etcd_debugging_lease_granted_total",
        "etcd_debugging_mvcc_keys_total",
        "etcd_debugging_mvcc_current_revision",
        "etcd_debugging_mvcc_compact_revision",
        "etcd_debugging_mvcc_total_put_size_in_bytes",
        "etcd_server_has_leader",
        "etcd_server_is_leader",
        "etcd_server_leader_changes_seen_total",
        "etcd_server_quota_backend_bytes",
        "etcd_network_client_grpc_received_bytes_total",
        "grpc_server_msg_received_total",
        "grpc_server_msg_sent_total",
    ):
        assert both.own[name].value() == both.etcd[name].value(), name
    for method in (
        "Put",
        "Range",
        "Txn",
        "DeleteRange",
        "LeaseGrant",
        "Compact",
        "Defragment",
        "MemberList",
        "Snapshot",
    ):
        for name in ("grpc_server_started_total", "grpc_server_handling_seconds"):
            assert both.own[name].value(grpc_method=method) == both.etcd[name].value(grpc_method=method), (name, method)
        for code in ("OK", "OutOfRange"):
            results = [each["grpc_server_handled_total"].value(grpc_method=method, grpc_code=code) for each in both]
            assert results[0] == results[1], (method, code)


def test_every_alert_and_dashboard_of_etcds_mixin_finds_its_metrics(both: Both) -> None:
    """contrib/mixin of etcd's repository: alerts.libsonnet, targets.libsonnet, etcd-grafana7x.libsonnet."""
    assert both.own.keys() >= MIXIN


def test_every_trimaran_metric_is_served_and_described(both: Both) -> None:
    assert {name for name in both.own if name.startswith("trimaran_")} == OWN
    assert both.own.keys() >= NEWER | LATE
    assert not [name for name, family in both.own.items() if not family.help]


def test_the_docs_list_every_missing_metric(both: Both) -> None:
    lacking, _ = split_names()
    rows = [name.replace("*", ".*") for name in lacking]
    missing = ours(both.etcd) - both.own.keys()
    assert not {name for name in missing if not any(re.fullmatch(row, name) for row in rows)}
    assert not [row for row in rows if not any(re.fullmatch(row, name) for name in both.etcd.keys() | NOT_IN_34)]
    assert not [row for row in rows if any(re.fullmatch(row, name) for name in both.own)]


def test_the_docs_name_only_metrics_that_are_served(both: Both) -> None:
    _, reported = split_names()
    assert len(reported) > 20
    missing = {name for name in reported - both.own.keys() if not name.startswith(PLUGIN_PREFIXES)}
    assert not missing


def split_names() -> tuple[list[str], set[str]]:
    """The metrics that the manual lists as missing, in order; and all others that its pages on metrics and tuning name."""
    text = (DOCS / "reference" / "compatibility.md").read_text()
    section = text.partition("## Missing etcd metrics\n")[2].partition("\n## ")[0]
    cells = re.findall(r"^\| (`[^|]*) \| ", section, re.MULTILINE)
    lacking = [name for cell in cells for name in re.findall(r"`([^`]+)`", cell)]
    others = "".join((DOCS / name).read_text() for name in ("metrics.md", "tuning.md", "reference/metrics.md"))
    reported = re.findall(r"`((?:etcd|trimaran|grpc_server|python)_[a-z_]+)`", text + others)
    return lacking, set(reported) - set(lacking)


#: Metrics that only trimaran has.
OWN = {
    "trimaran_build_info", "trimaran_raft_term", "trimaran_raft_log_entries", "trimaran_raft_lag_entries",
    "trimaran_queue_length", "trimaran_queue_limit", "trimaran_watchers_held", "trimaran_leases",
    "trimaran_log_batch_entries", "trimaran_state_batch_records", "trimaran_state_unsaved_changes",
    "trimaran_peer_queue_messages", "trimaran_value_cache_bytes", "trimaran_value_cache_limit_bytes",
    "trimaran_value_cache_hits_total",
    "trimaran_value_cache_misses_total", "trimaran_request_duration_seconds", "trimaran_loop_turn_seconds",
    "trimaran_loop_lateness_seconds",
    "trimaran_loop_lateness_max_seconds", "trimaran_client_connections", "trimaran_client_connections_limit",
    "trimaran_log_lines_dropped_total",
    "trimaran_client_open_streams", "trimaran_client_open_streams_limit", "trimaran_client_held_bytes",
    "trimaran_client_held_bytes_limit", "trimaran_client_unread_bytes", "trimaran_client_unread_bytes_limit",
    "trimaran_order_info", "trimaran_writes_stalled", "trimaran_droppable_history_bytes",
    "trimaran_repairs_total", "trimaran_repairing", "trimaran_comparison_incomplete_seconds",
}  # fmt: skip
#: Metrics of plugins that a default member does not use.
PLUGIN_PREFIXES = (
    "trimaran_policy_",
    "trimaran_limits_",
    "trimaran_observer_",
    "trimaran_shared_log_",
    "trimaran_task_",
    "trimaran_backup_",
)
#: Metrics of newer etcd versions that trimaran does not have.
NOT_IN_34 = {
    "etcd_disk_wal_write_duration_seconds", "etcd_server_request_duration_seconds", "etcd_server_range_duration_seconds",
    "etcd_server_feature_enabled", "etcd_debugging_mvcc_db_compaction_last",
    "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds", "etcd_network_server_stream_failures_total",
    "etcd_server_apply_duration_seconds",
}  # fmt: skip
