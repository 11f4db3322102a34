"""Periodic work of members that never run for as long as its interval."""

import pytest

from trimaran_testing.sim.plan_types import SHARED_LOG
from trimaran_testing.sim.script import scripted


def restart_all(cluster, jump_s=0):
    for host in cluster.hosts:
        cluster.crash(host)
        host.wall_offset_s += jump_s
    cluster.start(*cluster.hosts)
    cluster.leader()
    cluster.run(seconds=4)


@pytest.mark.parametrize("members", [1, 3])
def test_history_is_compacted_across_restarts_but_not_by_a_clock_jump(members):
    with scripted(members=members, auto_compaction_retention=30.0) as cluster:
        for value in (b"1", b"2", b"3"):
            cluster.put(b"k", value)
        restart_all(cluster, jump_s=10**7)
        restart_all(cluster)
        assert cluster.leader().member.store.compact_revision < 2
        for _ in range(10):
            restart_all(cluster)
        assert cluster.leader().member.store.compact_revision == 4


@pytest.mark.parametrize("members", [1, 3])
def test_comparison_is_due_across_restarts(members):
    with scripted(members=members, corrupt_check_time_s=20.0, initial_corrupt_check=False) as cluster:
        compared = []
        for _ in range(12):
            restart_all(cluster)
            compared.append(cluster.leader().node.corruption.last is not None)
        assert 2 <= sum(compared) <= 6


def test_comparison_is_not_skipped_while_each_leader_is_restarted():
    with scripted(members=3, corrupt_check_time_s=20.0, initial_corrupt_check=False) as cluster:
        while cluster.now_s < 150:
            cluster.crash(leader := cluster.leader())
            cluster.start(leader)
            cluster.run(seconds=4)
        events = ("members_agree", "members_not_compared")
        assert sum(len(cluster.events(host, event)) for host in cluster.hosts for event in events) >= 6


def test_learner_follows_the_compaction_across_restarts():
    with scripted(members=1, auto_compaction_retention=30.0) as cluster:
        cluster.start(learner := cluster.add_member(learner=True))
        for value in (b"1", b"2", b"3"):
            cluster.put(b"k", value)
        restart_all(cluster)
        assert learner.member.store.compact_revision < 2
        for _ in range(10):
            restart_all(cluster)
        assert cluster.members()[learner.name].isLearner
        assert learner.member.store.compact_revision == 4


def test_history_over_a_shared_log_is_compacted_across_restarts():
    """These members have no `schedule` file, so only writes show that time has passed."""
    with scripted(members=2, order=SHARED_LOG, auto_compaction_retention=60.0) as cluster:
        written_s = {}
        while cluster.now_s < 150:
            cluster.put(b"k", b"%d" % len(written_s))
            written_s[cluster.leader().member.store.revision] = cluster.now_s
            restart_all(cluster)
        assert 60 <= cluster.now_s - written_s[cluster.leader().member.store.compact_revision] <= 120
