"""Rare combinations of faults, which few seeds draw. No seed is pinned."""

from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from itertools import count, islice

import pytest

from tests.apps.testing.sim.plans import changes_members_during, writes_during_an_outage
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran_client.data.requests import Get
from trimaran_testing.sim import lease_deadlines, shared_log
from trimaran_testing.sim.administration import PROCEDURES
from trimaran_testing.sim.plan import make_plan
from trimaran_testing.sim.plan_types import SHARED_LOG, Features, RunSettings
from trimaran_testing.sim.run import run
from trimaran_testing.sim.script import MILD, scripted
from trimaran_testing.sim.violation import Violation

SETTINGS = RunSettings(members=3, seconds=36, order="raft", backup=False, recipes=False, asyncio=False)
WITH_CALLBACKS = {"features": Features(policy=True), "weather": replace(MILD, has_limits=True)}


@pytest.mark.long
@pytest.mark.parametrize(
    "can_show",
    [writes_during_an_outage, *map(changes_members_during, ("nearly full", "hung disk", "one way"))],
    ids=["failed writes", "repair", "hung disk", "one way"],
)
def test_plans_with_a_rare_combination_pass(can_show):
    for seed in islice((seed for seed in count() if can_show(make_plan(seed, SETTINGS))), 4):
        assert run(seed, SETTINGS).violation is None


def test_stopping_member_blames_no_plugin():
    with scripted(1, **WITH_CALLBACKS) as cluster:
        [host], keys, calls = cluster.hosts, count(), []
        cluster.every(0.0002, lambda: calls.append(cluster.send(Get(b"k%d" % next(keys)), host)))
        cluster.stop(host)
        assert not cluster.events(host, "policy_plugin_failed")
        assert not [call for call in calls if isinstance(call.error, errors.PermissionDenied)]


@pytest.mark.parametrize("why", ["stalled", "mute", "repairing"])
def test_membership_change_does_not_count_on_an_impaired_member(why):
    with scripted(3) as cluster:
        cluster.run(seconds=6)
        leader, (impaired, healthy) = cluster.leader(), cluster.followers()
        cluster.put(b"k", b"v", leader)
        cluster.check_converged()
        if why == "stalled":
            cluster.hang_disk(impaired)
        elif why == "mute":
            cluster.fault("one way", impaired, leader)
        else:
            cluster.damage(impaired, "record value")
            cluster.fault("nearly full", impaired)
            cluster.world.damage.read_everything()
            cluster.wait_for_event(impaired, "state_damaged")
        cluster.put(b"k", b"later", leader)
        cluster.run(seconds=2.2)  # Raft notices silence within two election timeouts
        for change in (partial(cluster.remove_member, healthy, leader), cluster.add_member):
            with pytest.raises(errors.Unhealthy):
                change()
        assert list(cluster.events(leader, "membership_change_refused")[-1]["unhealthy"]) == [f"{impaired.id:x}"]
        cluster.heal()
        cluster.run(seconds=10)
        cluster.remove_member(healthy)
        cluster.wait_for_error(healthy)


def test_membership_change_finds_a_hung_disk_in_an_idle_cluster():
    with scripted(3) as cluster:
        cluster.run(seconds=6)
        leader, (hung, healthy) = cluster.leader(), cluster.followers()
        cluster.hang_disk(hung)
        cluster.run(seconds=10)
        with pytest.raises(errors.Unhealthy):
            cluster.remove_member(healthy, leader)
        cluster.put(b"k", b"v", leader)
        cluster.heal()


def test_membership_change_is_not_proposed_while_hung_disks_prevent_commits():
    with scripted(3) as cluster:
        cluster.run(seconds=6)
        leader, followers = cluster.leader(), cluster.followers()
        for each in followers:
            cluster.hang_disk(each)
        with pytest.raises(errors.Timeout):
            cluster.remove_member(followers[0], leader)
        cluster.heal()
        cluster.run(seconds=3)
        assert len(leader.member.machine.members) == 3


@pytest.mark.parametrize("procedure", PROCEDURES)
def test_procedure_reaches_its_end_without_faults(procedure):
    with scripted(3, **WITH_CALLBACKS) as cluster:
        cluster.run(seconds=6)  # a new cluster refuses every membership change
        cluster.fault("administration", cluster.leader(), detail=procedure)
        cluster.run_until(lambda: any("has completed the procedure" in line for line in cluster.world.lines), 10)


@pytest.mark.parametrize("is_excused", [True, False])
def test_lease_expires_once_the_leader_has_replaced_a_silent_log_connection(monkeypatch, is_excused):
    monkeypatch.setattr(shared_log, "_BROKEN_US", (1_500_000, 1_500_001))
    monkeypatch.setattr(lease_deadlines, "_UNRESPONSIVE_ELECTIONS", 0)  # all members respond
    with (
        nullcontext() if is_excused else pytest.raises(Violation, match="still has lease"),
        scripted(order=SHARED_LOG) as cluster,
    ):
        cluster.run(seconds=3)
        leader = cluster.leader()
        cluster.rpc("Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=2))
        cluster.run(seconds=1.9)
        with monkeypatch.context() as patch:
            patch.setattr(
                shared_log.LogCalls, "_lost", lambda calls, **_: (calls._host, calls._purpose) == (leader, "read")
            )
            cluster.run_until(lambda: leader.log_silent_until_us)
        if not is_excused:
            leader.log_silent_until_us = 0
        cluster.run_until(lambda: not list(leader.member.machine.lessor.all()))
