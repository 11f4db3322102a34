"""Continuous backup in a cluster of real processes, whose leader changes."""

import pytest

from tests.plugins.tasks.backup.live import archived, newest_catalog, restored, snapshots
from tests.system.cluster.harness import cluster_of, wait_for
from tests.system.cluster.history import eventually
from tests.system.soak.combination import Combination, cluster_with
from trimaran_testing.sim.plan_types import Features

pytestmark = [pytest.mark.long, pytest.mark.cluster]


@pytest.mark.parametrize("replication", ["raft", "postgresql"])
def test_new_leader_continues_the_archive_of_a_killed_one_without_a_gap(tmp_path, replication):
    with cluster_with(Combination(replication, "sqlite+segments", "tcp", False, Features())) as cluster:
        url = cluster.directory / "archive"
        first = snapshots(archived(url))[0]
        for _ in range(3):
            leader = cluster.wait_leader()
            client = cluster.client(leader)
            for number in range(100):  # the log is truncated meanwhile, and the last ones are not archived yet
                revision = eventually("a write", lambda c=client, n=number: c.put(b"k%d" % n, b"v")).header.revision
            cluster.kill(leader)
            assert archived(url).tip.revision == revision
            cluster.heal()
        [covered] = archived(url).ranges
        assert (covered.snapshots[0], covered.end.revision) == (first, revision)
        _, hashed = cluster.client(cluster.wait_leader()).hash_kv(revision)
        assert restored(url, tmp_path / "restored")[0:3:2] == (revision, hashed)


@pytest.mark.parametrize("order", ["together", "followers first", "one follower, after a crash of the others"])
def test_clean_stop_of_all_members_archives_the_last_changes(tmp_path, order):
    url = tmp_path / "archive"
    with cluster_of(3, "--backup-url", str(url), "--backup-interval", "1h") as cluster:
        wait_for("the first snapshot", lambda: (catalog := newest_catalog(url)) and catalog.is_complete)
        leader = cluster.wait_leader()
        names = sorted(cluster.names, key=lambda each: each == leader)
        revision = cluster.client(names[0]).put(b"k", b"v").header.revision
        if order == "together":
            for member in cluster.members.values():
                member.server.process.terminate()
        while "crash" in order and len(names) > 1:
            cluster.kill(names.pop())
        for name in names:
            (cluster.wait_exit if order == "together" else cluster.terminate)(name)
    assert restored(url, tmp_path / "restored")[0] == revision
