"""The known faults of the member are found from seeds, and only if they are switched on. No seed is pinned."""

import re
from dataclasses import replace
from itertools import count, islice

import pytest

from tests.plugins.testing.sim.plans import changes_members_during, writes_during_an_outage
from trimaran_testing.sim import known_faults
from trimaran_testing.sim.plan import make_plan
from trimaran_testing.sim.plan_types import RunSettings
from trimaran_testing.sim.run import run

pytestmark = pytest.mark.long

SETTINGS = RunSettings(members=3, seconds=36, order="raft", backup=False, recipes=False)
SEEDS_MAX = 20
#: By name: the plans that can show the fault, and its violation.
FAULTS = {
    known_faults.FAILED_WRITES_RAISE_NOSPACE: (writes_during_an_outage, r"raises NOSPACE.*; [1-9]\d* of its recent"),
    known_faults.MEMBER_IN_REPAIR_COUNTS: (changes_members_during("nearly full"), "quorum kept.*is repairing itself"),
    known_faults.STALLED_MEMBER_COUNTS: (changes_members_during("hung disk"), "quorum kept.*has a hung disk"),
    known_faults.MUTE_MEMBER_COUNTS: (changes_members_during("one way"), "quorum kept.*cannot dial the leader"),
}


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
    """Except one that needs a request in the last moments of a stop, which too few seeds have."""
    assert {*FAULTS, known_faults.STOP_BLAMES_PLUGIN} == set(known_faults.KNOWN_FAULTS) - set(
        known_faults.FOUND_BY_PROGRAMS
    )
