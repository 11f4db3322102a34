"""The bundled alert rules and dashboard for continuous backup and tasks, evaluated by a real Prometheus."""

import threading
import time
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace

import pytest

from tests.plugins.pages.console.gateway import Gateway
from tests.project.deploy.prometheus import WITHIN_S, alert_queries, dashboard_queries, scraping
from tests.system.cluster.harness import cluster_of, wait_for

pytestmark = pytest.mark.long


def test_every_query_has_data_and_an_unusable_destination_raises_an_alert(tmp_path):
    archive = tmp_path / "archive"
    with cluster_of(2) as cluster, ExitStack() as stack:
        # Only members that have data start without the backup's directory.
        for name, member in cluster.members.items():
            cluster.terminate(name)
            member.flags = ("--backup-url", str(archive), "--backup-interval", "1s")
        cluster.start()
        prometheus = stack.enter_context(scraping(cluster, tmp_path))
        prometheus.wait_for_alerts("TrimaranBackupBehind", "TrimaranBackupFailing", allowing=["TrimaranTaskFailing"])
        archive.mkdir()
        gateway = Gateway(f"http://{cluster.members['m1'].address}")
        queries = [*dashboard_queries("Backup and tasks"), *alert_queries("trimaran-tasks")]
        prometheus.wait_for_data(queries, lambda: gateway.put(b"key", b"value"))
        prometheus.wait_for_alerts(allowing=["TrimaranBackupFailing", "TrimaranTaskFailing"])


@contextmanager
def exporting(metrics):
    """In place of a cluster: one member that reports the current content of `metrics`."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.send_header("Content-Type", "text/plain; version=0.0.4")
            self.end_headers()
            self.wfile.write("".join(f"{name} {value}\n" for name, value in dict(metrics).items()).encode())

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield SimpleNamespace(members={"m1": SimpleNamespace(address=f"127.0.0.1:{server.server_port}")})
        finally:
            server.shutdown()


def test_each_condition_raises_its_own_alert(tmp_path):
    newest = "trimaran_backup_newest_timestamp_seconds"
    failures, stalls = (f'trimaran_task_{name}_total{{task="feed"}}' for name in ("failures", "stalls"))
    metrics = {
        "trimaran_backup_active": 1,
        newest: time.time(),
        "trimaran_backup_lag_seconds": 0,
        "trimaran_backup_failures_total": 0,
        "trimaran_backup_gaps_total": 0,
        failures: 0,
        stalls: 0,
    }
    with exporting(metrics) as cluster, scraping(cluster, tmp_path) as prometheus:
        prometheus.wait_for_data(alert_queries("trimaran-tasks"), lambda: True)
        prometheus.wait_for_alerts()

        metrics[newest] -= 301
        prometheus.wait_for_alerts("TrimaranBackupBehind")

        del metrics[newest]
        metrics["trimaran_backup_active"] = 0
        prometheus.wait_for_alerts("TrimaranBackupNotRunning")

        metrics |= {"trimaran_backup_active": 1, newest: time.time() + 3600, "trimaran_backup_lag_seconds": 301}
        prometheus.wait_for_alerts("TrimaranBackupBehind")

        metrics |= {"trimaran_backup_lag_seconds": 0, newest: time.time(), "trimaran_backup_gaps_total": 1}
        prometheus.wait_for_alerts("TrimaranBackupGap")

        metrics |= {failures: 1, stalls: 1}
        assert "feed" in prometheus.wait_for_alerts("TrimaranBackupGap", "TrimaranTaskFailing")["TrimaranTaskFailing"]
        stalling = 'ALERTS{alertname="TrimaranTaskStalling", task="feed"}'
        wait_for(stalling, lambda: prometheus.has_data(stalling), WITHIN_S)


def test_gap_before_the_first_scrape_and_failures_of_an_advancing_backup_raise_alerts(tmp_path):
    """A new member may lead immediately. Changes are still archived while snapshots or deletions fail."""
    metrics = {
        "trimaran_backup_active": 1,
        "trimaran_backup_newest_timestamp_seconds": time.time(),
        "trimaran_backup_failures_total": 0,
        "trimaran_backup_gaps_total": 1,
    }
    with exporting(metrics) as cluster, scraping(cluster, tmp_path) as prometheus:
        prometheus.wait_for_alerts("TrimaranBackupGap")
        metrics["trimaran_backup_failures_total"] = 1
        prometheus.wait_for_alerts("TrimaranBackupGap", "TrimaranBackupFailing")
