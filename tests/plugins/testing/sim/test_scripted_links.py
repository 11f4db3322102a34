"""A member's list of linked peers agrees with its links. It would ignore a leader that is missing from that list."""

import pytest

from trimaran.runtime.links.peer import FAREWELL_S
from trimaran.runtime.links.peers import Peers
from trimaran_testing.sim.script import scripted


@pytest.mark.source
def test_end_of_a_retired_link_does_not_hide_its_successor(monkeypatch):
    """As in a repair that installs a state from before the leader joined, and then applies the log."""
    attached, attach = {}, Peers.attach

    def remember(peers, inbox, own, cluster_id):
        attached[own] = peers
        attach(peers, inbox, own, cluster_id)

    monkeypatch.setattr(Peers, "attach", remember)
    with scripted() as cluster:
        leader, host = cluster.leader(), cluster.followers()[0]
        cluster.check_converged()
        peers = attached[host.id]
        for members in ([each for each in peers.members if each.id != leader.id], peers.members):
            host.enter(host.life, peers.follow, members, lambda _: False)
        cluster.run(seconds=FAREWELL_S + 3)
        assert leader.id in host.member.linked_since
        cluster.put(b"k", b"v", host)
