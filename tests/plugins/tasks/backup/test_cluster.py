"""Continuous backup in a cluster of real processes, whose leader changes."""

import pytest

from tests.plugins.tasks.backup.live import archived, archiving, contents, newest_catalog, restored, snapshots
from tests.system.cluster.harness import cluster_of, wait_for
from tests.system.cluster.history import eventually
from tests.system.soak.combination import Combination, cluster_with
from trimaran.runtime.storage.repair_files import write_peers
from trimaran.state.membership import MemberInfo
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
    (url := tmp_path / "archive").mkdir()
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


def test_removed_leader_of_two_is_not_mistaken_for_an_older_copy_of_a_lone_store(tmp_path):
    with cluster_of(2, "--backup-url", str(tmp_path), "--backup-interval", "0.2s") as cluster:
        removed, [remaining] = cluster.wait_leader(), cluster.followers()
        archived(tmp_path)
        wait_for("the removal", lambda: cluster.client(remaining).member_remove(cluster.members[removed].id))
        cluster.wait_exit(removed)
        # It records this if it applies its removal before the other member refuses its link.
        write_peers(cluster.members[removed].data_dir, [MemberInfo(cluster.members[remaining].id, "", ())])
        revision = eventually("a write", lambda: cluster.client(remaining).put(b"k", b"v")).header.revision
        assert archived(tmp_path).tip.revision == revision
        cluster.terminate(remaining)
        assert list(tmp_path.glob("closed-*"))
        cluster.launch(removed)
        cluster.wait_exit(removed)
        assert "has been permanently removed" in cluster.members[removed].log_text.splitlines()[-1]


def test_cluster_that_has_shrunk_to_a_former_follower_keeps_its_backup(tmp_path):
    (url := tmp_path / "archive").mkdir()
    with cluster_of(2, "--backup-url", str(url), "--backup-interval", "0.2s") as cluster:
        removed, [remaining] = cluster.wait_leader(), cluster.followers()
        archived(url)
        wait_for("the removal", lambda: cluster.client(remaining).member_remove(cluster.members[removed].id))
        cluster.wait_exit(removed)
        for _ in range(2):
            revision = eventually("a write", lambda: cluster.client(remaining).put(b"k", b"v")).header.revision
            assert archived(url).tip.revision == revision
            cluster.terminate(remaining)
            cluster.start([remaining])
    assert len(list(url.glob("0*"))) == 1


@pytest.mark.parametrize("state", ["new", "auto"])
def test_late_member_of_a_new_cluster_starts_beside_the_snapshot_of_the_others(tmp_path, state):
    """With `auto`, a new cluster needs all of its members, so the late one is a member that has lost its disk."""
    flags = ("--backup-url", str(tmp_path), "--backup-interval", "0.2s", "--initial-cluster-state", state)
    with cluster_of(3, *flags, start=False) as cluster:
        cluster.start(["m1", "m2"] if state == "new" else None)
        if state == "auto":
            cluster.kill("m3")
            cluster.wipe("m3")
        revision = eventually("a write", lambda: cluster.client("m1").put(b"k", b"v")).header.revision
        archived(tmp_path)
        cluster.start(["m3"])
        cluster.wait_applied(revision)


@pytest.mark.parametrize("state", ["new", "auto"])
def test_new_cluster_beside_a_backup_is_refused_and_starts_with_another_url(tmp_path, state):
    url = tmp_path / "archive"
    with archiving(tmp_path / "lost", url) as node:
        node.put("k", b"v")
    before = contents(url)
    with cluster_of(3, "--backup-url", str(url), "--initial-cluster-state", state, start=False) as cluster:
        processes = {name: cluster.launch(name).process for name in cluster.names}
        # With `auto`, the last members may wait for the ones that have been refused.
        refused = wait_for("a refusal", lambda: [name for name, each in processes.items() if each.poll()], 60)
        for name in cluster.names if state == "new" else refused:
            assert cluster.wait_exit(name, 60) == 1
            assert "has written it, restore it with `trimaran cluster restore`" in cluster.members[name].log_text
        cluster.kill(*cluster.names)
        assert not [name for name, each in cluster.members.items() if "bootstrapped" in each.log_text]
        assert contents(url) == before
        (tmp_path / "another").mkdir()
        cluster.flags += ["--backup-url", str(tmp_path / "another")]
        cluster.start()
