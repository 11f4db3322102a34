"""A tiebreaker hands the leadership on, unless that would lose a member or cause elections again and again."""

from dataclasses import replace
from itertools import pairwise

from tests.kernel.member.cut_links import cut, follows
from tests.kernel.member.plain_cluster import PlainCluster
from trimaran.member.duties.version_keeper import VersionKeeper
from trimaran_server.upkeep import reach, tiebreaker


def led_by_tiebreaker(count=3, tiebreakers=1):
    cluster = PlainCluster(count)
    cluster.run(6.0)
    peers = [cluster.leader, *cluster.followers]
    for number, peer in enumerate(peers):
        peer.member.config = replace(peer.member.config, tiebreaker=number < tiebreakers)
        VersionKeeper(peer.member).start()
        reach.start(peer.member)
        tiebreaker.start(peer.member)
    return cluster, *peers


def test_it_hands_on_once():
    cluster, far, *near = led_by_tiebreaker()
    term = far.member.order.term
    cluster.run(60.0)
    assert cluster.leader in near
    assert far.member.order.term == term + 1
    assert follows(cluster, far)


def test_it_never_chooses_another_tiebreaker():
    cluster, far, _, near = led_by_tiebreaker(tiebreakers=2)
    term = far.member.order.term
    cluster.run(60.0)
    assert (cluster.leader, far.member.order.term) == (near, term + 1)


def test_it_leads_for_as_long_as_the_two_sites_are_cut_off_from_each_other():
    cluster, far, a, b = led_by_tiebreaker()
    term = far.member.order.term
    cut(cluster, [(a, b), (b, a)])
    cluster.run(120.0)
    assert (cluster.leader, far.member.order.term) == (far, term)
    cut(cluster, [])
    a.member.link_up(b.id)
    b.member.link_up(a.id)
    cluster.run(20.0)
    assert cluster.leader in (a, b)


def test_it_hands_on_to_the_only_site_that_is_left():
    cluster, _, lost, left = led_by_tiebreaker()
    cluster.stop(lost)
    cluster.run(20.0)
    assert cluster.leader is left


def test_it_waits_ever_longer_for_a_successor_that_keeps_failing():
    cluster, far, *_ = led_by_tiebreaker()
    reigns_s = []
    for _ in range(4):
        began = cluster.now
        while far.member.is_leader:
            cluster.run(0.5)
        reigns_s.append(cluster.now - began)
        cluster.run(2.0)
        cluster.leader.member.order.consensus.transfer_leader(far.id)
        cluster.run(1.0)
        assert cluster.leader is far
    assert all(later > 1.5 * earlier for earlier, later in pairwise(reigns_s)), reigns_s
