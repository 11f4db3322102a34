"""A member's list of linked peers agrees with its links. It would ignore a leader that is missing from that list."""

import pytest

from trimaran.order import ConfChange, ConfChangeKind
from trimaran.runtime.links.peer import FAREWELL_S
from trimaran.runtime.links.peers import Peers
from trimaran.state.membership import ChangeKind, MemberChange, MemberInfo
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


def test_refused_change_does_not_unlink_a_peer_that_was_discovered_early():
    with scripted() as cluster:
        host, early = cluster.leader(), MemberInfo(0xEA, "", ())
        cluster.check_converged()
        member, applied = host.member, host.seen_applied
        host.enter(host.life, member.link_up, early.id)
        refused = ConfChange(((ConfChangeKind.REMOVE, early.id),), MemberChange(ChangeKind.REMOVE, 0, early).encode())
        host.enter(host.life, member.order.consensus.propose_conf_change, refused)
        cluster.run_until(lambda: host.seen_applied > applied)
        cluster.check_converged()
        assert early.id in member.linked_since
