"""Adds programs and their faults to a plan. A generator of its own leaves the rest as it is.

In a run with `recipes`, programs replace the clients, because the checks of the history need to know every write. In
some other runs, programs make the requests of some clients, which are recorded as usual.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from random import Random
from typing import Final

from trimaran_testing.sim.loop import SECOND_US
from trimaran_testing.sim.plan_types import LAST_QUIET_US, SHARED_LOG, Fault, PlannedClient, Round, RunPlan

#: The `access` of a program that connects to the members. That of an embedded one is its member's address.
REMOTE: Final = "remote"
#: Until a client has noticed a silent connection: up to two intervals between pings, and the wait for a reply.
NOTICED_US: Final = 17 * SECOND_US
RECORDED_ROLES: Final = ("keys", "transactions", "history", "leases", "holder")
#: Programs that use the same keys. Each draws its role from one of these tuples.
_TEAMS: Final[tuple[tuple[tuple[str, ...], ...], ...]] = (
    (("lock",), ("lock",), ("lock", "lock service")),
    (("lock service",), ("lock service",), ("lock", "lock service")),
    (("election", "election service"), ("election", "election service"), ("observer", "observer service")),
    (("semaphore",),) * 3,
    (("read-write lock",),) * 2,
    (("barrier",),) * 2,
    (("double barrier",),) * 3,
    (("queue",),) * 2,
    (("work queue",),) * 2,
    (("counter",),) * 2,
    (("leasing",),) * 2,
    (("writer",), ("cache",), ("resolver", "live value")),
    (("writer",), ("watch", "mirror", "cache"), ("ordered", "operator")),
    (("session",),) * 2,
)
_DAMAGE: Final = ("wrong bytes", "older state", "divergence")


def name_of(client: PlannedClient) -> str:
    return f"client {client.number}"


def with_programs(plan: RunPlan) -> RunPlan:
    random = Random(f"programs {plan.seed} {plan.settings.members}")
    drawn = random.random()
    has_recipes = drawn < 0.4 if plan.settings.recipes is None else plan.settings.recipes
    plan = replace(plan, settings=replace(plan.settings, recipes=has_recipes))
    if has_recipes:
        plan = _with_recipes(plan, random)
    elif drawn > 0.8 and not plan.only_stalls:
        plan = replace(plan, clients=tuple(_maybe_program(plan, client, random) for client in plan.clients))
    else:
        return plan
    first = max((fault.number for fault in plan.faults), default=-1) + 1
    added = [replace(fault, number=number) for number, fault in enumerate(_faults(plan, random), first)]
    return replace(plan, faults=(*plan.faults, *added))


def _with_recipes(plan: RunPlan, random: Random) -> RunPlan:
    roles = [random.choice(each) for team in random.sample(_TEAMS, 2) for each in team]
    think_us = random.choice((150_000, 400_000, 800_000))
    clients = [PlannedClient(number, role, think_us, _access(plan, random)) for number, role in enumerate(roles)]
    # The recipes require clocks that run at the same rate.
    faults = [fault for fault in plan.faults if fault.kind != "drift"]
    for each in () if plan.only_stalls else plan.rounds:
        at_us = random.randint(each.begin_us, max(each.begin_us, each.quiet_us - 7 * SECOND_US))
        until_us = min(each.quiet_us, at_us + random.choice((2, 4, 7, 9)) * SECOND_US)
        if random.random() < 0.5:  # long enough for a client to give up on the member
            number = max((fault.number for fault in faults), default=-1) + 1
            faults.append(Fault(number, at_us, until_us, "pause", (random.randrange(plan.settings.members),)))
    return replace(plan, clients=tuple(clients), faults=tuple(faults))


def _maybe_program(plan: RunPlan, client: PlannedClient, random: Random) -> PlannedClient:
    is_program = client.role in RECORDED_ROLES and random.random() < 0.6
    return replace(client, access=_access(plan, random)) if is_program else client


def _access(plan: RunPlan, random: Random) -> str:
    """An embedded program prefers a member that will be damaged."""
    if random.random() < 0.7:
        return REMOTE
    damaged = [fault.members[0] for fault in plan.faults if fault.kind in _DAMAGE]
    return f"m{random.choice(damaged or range(plan.settings.members))}"


def _faults(plan: RunPlan, random: Random) -> Iterator[Fault]:
    names = [name_of(client) for client in plan.clients if client.access == REMOTE]
    kinds = [kind for kind in _KINDS if random.random() < 0.5]
    for each in plan.rounds if names and kinds else ():
        for _ in range(random.randint(2, 8)):
            yield from _fault(plan, each, random.choice(kinds), random.choice(names), random)
    # A renewal through a distant shared log is slow already.
    is_slow = plan.settings.order == SHARED_LOG and plan.weather.latency_us[0] > 100
    for client in plan.clients:
        if client.role == "session" and client.access == REMOTE and not is_slow and random.random() < 0.5:
            at_us = plan.rounds[0].begin_us
            yield Fault(0, at_us, at_us, "distance", (), random.randrange(200_000, 900_000), name_of(client))


#: The values of each kind of fault.
_KINDS: Final = {
    "stalled requests": (0,),
    "stalled responses": (0,),
    "slow responses": (200_000, 900_000, 2_500_000),
    "lost responses": (1,),
    "slow lookups": (300_000, 6 * SECOND_US),
    "broken streams": (0,),
    "silent streams": (0,),
    "paused program": (0,),
    "killed program": (0,),
    "program's wall clock": (-100_000, -20, 20, 100_000),
}


def _fault(plan: RunPlan, storm: Round, kind: str, name: str, random: Random) -> Iterator[Fault]:
    at_us = random.randrange(storm.begin_us, storm.quiet_us)
    until_us = min(storm.quiet_us - 1, at_us + random.randrange(50_000, 9 * SECOND_US))
    members = (random.randrange(plan.settings.members),) if "stalled" in kind and random.random() < 0.6 else ()
    if kind != "silent streams" or at_us + NOTICED_US < plan.settings.seconds * SECOND_US - LAST_QUIET_US:
        yield Fault(0, at_us, until_us, kind, members, random.choice(_KINDS[kind]), name)
