"""Over a shared log, a leader that loses contact must settle its own requests before it keeps the leases' time again."""

import pytest

from trimaran.state.entry import Kind
from trimaran_testing.sim.plan_types import SHARED_LOG
from trimaran_testing.sim.script import scripted


@pytest.mark.source
@pytest.mark.parametrize("fate", ["lost", "late"])
def test_leases_are_taken_over_before_a_request_times_out(monkeypatch, fate):
    with scripted(order=SHARED_LOG) as cluster:
        cluster.run(seconds=3)
        leader = cluster.leader()
        member, loop, began_s = leader.member, cluster.world.loop, cluster.now_s
        add = member.order.appender.add

        def add_unreliably(payloads):
            if fate == "late":
                loop.at(loop.now_us + 1_500_000, leader.enter, leader.life, lambda: add(payloads))
            elif cluster.now_s > began_s + 0.5:
                add(payloads)

        monkeypatch.setattr(member.order.appender, "add", add_unreliably)
        leader.enter(leader.life, lambda: member.leader_requests.propose(Kind.LEASE_CHECKPOINT, b"", lambda _: None))
        leader.enter(leader.life, leader.lose_patience)
        cluster.run_until(lambda: not member.lease_timers.primary)
        cluster.run_until(lambda: member.lease_timers.primary, within_s=2.5)
        monkeypatch.undo()
