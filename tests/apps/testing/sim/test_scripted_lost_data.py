"""A member that has lost its data, or has an outdated copy of it, stops and never votes."""

import pytest

from trimaran.runtime.failure import NodeRemovedError
from trimaran_testing.sim.script import scripted

REMEDY = "remove it (`member remove`) if it is still listed, add it again (`member add`)"


@pytest.fixture
def cluster():
    with scripted() as made:
        for host in made.hosts:
            made.wait_for_event(host, "incarnation_recorded")
        made.put(b"k", b"before")
        made.check_converged()
        yield made


def assert_refused(cluster, host):
    error = cluster.wait_for_error(host)
    assert not isinstance(error, NodeRemovedError)
    assert REMEDY in str(error)


def test_an_empty_member_that_starts_while_all_others_are_down_cannot_help_a_lagging_one_to_lead(cluster):
    leader, (wiped, lagging) = cluster.leader(), cluster.followers()
    cluster.stop(lagging)
    cluster.put(b"k", b"acknowledged")
    cluster.crash(leader)
    cluster.wipe(wiped)
    cluster.launch(wiped)
    cluster.run_until(lambda: len(cluster.events(wiped, "bootstrapped")) == 2)
    cluster.launch(lagging)
    assert_refused(cluster, wiped)
    assert "has recorded another data directory" in cluster.events(wiped, "data_lost")[0]["reason"]
    cluster.launch(wiped)  # as a supervisor would
    assert_refused(cluster, wiped)
    cluster.start(leader)
    cluster.wait_in_service(lagging)
    assert cluster.get(b"k", lagging) == b"acknowledged"


def test_outdated_copy_cannot_help_a_lagging_member_to_lead_after_a_leader_change(cluster):
    leader, (outdated, lagging) = cluster.leader(), cluster.followers()
    copy = outdated.save_volume()
    cluster.world.network.cut(leader, lagging)
    cluster.world.network.cut(lagging, leader)
    cluster.put(b"k", b"acknowledged", outdated)
    cluster.run(seconds=3)  # for it to report its progress
    cluster.crash(leader, outdated)
    outdated.restore_volume(copy)
    cluster.launch(outdated)
    assert_refused(cluster, outdated)
    assert f"{lagging.id:x} saw it apply" in cluster.events(outdated, "data_lost")[0]["reason"]
    cluster.heal()
    cluster.start(leader)
    cluster.run_until(lambda: lagging.member.has_leader)
    assert cluster.get(b"k", lagging) == b"acknowledged"
