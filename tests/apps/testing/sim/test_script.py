"""The interface with which tests script the simulator."""

import pytest

from trimaran.api import errors
from trimaran_client.data.requests import Put
from trimaran_client.data.values import PutResult
from trimaran_client.remote.failures import NotSent
from trimaran_testing.sim.plan_types import SHARED_LOG
from trimaran_testing.sim.script import scripted
from trimaran_testing.sim.violation import Violation


def test_example_in_the_header():
    with scripted(members=3) as cluster:
        leader = cluster.leader()
        cluster.hang_disk(leader)
        cluster.send(Put(b"k", b"v"), cluster.followers()[0])
        cluster.run(seconds=3)
        assert cluster.leader() is not leader


@pytest.mark.parametrize("settings", [{}, {"auto_join": True}, {"order": SHARED_LOG}], ids=str)
def test_crashed_member_stays_down_until_the_script_starts_it(settings):
    with scripted(clients=["keys"], **settings) as cluster:
        host = cluster.followers()[0]
        cluster.crash(host)
        cluster.put(b"key", b"v")
        cluster.run(seconds=5)
        with pytest.raises(NotSent):
            cluster.get(b"key", host)
        cluster.start(host)
        cluster.put(b"after", b"v", host)
        assert cluster.get(b"after", host) == b"v"
        cluster.check_converged()


@pytest.mark.parametrize("fault", ["pause", "isolate", "partition"])
def test_fault_lasts_until_it_is_healed(fault):
    with scripted() as cluster:
        leader = cluster.leader()
        getattr(cluster, fault)(leader)
        cluster.run(seconds=5)
        cluster.put(b"k", b"v")
        assert leader.member.store.revision == 1
        cluster.heal()
        cluster.run_until(lambda: leader.member.store.revision == 2)


def test_call_raises_the_error_of_the_member():
    with scripted(members=1) as cluster:
        cluster.slow_disk(cluster.leader(), delay_s=10)
        with pytest.raises(errors.Timeout):
            cluster.put(b"k", b"v")


def test_wait_is_bounded_and_shows_the_trace():
    with pytest.raises(Violation, match="still false after 2 s") as caught, scripted(members=1) as cluster:
        cluster.run_until(lambda: False, within_s=2)
    assert "m0 starts" in caught.value.__notes__[0]


def fail_a_write(cluster):
    leader = cluster.leader()
    cluster.fail_disk(leader)
    cluster.send(Put(b"k", b"v"), leader)
    cluster.run(seconds=1)
    return leader


def test_error_of_a_member_is_a_violation_unless_the_script_waits_for_it():
    with scripted(members=1) as cluster:
        assert "Input/output error" in str(cluster.wait_for_error(fail_a_write(cluster)))
    with pytest.raises(Violation, match="m0 has stopped"), scripted(members=1) as cluster:
        fail_a_write(cluster)


def test_history_is_checked_at_the_end():
    def lose_a_write(cluster):
        (host,) = cluster.hosts
        recorder = cluster.world.recorder
        operation = recorder.invoke(1, host.slot, Put(b"k", b"never sent"), cluster.world.loop.now_us)
        recorder.ok(operation, cluster.world.loop.now_us, 2, PutResult(0))
        assert cluster.get(b"k") is None

    with pytest.raises(Violation, match="real time"), scripted(members=1) as cluster:
        lose_a_write(cluster)
