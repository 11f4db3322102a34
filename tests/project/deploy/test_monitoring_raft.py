"""The bundled alert rules and dashboard, evaluated by a real Prometheus against a Raft cluster."""

import pytest

from tests.plugins.pages.console.gateway import Gateway
from tests.project.deploy.prometheus import alert_queries, dashboard_queries, scraping
from tests.system.cluster.harness import cluster_of, wait_for

pytestmark = pytest.mark.long

QUOTA_BYTES = 4_000_000


def stored_bytes(gateway):
    return int(gateway.call("maintenance/status")["dbSize"])


def test_every_query_has_data_and_failures_raise_their_alerts(tmp_path):
    flags = ("--metrics", "extensive", "--quota-backend-bytes", str(QUOTA_BYTES))
    with cluster_of(3, *flags, memory=True) as cluster, scraping(cluster, tmp_path) as prometheus:
        gateway = Gateway(f"http://{cluster.members['m1'].address}")
        queries = [*dashboard_queries("Cluster", "Members", "Raft"), *alert_queries("trimaran", "trimaran-raft")]
        # This metric exists only during an alarm, which is raised below.
        queries = [query for query in queries if "alarm_type" not in query]
        prometheus.wait_for_data(queries, lambda: gateway.put(b"key", b"value"))
        prometheus.wait_for_alerts()
        for query in (*dashboard_queries("PostgreSQL"), *alert_queries("trimaran-postgresql")):
            assert not prometheus.has_data(query), query

        alarm = {"memberID": str(cluster.members["m1"].id), "alarm": "NOSPACE"}
        gateway.call("maintenance/alarm", action="ACTIVATE", **alarm)
        assert "NOSPACE" in prometheus.wait_for_alerts("TrimaranAlarmActive")["TrimaranAlarmActive"]
        gateway.call("maintenance/alarm", action="DEACTIVATE", **alarm)

        cluster.kill("m3")
        active = prometheus.wait_for_alerts("TrimaranMemberDown", "TrimaranPeerUnreachable")
        assert f"{cluster.members['m3'].id:x}" in active["TrimaranPeerUnreachable"]

        cluster.wait_leader()
        # Each write waits for the reported size, which lags until its batch is saved; otherwise they could exceed the quota.
        while (size := stored_bytes(gateway)) < 0.85 * QUOTA_BYTES:
            gateway.put(b"key%d" % size, bytes(300_000))
            wait_for("the write is saved", lambda: stored_bytes(gateway) > size)
        degraded = ("TrimaranMemberDown", "TrimaranPeerUnreachable", "TrimaranQuotaNearlyFull")
        prometheus.wait_for_alerts(*degraded)

        cluster.kill("m2")
        prometheus.wait_for_alerts(*degraded, "TrimaranQuorumLost", "TrimaranMemberWithoutLeader")

        cluster.kill("m1")
        prometheus.wait_for_alerts("TrimaranMemberDown", "TrimaranClusterDown")


def test_repair_at_a_start_raises_its_alert(tmp_path):
    with cluster_of(3) as cluster, scraping(cluster, tmp_path) as prometheus:
        cluster.terminate("m3")
        (cluster.members["m3"].data_dir / "repairing").touch()
        cluster.launch("m3")
        cluster.wait_healthy("m3")
        prometheus.wait_for_alerts("TrimaranMemberRepaired")
