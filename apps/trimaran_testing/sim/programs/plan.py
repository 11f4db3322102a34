"""Adds programs and their faults to a plan. A generator of its own leaves the rest as it is.

In a run with `recipes`, programs replace the clients, because the checks of the history need to know every write. In
some other runs, programs make the requests of some clients, which are recorded as usual.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, fields, replace
from random import Random
from typing import Final

from trimaran_testing.sim.loop import SECOND_US
from trimaran_testing.sim.plan_types import LAST_QUIET_US, SHARED_LOG, STOPPED, Fault, PlannedClient, Round, RunPlan

#: The `access` of a program that connects to the members. That of an embedded one is its member's address.
REMOTE: Final = "remote"
#: Until a client has noticed a silent connection: up to two intervals between pings, and the wait for a reply.
NOTICED_US: Final = 17 * SECOND_US
#: This fault's value is the percentage of packets after which one HTTP/2 stream of their connection is reset.
RESET_STREAMS: Final = "reset streams"
RECORDED_ROLES: Final = ("keys", "transactions", "history", "leases", "holder")
#: Programs that use the same keys. Each draws its role from one of the tuples.
_Team = tuple[tuple[str, ...], ...]
#: A run has one team of each group.
_HOLDING: Final[tuple[_Team, ...]] = (
    (("lock",),) * 3,
    (("lock",), ("lock",), ("lock service",)),
    (("lock service",),) * 3,
    (("election", "election service"), ("election", "election service"), ("observer", "observer service")),
    (("election service",), ("election service",), ("observer", "observer service")),
    (("semaphore",),) * 3,
    (("read-write lock",),) * 2,
    (("double barrier",),) * 3,
    (("work queue",),) * 2,
)
_OTHERS: Final[tuple[_Team, ...]] = (
    (("writer",), ("cache",), ("resolver",), ("live value",)),
    (("writer",), ("cache", "resolver"), ("watch",), ("ordered",)),
    (("writer",), ("mirror",), ("ordered", "operator")),
    (("barrier",),) * 2,
    (("queue",),) * 2,
    (("counter",),) * 2,
    (("leasing",),) * 2,
    (("session",),) * 2,
)
_FOLLOWERS: Final = ("cache", "resolver", "live value", "watch")
_DAMAGE: Final = ("wrong bytes", "older state", "divergence")


def name_of(client: PlannedClient) -> str:
    return f"client {client.number}"


def has_wrong_clock(plan: RunPlan) -> bool:
    return any(fault.kind.endswith("wall clock") for fault in plan.faults)


def are_patient(plan: RunPlan) -> bool:
    """Whether its programs outlast a member's long pause: they know every member, wait long, and have long TTLs."""
    return Random(f"patient programs {plan.seed}").random() < 0.4


@dataclass(frozen=True, slots=True)
class Habits:
    """What the asyncio programs of a run do. Each run has only some, so that one fault does not hide all others."""

    cancels_all: bool = False
    uses_task_groups: bool = False
    awaits_in_finally: bool = False
    revokes_leases: bool = False
    keeps_queues_short: bool = False
    drops_generators: bool = False


def habits_of(plan: RunPlan) -> Habits:
    random = Random(f"habits {plan.seed}")
    return Habits(*(random.random() < 0.5 for _ in fields(Habits)))


def with_programs(plan: RunPlan) -> RunPlan:
    random, wanted = Random(f"programs {plan.seed} {plan.settings.members}"), plan.settings
    drawn = random.random()
    has_recipes = (wanted.asyncio or drawn < 0.4) if wanted.recipes is None else wanted.recipes
    has_asyncio = Random(f"asyncio {plan.seed}").random() < 0.5 if wanted.asyncio is None else wanted.asyncio
    plan = replace(plan, settings=replace(wanted, recipes=has_recipes, asyncio=has_asyncio))
    if has_recipes:
        plan = _with_recipes(plan, random)
    elif (wanted.asyncio or drawn > 0.8) and not plan.only_stalls:
        plan = replace(plan, clients=tuple(_maybe_program(plan, client, random) for client in plan.clients))
    else:
        return plan
    first = max((fault.number for fault in plan.faults), default=-1) + 1
    added = [replace(fault, number=number) for number, fault in enumerate(_faults(plan, random), first)]
    return replace(plan, faults=(*plan.faults, *added))


