"""Nodes that hand over, are cut off or are removed, in the simulator."""

import itertools

import pytest

from trimaran.member.parts import applier
from trimaran.runtime.failure import NodeRemovedError
from trimaran_testing.sim.script import scripted


def test_a_leader_that_stops_hands_over_first():
    with scripted() as cluster:
        for _ in range(2):
            old = cluster.leader()
            term = old.consensus.term
            cluster.stop(old)
            cluster.run(seconds=0.1)  # much less than an election timeout
            assert cluster.world.leader() is not None
            assert cluster.leader().consensus.term == term + 1
            cluster.put(b"k", b"v")
            cluster.start(old)


def test_leader_that_cannot_apply_stops_writing_and_hands_over(monkeypatch):
    monkeypatch.setattr(applier, "BACKLOG_ENTRIES_MAX", 2)
    with scripted() as cluster:
        old, other = cluster.leader(), cluster.followers()[0]
        stuck = old.member.applier
        stuck._paused = itertools.repeat(None)  # an entry without end
        for n in range(10):
            cluster.put(b"k", b"%d" % n, other)
        cluster.run_until(lambda: old.member.has_leader and not old.member.is_leader)
        assert len(stuck.backlog) < 10
        assert old.node.health() == (False, "it applies entries more slowly than the other members")
        stuck._paused = None
        cluster.run_until(lambda: old.node.health()[0])
        assert cluster.get(b"k", old) == b"9"


def test_a_cluster_heals_after_its_links_were_cut():
    with scripted() as cluster:
        for _ in range(3):
            old = cluster.leader()
            cluster.isolate(old)
            cluster.run_until(lambda old=old: cluster.leader() is not old)
            cluster.put(b"k", b"v")
            cluster.heal()
            cluster.check_converged()


@pytest.mark.parametrize("which", ["follower", "leader"])
def test_removed_member_is_notified_before_it_is_disconnected(which):
    """If members identify each other by keys, none accepts its links after the removal: it must know before."""
    with scripted(strict_reconfig_check=False) as cluster:
        asked, follower = cluster.followers()
        gone = cluster.leader() if which == "leader" else follower
        cluster.remove_member(gone, through=asked)
        assert isinstance(cluster.wait_for_error(gone), NodeRemovedError)
        assert [each["reason"] for each in cluster.events(gone, "removed")] == ["it has applied its own removal"]
        cluster.leader()
        cluster.put(b"k", b"v", asked)
