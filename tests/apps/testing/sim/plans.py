"""Conditions on plans, by which tests choose the seeds that can show a fault."""

from itertools import count, pairwise

from trimaran_testing.sim.loop import SECOND_US
from trimaran_testing.sim.plan import make_plan


def seeds_with(settings, *kinds):
    """The seeds whose plans contain every one of these faults."""
    return (seed for seed in count() if {fault.kind for fault in make_plan(seed, settings).faults} >= {*kinds})


def writes_during_an_outage(plan):
    """For so long that writes time out before they could fill the quota."""
    writes = plan.weather.quota_bytes // (plan.weather.value_bytes or 1)
    return any(
        (fault.kind, after.kind) == ("large writes", "outage") and fault.value * writes > 8 * SECOND_US
        for fault, after in pairwise(plan.faults)
    )


def changes_members_during(kind):
    def has_such_a_change(plan):
        return any(
            (fault.kind, after.kind) == (kind, "membership")
            and fault.at_us + 3 * SECOND_US < after.at_us < fault.until_us
            for fault, after in pairwise(plan.faults)
        )

    return has_such_a_change