def _with_recipes(plan: RunPlan, random: Random) -> RunPlan:
    holding = random.choice(_HOLDING)
    if Random(f"periodic {plan.seed}").random() < 1 / len(_HOLDING):  # drawn apart, so that most seeds keep their plans
        holding = (("periodic job",),) * 3
    roles = [random.choice(each) for team in (holding, random.choice(_OTHERS)) for each in team]
    think_us = random.choice((150_000, 400_000, 800_000))
    clients = [PlannedClient(number, role, think_us, _access(plan, role, random)) for number, role in enumerate(roles)]
    kinds = dict.fromkeys(fault.kind for fault in plan.faults)
    # In a full storm, the cluster is often down, and then little can race in a client.
    share = 1 if plan.only_stalls else random.choice((0, 0.2) if are_patient(plan) else (0.2, 1))
    kept = [kind for kind in kinds if kind in _DAMAGE or random.random() < share]
    # The recipes require clocks that run at the same rate.
    faults = tuple(fault for fault in plan.faults if fault.kind in kept and fault.kind != "drift")
    return replace(plan, clients=tuple(clients), faults=faults)


def _maybe_program(plan: RunPlan, client: PlannedClient, random: Random) -> PlannedClient:
    is_program = client.role in RECORDED_ROLES and random.random() < 0.6
    return replace(client, access=_access(plan, client.role, random)) if is_program else client


def _access(plan: RunPlan, role: str, random: Random) -> str:
    """An embedded program prefers a member that will be damaged, because a repair ends its watches."""
    damaged = [fault.members[0] for fault in plan.faults if fault.kind in _DAMAGE and fault.value != STOPPED]
    if random.random() >= (0.7 if damaged and role in _FOLLOWERS else 0.2):
        return REMOTE
    return f"m{random.choice(damaged or range(plan.settings.members))}"


def _faults(plan: RunPlan, random: Random) -> Iterator[Fault]:
    names = [name_of(client) for client in plan.clients if client.access == REMOTE]
    share = 0.1 if are_patient(plan) else 0.5
    kinds = [kind for kind in FAULT_VALUES if kind != RESET_STREAMS and random.random() < share]
    if plan.settings.asyncio and random.random() < 0.5:
        kinds.append(RESET_STREAMS)
    for each in plan.rounds if names and kinds else ():
        for _ in range(random.randint(2, 8)):
            yield from _fault(plan, each, random.choice(kinds), random.choice(names), random)
    for each in plan.rounds if names and not plan.only_stalls else ():
        if random.random() < 0.8:
            yield _follower_pause(each, random.choice(names[:2]), random)
    # A renewal through a distant shared log is slow already.
    is_slow = plan.settings.order == SHARED_LOG and plan.weather.latency_us[0] > 100
    for client in plan.clients:
        if client.role == "session" and client.access == REMOTE and not is_slow and random.random() < 0.5:
            at_us = plan.rounds[0].begin_us
            yield Fault(0, at_us, at_us, "distance", (), random.randrange(200_000, 900_000), name_of(client))


def _follower_pause(storm: Round, name: str, random: Random) -> Fault:
    """Often long enough for the program to repeat its request elsewhere."""
    at_us = storm.begin_us + random.randrange(SECOND_US)
    kind = random.choice(("follower pauses at request", "follower pauses during call"))
    return Fault(0, at_us, storm.quiet_us - 1, kind, (), random.randrange(4 * SECOND_US, 16 * SECOND_US), name)


#: The values of each kind of fault.
FAULT_VALUES: Final = {
    "stalled requests": (0,),
    "stalled responses": (0,),
    "slow responses": (200_000, 900_000, 2_500_000),
    "lost responses": (1,),
    "slow lookups": (300_000, 6 * SECOND_US),
    "broken streams": (0,),
    "silent streams": (0,),
    RESET_STREAMS: (5, 30),
    "paused program": (0,),
    "killed program": (0,),
    "program's wall clock": (-100_000, -20, 20, 100_000),
}


def _fault(plan: RunPlan, storm: Round, kind: str, name: str, random: Random) -> Iterator[Fault]:
    at_us = random.randrange(storm.begin_us, storm.quiet_us)
    until_us = min(storm.quiet_us - 1, at_us + random.randrange(50_000, 9 * SECOND_US))
    members = (random.randrange(plan.settings.members),) if "stalled" in kind and random.random() < 0.6 else ()
    if kind != "silent streams" or at_us + NOTICED_US < plan.settings.seconds * SECOND_US - LAST_QUIET_US:
        yield Fault(0, at_us, until_us, kind, members, random.choice(FAULT_VALUES[kind]), name)
