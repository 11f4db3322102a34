"""The plan of one run, made before it starts: the conditions, the clients, and every fault with its time.

A plan depends only on the seed and the settings. Conditions and rates differ between seeds: each fault is frequent in
some runs and absent in others (swarm testing). A run has rounds: a storm with faults, then a long quiet in which the
cluster must recover. The last quiet is longer, so that everything outstanding can arrive.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from random import Random

from trimaran.disk.space import RESERVE_BYTES
from trimaran.member.base.config import MemberConfig
from trimaran_testing.sim.guard import BOUNDARIES, FAILURES
from trimaran_testing.sim.loop import SECOND_US
from trimaran_testing.sim.plan_member import with_member_faults
from trimaran_testing.sim.plan_types import (
    DESTINATION_FAULTS,
    LAST_QUIET_US,
    MALFORMED,
    SECONDS,
    SHARED_LOG,
    STOPPED,
    Fault,
    Features,
    PlannedClient,
    Round,
    RunPlan,
    RunSettings,
    Weather,
)
from trimaran_testing.sim.programs.plan import with_programs
from trimaran_testing.sim.storage_faults import CALLS, STARTING_CALLS
from trimaran_testing.sim.wrong_bytes import CHANGES

#: The time before the first storm.
_CALM_US = 3 * SECOND_US
#: When a new cluster has been connected for long enough to accept another member.
_HEALTHY_US = 6 * SECOND_US
_DEFAULTS = RunSettings()


def make_plan(seed: int, settings: RunSettings = _DEFAULTS) -> RunPlan:
    # `random` hashes text seeds with SHA-512, so they give the same numbers everywhere, and different ones for
    # different seeds.
    random = Random(f"plan {seed} {settings.members}")
    settings = _with_order(random, settings)
    features = _features(random, settings)
    weather = _weather(random, settings)
    rounds = _rounds(random, settings)
    clients = _clients(random)
    faults = _Faults(random, settings, weather, rounds).make(features)
    features = replace(features, small_cache=random.random() < 0.5)
    features = replace(features, state_cache=random.random() < 0.6 and settings.order == SHARED_LOG)
    plan = RunPlan(seed, settings, weather, rounds, clients, faults, settings.seconds * SECOND_US, features)
    plan = replace(plan, faults=faults + _StorageFaults(plan).make())
    return with_programs(with_member_faults(_with_backup(_with_stalls(plan))))


def _with_backup(plan: RunPlan) -> RunPlan:
    """Adds the faults of its destination, and clocks that jump, and often jump back."""
    random, settings, faults = Random(f"backup plan {plan.seed}"), plan.settings, list(plan.faults)
    drawn = random.random() < 0.25
    settings = replace(settings, backup=drawn if settings.backup is None else settings.backup)
    details = [each for each in DESTINATION_FAULTS if random.random() < 0.6]
    for each in plan.rounds if settings.backup else ():
        for _ in range(random.randint(2, 7)):
            at_us, until_us = sorted([random.randrange(each.begin_us, each.quiet_us) for _ in range(2)])
            if details and random.random() < 0.7:
                detail = random.choice(details)
                faults.append(Fault(len(faults), at_us, until_us, "destination", (), random.randrange(2), detail))
                continue
            who, jump_s = (
                (random.randrange(settings.members),),
                random.choice((-30_000_000, -3600, -20, 20, 3600, 10**6)),
            )
            faults.append(Fault(len(faults), at_us, at_us, "wall clock", who, jump_s))
            if random.random() < 0.6:
                faults.append(Fault(len(faults), until_us, until_us, "wall clock", who, -jump_s))
    return replace(plan, settings=settings, faults=tuple(faults))


def _with_stalls(plan: RunPlan) -> RunPlan:
    """Adds stalls to a plan, or replaces its faults by them. A generator of its own leaves the rest as it is."""
    random, settings = Random(f"stalls {plan.seed} {plan.settings.members}"), plan.settings
    slice_keys, window_bytes = random.choice((0, 0, 1, 12)), random.choice((0, 0, 1))
    plan = replace(plan, weather=replace(plan.weather, slice_keys=slice_keys, window_bytes=window_bytes))
    drawn, faults = random.random(), list(plan.faults)
    if drawn < 0.2 and settings.order != SHARED_LOG:
        adds_learner = ("membership", _HEALTHY_US, "add learner")
        faults = [
            each for each in faults if (each.kind, each.at_us, each.detail) == adds_learner or each.kind == "compact"
        ]
        late = [PlannedClient(len(plan.clients) + n, "last minute", 0) for n in range(3)]
        plan = replace(plan, only_stalls=True, clients=(*plan.clients, *late))
    elif drawn > 0.6:
        return plan
    for each in plan.rounds:
        at_us = each.begin_us + random.randrange(SECOND_US, (each.quiet_us - each.begin_us) // 2)
        victim = () if random.random() < 0.6 else (random.randrange(settings.members),)
        kind, value, detail = random.choice(
            (
                *(("hung disk", 0, "log state snapshot"), ("hung disk", 0, "log"), ("hung disk", 0, "state")),
                ("slow disks", random.choice((300_000, 1_500_000, 2_500_000)), ""),
                *(("paused loop", random.randrange(200_000, 700_000), ""), ("paused loop", 7 * SECOND_US, "")),
                ("broken links", 400_000, ""),
            )
        )
        faults.append(Fault(0, at_us, each.quiet_us - 1, kind, victim, value, detail))
    return replace(plan, faults=tuple(replace(fault, number=number) for number, fault in enumerate(faults)))


def _with_order(random: Random, settings: RunSettings) -> RunSettings:
    drawn = random.random()
    if settings.order:
        return settings
    if drawn < 0.2 and not settings.auto_join and not settings.storage:
        return replace(settings, order=SHARED_LOG)
    return replace(
        settings, order="raft", auto_join=settings.auto_join or (drawn > 0.8 and settings.seconds >= SECONDS)
    )


def _features(random: Random, settings: RunSettings) -> Features:
    has_fixed_members = settings.order == SHARED_LOG or settings.auto_join
    features = Features(
        encrypted=random.random() < 0.25 and "encrypted" not in settings.wrappers,
        auth=random.random() < 0.3,
        policy=random.random() < 0.25,
        audit=random.random() < 0.25,
        learners=random.random() < 0.3 and not has_fixed_members,
        compaction=random.random() < 0.4,
    )
    audit_first, stream_age = random.random() < 0.5, random.random() < 0.5
    return replace(features, audit_first=audit_first and features.audit, stream_age=stream_age and features.auth)


def _weather(random: Random, settings: RunSettings) -> Weather:
    near = random.random() < 0.7
    latency = (100, random.choice((600, 2_000, 8_000))) if near else (random.randrange(2_000, 20_000), 40_000)
    config = MemberConfig(
        name="sim",
        snapshot_count=random.choice((5, 20, 60, 200, 1_000)),
        catch_up_entries=random.choice((0, 0, 5, 30, 100)),
        corrupt_check_s=random.choice((5.0, 15.0, 40.0)),
        progress_notify_s=random.choice((1.0, 5.0, 30.0)),
        learners_max=2,
        strict_reconfig_check=random.random() < 0.8,
    )
    # A forwarded renewal passes through a shared log several times. With a distant log, that takes up to a second.
    shortest_timeout_s = 2 if settings.order == SHARED_LOG and not near else 1
    return Weather(
        config=config,
        pre_vote=random.random() < 0.85,
        tick_advance=random.random() < 0.5,
        in_place=random.random() < 0.5,
        prompt_links=random.random() < 0.85,
        cuts_drop=random.random() < 0.6,
        latency_us=latency,
        disk_us=(100, random.choice((300, 1_500, 10_000))),
        stream_bytes_per_s=random.choice((1_000, 50_000, 20_000_000)),
        drift_ppm=random.choice((0, 200, 20_000)),
        client_timeout_us=random.choice((shortest_timeout_s, 3, 8)) * SECOND_US,
    )


def _rounds(random: Random, settings: RunSettings) -> tuple[Round, ...]:
    end_us = settings.seconds * SECOND_US
    begin_us, rounds = _CALM_US, []
    while True:
        storm_us, quiet_us = random.randint(6, 14) * SECOND_US, random.randint(14, 22) * SECOND_US
        # If the remaining time is too short for another round, it is added to this round's quiet.
        if begin_us + storm_us + quiet_us + 8 * SECOND_US + LAST_QUIET_US > end_us:
            rounds.append(Round(begin_us, min(begin_us + storm_us, end_us - LAST_QUIET_US - 4 * SECOND_US), end_us))
            return tuple(rounds)
        rounds.append(Round(begin_us, begin_us + storm_us, begin_us + storm_us + quiet_us))
        begin_us += storm_us + quiet_us


def _clients(random: Random) -> tuple[PlannedClient, ...]:
    if random.random() < 0.15:  # an idle cluster: no write gets it going again after a fault
        roles = ["holder", *random.choices(("holder", "watches"), k=random.randint(1, 3))]
    else:
        others = ("keys", "transactions", "leases", "holder", "watches", "history")
        roles = ["keys", "keys", *random.choices(others, k=random.randint(2, 5))]
    think_us = random.choice((60_000, 250_000, 800_000))
    return tuple(PlannedClient(number, role, think_us) for number, role in enumerate(roles))


class _Faults:
    """Creates the faults of all storms. In each run, each kind has its own rate, which is often zero."""

    def __init__(self, random: Random, settings: RunSettings, weather: Weather, rounds: Sequence[Round]) -> None:
        self._random = random
        self._members = settings.members
        self._is_shared = settings.order == SHARED_LOG
        self._auto_join = settings.auto_join
        self._weather = weather
        self._rounds = rounds
        self._made: list[Fault] = []

    def make(self, features: Features) -> tuple[Fault, ...]:
        random = self._random
        known: tuple[Callable[[int, int], None], ...] = (
            self._crash, self._crash, self._lag, self._pause, self._cut, self._one_way, self._partition, self._flap, self._noise,
            self._slow_disk, self._disk_fails, self._clock, self._transfer, self._membership, self._compact, self._care,
            self._snapshots_break, self._impatience, self._reigns, self._slow_link, self._slow_worker, self._nearly_full,
        )  # fmt: skip
        if self._is_shared:
            known = tuple(kind for kind in known if kind != self._nearly_full)  # these members have no data disk
            known += (self._log_restarts, self._log_lags, self._long_pause)
        elif self._auto_join:
            known = (*(kind for kind in known if kind != self._membership), self._lost_volume, self._impostor)
            known += (self._wipe,) * 4
        elif random.random() < 0.25:  # a cluster that also shrinks could lose its quorum with one volume
            known = (*(kind for kind in known if kind != self._membership), self._lost_volume, self._lost_volume)
        elif random.random() < 0.25:
            known += (self._leaders_leave, self._leaders_leave)
        else:
            known += (self._newcomer_leads, self._newcomer_leads)
        if features.learners and self._lost_volume not in known:
            self._add(_HEALTHY_US, _HEALTHY_US, "membership", (0,), 0, "add learner")
        kinds = [(kind, random.choice((1, 2, 5))) for kind in known if random.random() < 0.5]
        for each in self._rounds if kinds else ():
            # It needs several seconds in which nothing else goes wrong.
            if any(kind == self._newcomer_leads for kind, _ in kinds) and random.random() < 0.3:
                self._newcomer_leads(each.begin_us, each.quiet_us)
                continue
            for _ in range(random.randint(3, 14)):
                kind = random.choices([kind for kind, _ in kinds], [rate for _, rate in kinds])[0]
                at_us = random.randrange(each.begin_us, each.quiet_us)
                kind(at_us, each.quiet_us)
        for each in self._rounds if features.encrypted else ():
            at_us = random.randrange(each.begin_us, each.quiet_us)
            self._add(at_us, at_us, "rotate key")
        for each in self._rounds if random.random() < 0.3 else ():
            at_us = random.randrange(each.begin_us, each.quiet_us)
            self._add(at_us, at_us, "diagnose")
        self._made.sort(key=lambda fault: fault.at_us)
        return tuple(replace(fault, number=number) for number, fault in enumerate(self._made))

    def _add(
        self, at_us: int, until_us: int, kind: str, members: Sequence[int] = (), value: int = 0, detail: str = ""
    ) -> None:
        self._made.append(Fault(0, at_us, until_us, kind, tuple(members), value, detail))

    def _someone(self) -> int:
        return self._random.randrange(self._members)

    def _until(self, at_us: int, quiet_us: int, longest_us: int = 6 * SECOND_US) -> int:
        return min(quiet_us, at_us + self._random.randrange(50_000, longest_us))

    def _crash(self, at_us: int, quiet_us: int) -> None:
        random = self._random
        victims = random.sample(range(self._members), random.choice((1, 1, 1, min(2, self._members), self._members)))
        boundary = random.choice(("now", *BOUNDARIES))
        for victim in victims:
            self._add(
                at_us, self._until(at_us, quiet_us), "crash", (victim,), random.choice((1, 1, 2, 5, 20)), boundary
            )

    def _lag(self, at_us: int, quiet_us: int) -> None:
        """A member is cut off until it needs a snapshot, and may die while it installs the snapshot."""
        random, victim = self._random, self._someone()
        back_us = min(quiet_us, at_us + random.randint(2, 6) * SECOND_US)
        self._add(at_us, back_us, "isolate", (victim,))
        boundary = random.choice(("install.before", "install.state", "install.log", "log.torn", "state.synced"))
        if random.random() < 0.5:
            self._add(back_us - 1, quiet_us, "crash", (victim,), 1, boundary)
        else:
            self._add(back_us - 1, quiet_us, "slow worker", (victim,), 400_000, random.choice(("log", "state")))

    def _newcomer_leads(self, at_us: int, quiet_us: int) -> None:
        self._add(min(quiet_us, max(at_us, _HEALTHY_US)), quiet_us, "newcomer leads", (self._someone(),))

    def _lost_volume(self, at_us: int, quiet_us: int) -> None:
        lag_us = self._random.randrange(500_000, 3 * SECOND_US)
        if at_us + lag_us < quiet_us:
            self._add(at_us, min(quiet_us, at_us + lag_us + 6 * SECOND_US), "lost volume", (), lag_us)

    def _wipe(self, at_us: int, _quiet_us: int) -> None:
        self._add(at_us, at_us, "wipe", (self._someone(),))

    def _impostor(self, at_us: int, _quiet_us: int) -> None:
        self._add(at_us, at_us, "impostor", (self._someone(),))

    def _log_restarts(self, at_us: int, quiet_us: int) -> None:
        detail = self._random.choice(("crash", "failover"))
        self._add(at_us, self._until(at_us, quiet_us), "log restarts", (), 0, detail)

    def _log_lags(self, at_us: int, quiet_us: int) -> None:
        """Appends wait for the standby, which catches up, or takes over without them."""
        until_us = self._until(at_us, quiet_us, 10 * SECOND_US)
        self._add(at_us, until_us, "log lags")
        if self._random.random() < 0.5:
            self._log_restarts(until_us - 1, quiet_us)

    def _long_pause(self, at_us: int, quiet_us: int) -> None:
        """Long enough for a shared log to choose another leader, and for that one to renew leases."""
        until_us = min(quiet_us, at_us + self._random.randint(5, 9) * SECOND_US)
        self._add(at_us, until_us, "pause", (self._someone(),))

    def _leaders_leave(self, at_us: int, quiet_us: int) -> None:
        """One leader after another removes itself, while a follower may die after a few more messages."""
        for each_us in range(at_us, quiet_us, 3 * SECOND_US):
            messages = self._random.choice((0, 1, 2, 2, 3))
            self._add(each_us, each_us, "membership", (self._someone(),), messages, "remove leader")

    def _impatience(self, at_us: int, quiet_us: int) -> None:
        random = self._random
        who = random.sample(range(self._members), random.randint(1, self._members))
        every_us = random.choice((30_000, 150_000, 700_000))
        self._add(at_us, self._until(at_us, quiet_us, 4 * SECOND_US), "impatience", who, every_us)

    def _reigns(self, at_us: int, quiet_us: int) -> None:
        reign_us = self._random.choice((20_000, 60_000, 200_000))
        self._add(at_us, quiet_us, "short reigns", (), reign_us)

    def _pause(self, at_us: int, quiet_us: int) -> None:
        self._add(at_us, self._until(at_us, quiet_us, 4 * SECOND_US), "pause", (self._someone(),))

    def _cut(self, at_us: int, quiet_us: int) -> None:
        """Cut off one member from all others."""
        self._add(at_us, self._until(at_us, quiet_us), "isolate", (self._someone(),))

    def _one_way(self, at_us: int, quiet_us: int) -> None:
        detail = self._random.choice(("deaf", "mute"))
        until_us = min(quiet_us, 2 * self._until(at_us, quiet_us) - at_us)  # long enough for lost_leader.py
        self._add(at_us, until_us, "one way", (self._someone(),), 0, detail)

    def _partition(self, at_us: int, quiet_us: int) -> None:
        """Two halves, a ring in which each member sees only its neighbours, or two halves with one bridge."""
        random = self._random
        order = random.sample(range(self._members), self._members)
        detail = random.choice(("halves", "ring", "bridge"))
        self._add(at_us, self._until(at_us, quiet_us), "partition", order, random.randint(1, self._members), detail)

    def _flap(self, at_us: int, quiet_us: int) -> None:
        if self._members < 2:
            return
        pair = self._random.sample(range(self._members), 2)
        self._add(at_us, self._until(at_us, quiet_us), "flap", pair, self._random.randrange(20_000, 900_000))

    def _noise(self, at_us: int, quiet_us: int) -> None:
        detail = self._random.choice(("loss", "twice", "disorder", "late"))
        value = self._random.choice((5, 50, 300)) * (1_000 if detail == "late" else 1)
        self._add(at_us, self._until(at_us, quiet_us, 10 * SECOND_US), "noise", (), value, detail)

    def _slow_disk(self, at_us: int, quiet_us: int) -> None:
        value = self._random.choice((20_000, 150_000, 1_500_000))
        self._add(at_us, self._until(at_us, quiet_us), "slow disk", (self._someone(),), value)

    def _slow_worker(self, at_us: int, quiet_us: int) -> None:
        random = self._random
        worker, value = random.choice(("log", "state", "snapshot")), random.choice((150_000, 1_500_000))
        self._add(at_us, self._until(at_us, quiet_us, 10 * SECOND_US), "slow worker", (self._someone(),), value, worker)

    def _slow_link(self, at_us: int, quiet_us: int) -> None:
        self._add(at_us, quiet_us, "slow link", (), self._random.choice((100, 1_000)))

    def _nearly_full(self, at_us: int, quiet_us: int) -> None:
        free_bytes = self._random.choice((2_000, RESERVE_BYTES + 2_000, RESERVE_BYTES + 50_000))
        self._add(at_us, self._until(at_us, quiet_us, 10 * SECOND_US), "nearly full", (self._someone(),), free_bytes)

    def _disk_fails(self, at_us: int, quiet_us: int) -> None:
        detail = self._random.choice(FAILURES)
        self._add(at_us, self._until(at_us, quiet_us), "disk fails", (self._someone(),), 0, detail)

    def _clock(self, at_us: int, quiet_us: int) -> None:
        random = self._random
        if random.random() < 0.3:
            self._add(at_us, at_us, "wall clock", (self._someone(),), random.randrange(-100_000, 100_000))
        elif self._weather.drift_ppm:
            drift = random.randint(-self._weather.drift_ppm, self._weather.drift_ppm)
            self._add(at_us, quiet_us, "drift", (self._someone(),), drift)

    def _transfer(self, at_us: int, _quiet_us: int) -> None:
        self._add(at_us, at_us, "transfer", (self._someone(),))

    def _membership(self, at_us: int, quiet_us: int) -> None:
        random = self._random
        detail = random.choice(("add", "add learner", "promote", "remove", "replace"))
        self._add(at_us, at_us, "membership", (self._someone(),), 0, detail)
        if detail == "add learner" and random.random() < 0.8:
            self._add(min(quiet_us, at_us + 3 * SECOND_US), at_us, "membership", (self._someone(),), 0, "promote")

    def _compact(self, at_us: int, _quiet_us: int) -> None:
        self._add(at_us, at_us, "compact", (self._someone(),), self._random.choice((0, 1, 10, 50)))

    def _care(self, at_us: int, _quiet_us: int) -> None:
        detail = self._random.choice(("defragment", "hash", "snapshot", "status"))
        self._add(at_us, at_us, "care", (self._someone(),), 0, detail)

    def _snapshots_break(self, at_us: int, quiet_us: int) -> None:
        self._add(at_us, self._until(at_us, quiet_us), "snapshots break")


#: Adds a fault of a member, at a time, in a round.
_StorageKind = Callable[[int, int, Round], None]


class _StorageFaults:
    """Adds storage errors and damage to a plan. With a generator of its own, it leaves the rest of the plan as it is."""

    def __init__(self, plan: RunPlan) -> None:
        self._plan = plan
        self._random = Random(f"storage faults {plan.seed} {plan.settings.members}")
        self._made: list[Fault] = []

    def make(self) -> tuple[Fault, ...]:
        plan, random = self._plan, self._random
        kinds = [kind for kind in self._possible() if random.random() < 0.6]
        for each in plan.rounds if kinds and random.random() < 0.9 else ():
            for kind in random.choices(kinds, k=random.randint(1, 4)):
                kind(random.randrange(plan.settings.members), random.randrange(each.begin_us, each.quiet_us), each)
        self._made.sort(key=lambda fault: fault.at_us)
        return tuple(replace(fault, number=number) for number, fault in enumerate(self._made, len(plan.faults)))

    def _possible(self) -> list[_StorageKind]:
        plan, is_shared = self._plan, self._plan.settings.order == SHARED_LOG
        if is_shared and not plan.features.state_cache:
            return []
        if plan.settings.members < 3:  # no member is a minority
            return [self._error]
        kinds: list[_StorageKind] = [self._error, self._error]
        kinds += [self._wrong_bytes, self._wrong_bytes, self._wrong_bytes, self._older_state]
        if is_shared:
            return kinds
        if plan.weather.config.corrupt_check_s <= 5:  # a comparison must follow within the same quiet
            kinds.append(self._divergence)
        # A member that refuses to start is lost, and a cluster that also changes could then lose its quorum.
        if not any(fault.kind in ("membership", "newcomer leads") for fault in plan.faults):
            kinds += [self._malformed_log, self._older_data]
        return kinds

    def _add(self, at_us: int, until_us: int, kind: str, member: int, value: int = 0, detail: str = "") -> None:
        self._made.append(Fault(0, at_us, until_us, kind, (member,), value, detail))

    def _later(self, at_us: int, storm: Round) -> int:
        return self._random.randint(at_us, min(at_us + 6 * SECOND_US, storm.quiet_us - 1))

    def _soon_after(self, storm: Round) -> int:
        return storm.quiet_us + self._random.randint(2 * SECOND_US, 3 * SECOND_US)

    def _error(self, member: int, at_us: int, storm: Round) -> None:
        """With a reason to make the call, if it is rare."""
        random = self._random
        call, is_lasting = random.choice(CALLS), random.random() < 0.4
        until_us = self._later(at_us, storm) if is_lasting else storm.quiet_us
        passes = random.choice((1, 1, 2, 8)) if call in ("get", "scan", "snapshot.read", "size", "revision") else 1
        self._add(at_us, until_us, "storage error", member, passes, f"{call} {'lasting' if is_lasting else 'once'}")
        if call in STARTING_CALLS:
            self._add(at_us, at_us, "crash", member, 1, "now")
        elif call in ("install", "reset"):
            self._add(at_us, self._later(at_us, storm), "isolate", member)
        elif care := {"snapshot": "snapshot", "snapshot.read": "snapshot", "defragment": call, "revisions": "hash"}.get(
            call
        ):
            self._add(at_us, at_us, "care", member, 0, care)

    def _wrong_bytes(self, member: int, at_us: int, storm: Round) -> None:
        random, until_us = self._random, self._later(at_us, storm)
        change = random.choice((*CHANGES, MALFORMED, MALFORMED))
        self._add(at_us, until_us, "wrong bytes", member, random.choice((0, STOPPED)), change)
        self._afterwards(member, until_us, storm)

    def _older_state(self, member: int, at_us: int, storm: Round) -> None:
        until_us = self._later(at_us, storm)
        self._add(at_us, until_us, "older state", member, STOPPED if until_us % 2 else 0)
        self._afterwards(member, until_us, storm)

    def _afterwards(self, member: int, damaged_us: int, storm: Round) -> None:
        """Something reads the damage, and the member may die during its repair."""
        random = self._random
        at_us = random.randint(damaged_us, min(damaged_us + SECOND_US, storm.quiet_us - 1))
        if random.random() < 0.3:
            self._add(at_us, at_us, "transfer", member)
        elif random.random() < 0.6:
            self._add(at_us, at_us, "care", member, 0, random.choice(("hash", "snapshot", "defragment")))
        if random.random() < 0.3:
            boundary = random.choice(("open", "install.before", "install.state", "install.log", "state.synced"))
            self._add(at_us, storm.quiet_us, "crash", member, random.choice((1, 1, 2)), boundary)

    def _divergence(self, member: int, _at_us: int, storm: Round) -> None:
        at_us = self._soon_after(storm)
        self._add(at_us, at_us, "divergence", member, 0, self._random.choice(("lease", "user", "role")))

    def _malformed_log(self, member: int, at_us: int, _storm: Round) -> None:
        self._add(at_us, at_us, "malformed log", member)

    def _older_data(self, member: int, at_us: int, storm: Round) -> None:
        self._add(at_us, self._soon_after(storm), "older data", member)
