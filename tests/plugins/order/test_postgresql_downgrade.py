"""After a downgrade, the older release must be able to start from the database alone."""

import pytest

import trimaran
from tests.next_version import NEXT, OWN, run_next_build
from tests.system.cluster.harness import wait_for
from trimaran.hooks.order import AwayError
from trimaran.state import meta
from trimaran.state.cluster_version import VERSION_KEY, decode_version
from trimaran_server.shared_log import core, downgrade

pytestmark = pytest.mark.long


def test_storage_version_is_lowered_only_once_the_log_has_a_snapshot_at_that_version(postgres, monkeypatch):
    save, failures, saved = core.save_snapshot, [AwayError("the connection broke")], []
    older, own = OWN, NEXT

    def fail_once(log, position, snapshot):
        if failures:
            snapshot.close()
            raise failures.pop()
        version = decode_version(dict(snapshot.scan(meta.BUCKET))[VERSION_KEY])
        size_bytes = save(log, position, snapshot)
        saved.append(version)
        return size_bytes

    def reaches(version):
        wait_for(f"storage version {version}", lambda: node.maintenance.status().storage_version == str(version))

    monkeypatch.setattr(core, "save_snapshot", fail_once)
    monkeypatch.setattr(downgrade, "RETRY_S", 1.0)
    options = {"order.postgresql": {"dsn": postgres.dsn(), "schema": "downgraded"}}
    with trimaran.open_node_blocking(order="postgresql", plugin_options=options) as node:
        run_next_build(node._inner.node.member)
        reaches(own)
        for count in (1, 2):
            node.maintenance.downgrade_enable(str(older))
            reaches(older)
            assert saved == [older] * count
            node.maintenance.downgrade_cancel()
            reaches(own)
