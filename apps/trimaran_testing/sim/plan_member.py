"""Adds to a plan what the invariants of leases, alarms and membership changes need, clean stops, closed time, rare
requests, a forgotten --force-new-cluster, and links that prove an identity.

Each draw has a generator of its own, so a change to one leaves the others' random numbers as they are.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from random import Random
from typing import Final

from trimaran_testing.sim.administration import PROCEDURES
from trimaran_testing.sim.loop import SECOND_US
from trimaran_testing.sim.plan_types import MALFORMED, SHARED_LOG, Fault, Round, RunPlan

#: Faults that take a voter away for good. A cluster that also changes could lose its quorum with them.
_LOSSES: Final = ("lost volume", "malformed log", "older data")
#: After this time, a leader has noticed that a member is absent.
_NOTICED_US: Final = 3_500_000


def with_member_faults(plan: RunPlan) -> RunPlan:
    draws = {
        "identities": _with_identities,
        "stops": _with_stops,
        "quota": _with_small_quota,
        "changes": _with_risky_changes,
        "leases": _with_abandoned_leases,
        "closed": _with_closed_time,
        "requests": _with_rare_requests,
        "force": _with_forgotten_force,
    }
    for name, draw in draws.items():
        plan = draw(plan, Random(f"{name} {plan.seed} {plan.settings.members}"))
    return plan


def _adding(plan: RunPlan, faults: Iterable[Fault]) -> RunPlan:
    numbered = (replace(fault, number=number) for number, fault in enumerate(faults, len(plan.faults)))
    return replace(plan, faults=(*plan.faults, *numbered))


def _with_identities(plan: RunPlan, random: Random) -> RunPlan:
    """Sometimes add peer handshakes: short ones with `only_stalls`, whose promises assume a quick redial."""
    if plan.settings.order == SHARED_LOG or random.random() >= (0.6 if plan.settings.auto_join else 0.3):
        return plan
    handshake_us = 5_000 if plan.only_stalls else random.choice((5_000, 100_000, 400_000, 400_000))
    return replace(plan, weather=replace(plan.weather, handshake_us=handshake_us))


def _with_abandoned_leases(plan: RunPlan, random: Random) -> RunPlan:
    """Sometimes add abandoned leases. Some end during a storm, and others outlast several leaders."""
    faults = []
    for each in plan.rounds if random.random() < 0.6 else ():
        for _ in range(random.randint(1, 3)):
            at_us, ttl_s = random.randrange(each.begin_us, each.quiet_us), random.choice((2, 5, 12, 20, 30))
            faults.append(Fault(0, at_us, at_us, "abandoned lease", (random.randrange(plan.settings.members),), ttl_s))
    return _adding(plan, faults)


def _with_stops(plan: RunPlan, random: Random) -> RunPlan:
    faults = []
    for each in plan.rounds if not plan.only_stalls and random.random() < 0.3 else ():
        for _ in range(random.randint(1, 3)):
            at_us = random.randrange(each.begin_us, each.quiet_us - SECOND_US)
            faults.append(Fault(0, at_us, each.quiet_us - 1, "stop", (random.randrange(plan.settings.members),)))
    return _adding(plan, faults)


def _with_closed_time(plan: RunPlan, random: Random) -> RunPlan:
    """Sometimes stop all members of a shared log, and keep them down while the deadlines of some leases pass."""
    if plan.settings.order != SHARED_LOG or plan.only_stalls or random.random() >= 0.6:
        return plan
    faults, slots = [], tuple(range(plan.settings.members))
    for each in plan.rounds:
        at_us = random.randrange(each.begin_us, (each.begin_us + each.quiet_us) // 2)
        faults.append(Fault(0, at_us, at_us, "abandoned lease", (random.choice(slots),), random.choice((2, 5, 12))))
        stop_us, down_us = at_us + SECOND_US // 4, at_us + SECOND_US // 2
        if down_us < each.quiet_us:
            faults += [Fault(0, stop_us, down_us, "stop", (slot,)) for slot in slots]
            faults.append(Fault(0, down_us, each.quiet_us, "outage", slots))
    return _adding(replace(plan, weather=replace(plan.weather, is_embedded=random.random() < 0.8)), faults)


def _with_forgotten_force(plan: RunPlan, random: Random) -> RunPlan:
    """Sometimes add a "force" fault early in a quiet, when the members have found each other again."""
    if plan.settings.order == SHARED_LOG or plan.only_stalls or random.random() >= 0.2:
        return plan
    at_us = random.choice(plan.rounds).quiet_us + random.randrange(4 * SECOND_US, 6 * SECOND_US)
    return _adding(plan, [Fault(0, at_us, at_us, "force", (random.randrange(plan.settings.members),))])


def _with_rare_requests(plan: RunPlan, random: Random) -> RunPlan:
    """Sometimes add administration and queries, in or just after a storm. Bulk writes would not fit a small quota."""
    if plan.only_stalls or random.random() >= 0.5:
        return plan
    faults, storm = [], random.choice(plan.rounds)
    for procedure in PROCEDURES:
        at_us, slot = (
            random.randrange(storm.begin_us, storm.quiet_us + 5 * SECOND_US),
            random.randrange(plan.settings.members),
        )
        faults.append(Fault(0, at_us, at_us, "administration", (slot,), 0, procedure))
    if not plan.weather.quota_bytes and random.random() < 0.6:
        at_us = random.randrange(storm.begin_us, storm.quiet_us + 2 * SECOND_US)
        faults.append(Fault(0, at_us, at_us + 5 * SECOND_US, "queries", (), 100_000))
    weather = replace(plan.weather, has_limits=random.random() < 0.5, has_traces=random.random() < 0.3)
    return _adding(replace(plan, weather=weather), faults)


def _with_small_quota(plan: RunPlan, random: Random) -> RunPlan:
    """Sometimes set a small quota, and fill it with large writes, often while a majority is down."""
    if plan.only_stalls or random.random() >= 0.25:
        return plan
    quota_bytes, values = random.choice((400_000, 600_000)), random.choice((20, 40))
    weather = replace(
        plan.weather, quota_bytes=quota_bytes, value_bytes=quota_bytes // values, disarms=random.random() < 0.5
    )
    weather = replace(weather, keeps_history=random.random() < 0.4)
    faults, members = [], plan.settings.members
    for each in plan.rounds:
        at_us = each.begin_us + random.randrange(SECOND_US)
        has_outage = members > 1 and random.random() < 0.7
        full_after_us = (each.quiet_us - at_us) * (90 if has_outage else random.choice((30, 75))) // 100
        target = (random.randrange(members),) if has_outage or random.random() < 0.5 else ()
        faults.append(Fault(0, at_us, each.quiet_us, "large writes", target, full_after_us // values))
        if has_outage:
            majority = random.sample(range(members), (members + 1) // 2)
            faults.append(Fault(0, at_us, each.quiet_us, "outage", tuple(majority)))
    return _adding(replace(plan, weather=weather), faults)


def _with_risky_changes(plan: RunPlan, random: Random) -> RunPlan:
    """An operator changes the membership while a member has been absent for some time.

    That replaces the faults of the longest storm, because a leader that is often disturbed refuses every change.
    """
    settings = plan.settings
    is_fixed = settings.order == SHARED_LOG or settings.auto_join or any(each.kind in _LOSSES for each in plan.faults)
    is_checked = plan.weather.config.strict_reconfig_check and settings.members >= 3
    if is_fixed or plan.only_stalls or plan.weather.quota_bytes or not is_checked or random.random() >= 0.4:
        return plan
    storm = max(plan.rounds, key=lambda each: each.quiet_us - each.begin_us)
    kept = [fault for fault in plan.faults if not storm.begin_us <= fault.at_us < storm.quiet_us]
    return _adding(replace(plan, faults=()), (*kept, *_risky_changes(random, settings.members, storm)))


def _risky_changes(random: Random, members: int, storm: Round) -> Iterator[Fault]:
    at_us, until_us = storm.begin_us + random.randrange(SECOND_US), storm.quiet_us
    for slot in random.sample(range(members), (members - 1) // 2):
        kind, detail = random.choice(
            (("outage", ""), ("isolate", ""), ("one way", "mute"), ("hung disk", "log"), *[("nearly full", "")] * 4)
        )
        if kind == "nearly full":  # its repair has to wait for space
            yield Fault(0, at_us, at_us, "wrong bytes", (slot,), 0, MALFORMED)
        yield Fault(0, at_us, until_us - 1, kind, (slot,), 2_000 if kind == "nearly full" else 0, detail)
    for _ in range(random.randint(2, 4) if at_us + _NOTICED_US < until_us else 0):
        change_us = random.randrange(at_us + _NOTICED_US, until_us)
        detail = random.choice(("remove", "remove", "remove", "add", "promote"))
        yield Fault(0, change_us, change_us, "membership", (random.randrange(members),), 0, detail)
