"""--force-new-cluster beside members that still work, and when it is left in the settings."""

import itertools

import pytest

from tests.apps.testing.sim.plans import seeds_with
from tests.system.mutations.inject import Mutation, mutated
from trimaran.runtime.cluster.new_cluster import working
from trimaran_testing.sim.plan_types import RunSettings
from trimaran_testing.sim.run import run
from trimaran_testing.sim.script import scripted

SETTINGS = RunSettings(3, order="raft", backup=False, recipes=False)


def refusal(cluster, host):
    cluster.configure(host, force_new_cluster=True)
    cluster.launch(host)
    return str(cluster.wait_for_error(host))


def recover(cluster):
    survivor, *lost = cluster.hosts
    cluster.put(b"k", b"v", survivor)
    cluster.crash(*cluster.hosts)
    for host in lost:
        cluster.world.leave(host)
    cluster.configure(survivor, force_new_cluster=True)
    cluster.start(survivor)
    return survivor


@pytest.mark.long
def test_drawn_flag_is_refused():
    reports = (run(seed, SETTINGS, trace=True) for seed in itertools.islice(seeds_with(SETTINGS, "force"), 8))
    for report in reports:
        assert report.violation is None
        if any("--force-new-cluster is refused" in line for line in report.trace):
            return
    pytest.fail("no member was started with the flag")


@pytest.mark.long
@pytest.mark.source
def test_simulator_detects_a_flag_that_is_obeyed():
    with mutated(Mutation("the others are ignored", working, "sorted(rosters.items())", "()")):
        found = (run(seed, SETTINGS).violation for seed in itertools.islice(seeds_with(SETTINGS, "force"), 8))
        assert next(filter(None, found)).invariant == "forcing"


@pytest.mark.parametrize("was_leader", [False, True])
def test_flag_is_refused_beside_a_majority_and_changes_nothing(was_leader):
    with scripted() as cluster:
        host = cluster.leader() if was_leader else cluster.followers()[0]
        cluster.crash(host)
        assert "is refused, because" in refusal(cluster, host)
        cluster.put(b"k", b"v", cluster.leader())
        cluster.configure(host, force_new_cluster=False)
        cluster.start(host)
        assert (cluster.get(b"k", host), len(cluster.members())) == (b"v", 3)


def test_minority_of_five_does_not_prevent_a_recovery():
    with scripted(5) as cluster:
        survivor, running, *lost = cluster.hosts
        cluster.check_converged()
        cluster.crash(survivor, *lost)
        cluster.run_until(lambda: not running.member.has_leader)
        cluster.configure(survivor, force_new_cluster=True)
        cluster.start(survivor)
        assert "by --force-new-cluster" in cluster.wait_for_event(running, "removed")["reason"]
        cluster.wait_for_error(running)


def test_repeated_flag_does_nothing_while_the_member_is_alone():
    with scripted() as cluster:
        survivor = recover(cluster)
        cluster.crash(survivor)
        cluster.start(survivor)
        assert [len(cluster.events(survivor, each)) for each in ("cluster_forced", "force_flag_ignored")] == [1, 1]
        assert cluster.get(b"k", survivor) == b"v"


def test_repeated_flag_is_refused_in_the_new_cluster_until_the_file_is_deleted():
    with scripted() as cluster:
        survivor = recover(cluster)
        cluster.start(added := cluster.add_member())
        cluster.put(b"k", b"new", survivor)
        cluster.crash(survivor, added)
        assert f"delete {survivor.data_dir / 'forced'} " in refusal(cluster, survivor)
        (survivor.data_dir / "forced").unlink()
        cluster.start(survivor)
        assert (cluster.get(b"k", survivor), len(cluster.members(survivor))) == (b"new", 1)


def test_file_of_a_former_member_is_ignored():
    with scripted() as cluster:
        (cluster.hosts[0].data_dir / "forced").write_text("member 1\ncluster 2\n")
        assert cluster.events(recover(cluster), "cluster_forced")


def test_flag_is_refused_without_data():
    with scripted() as cluster:
        cluster.wipe(host := cluster.followers()[0])
        assert "has no data" in refusal(cluster, host)
        assert len(cluster.members(cluster.leader())) == 3


async def token(program):
    async with program.client.lock("lock") as lock:
        return lock.fencing_token


def test_tokens_leap_once_and_every_later_member_has_the_new_base():
    with scripted() as cluster:
        before = cluster.run_program(token)
        survivor, *lost = cluster.hosts
        cluster.check_converged()
        cluster.crash(*cluster.hosts)
        for host in lost:
            cluster.world.leave(host)
        cluster.configure(survivor, force_new_cluster=True)
        cluster.start(survivor)
        forced = cluster.run_program(token)
        assert forced > before + 1_000_000_000

        cluster.crash(survivor)
        cluster.start(survivor)  # the flag is still there
        cluster.start(added := cluster.add_member(learner=True))
        assert forced < cluster.run_program(token) < forced + 10
        cluster.check_converged()
        assert added.member.machine.token_base.value == survivor.member.machine.token_base.value
