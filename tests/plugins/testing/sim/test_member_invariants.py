"""The known faults of the member are found from seeds, and only if they are switched on. No seed is pinned."""

import re
from dataclasses import replace
from itertools import count, islice

import pytest

from tests.plugins.testing.sim.plans import changes_members_during, writes_during_an_outage
from trimaran_client.requests import Get
from trimaran_testing.sim import known_faults
from trimaran_testing.sim.administration import PROCEDURES
from trimaran_testing.sim.plan import make_plan
from trimaran_testing.sim.plan_types import Features, RunSettings
from trimaran_testing.sim.run import run
from trimaran_testing.sim.script import MILD, scripted
from trimaran_testing.sim.violation import Violation

SETTINGS = RunSettings(members=3, seconds=36, order="raft", backup=False, recipes=False)
SEEDS_MAX = 20
#: By name: the plans that can show the fault, and its violation.
FAULTS = {
    known_faults.FAILED_WRITES_RAISE_NOSPACE: (writes_during_an_outage, r"raises NOSPACE.*; [1-9]\d* of its recent"),
    known_faults.MEMBER_IN_REPAIR_COUNTS: (changes_members_during("nearly full"), "quorum kept.*is repairing itself"),
    known_faults.STALLED_MEMBER_COUNTS: (changes_members_during("hung disk"), "quorum kept.*has a hung disk"),
    known_faults.MUTE_MEMBER_COUNTS: (changes_members_during("one way"), "quorum kept.*cannot dial the leader"),
}


@pytest.mark.long
@pytest.mark.parametrize("name", FAULTS)
def test_known_fault_is_found_only_if_it_is_switched_on(name):
    can_show, expected = FAULTS[name]
    settings = replace(SETTINGS, known_faults=(name,))
    seeds = islice((seed for seed in count() if can_show(make_plan(seed, settings))), SEEDS_MAX)
    failed = next((report for seed in seeds if (report := run(seed, settings)).violation), None)
    assert failed is not None
    assert re.search(expected, str(failed.violation))
    assert run(failed.plan.seed, SETTINGS).violation is None


def test_every_known_fault_of_the_member_is_tested():
    """One needs a request in the last moments of a stop. Too few seeds have that, so its test is scripted."""
    assert {*FAULTS, known_faults.STOP_BLAMES_PLUGIN} == set(known_faults.KNOWN_FAULTS) - set(
        known_faults.FOUND_BY_PROGRAMS
    )


WITH_CALLBACKS = {"features": Features(policy=True), "weather": replace(MILD, has_limits=True)}


def test_stopping_member_blames_its_authorizer():
    def stop_during_reads(*known):
        with scripted(1, known_faults=known, **WITH_CALLBACKS) as cluster:
            [host], keys = cluster.hosts, count()
            cluster.every(0.0002, lambda: cluster.send(Get(b"k%d" % next(keys)), host))
            cluster.stop(host)

    stop_during_reads()
    with pytest.raises(Violation, match="policy_plugin_failed"):
        stop_during_reads(known_faults.STOP_BLAMES_PLUGIN)


@pytest.mark.parametrize("procedure", PROCEDURES)
def test_procedure_reaches_its_end_without_faults(procedure):
    with scripted(3, **WITH_CALLBACKS) as cluster:
        cluster.run(seconds=6)  # a new cluster refuses every membership change
        cluster.fault("administration", cluster.leader(), detail=procedure)
        cluster.run_until(lambda: any("has completed the procedure" in line for line in cluster.world.lines), 10)
