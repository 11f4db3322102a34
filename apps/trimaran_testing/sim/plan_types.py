"""What a run's plan consists of. plan.py draws it.

`RunPlan.only` removes parts, which is how a failing run is shortened; `Kept` is its text form for the command line.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, fields, replace
from typing import Any

from trimaran.member.base.config import MemberConfig
from trimaran_testing.sim.known_faults import KNOWN_FAULTS
from trimaran_testing.sim.loop import SECOND_US

#: The time between the last client request and the end.
LAST_QUIET_US = 16 * SECOND_US
#: The default length of a run, in simulated seconds.
SECONDS = 60
#: The order of members that share a log; the simulator has one in memory.
SHARED_LOG = "shared-log"
#: The detail of a fault "wrong bytes" after which the store cannot be read or opened.
MALFORMED = "malformed"
#: The value of a fault that damages a member while it is stopped.
STOPPED = 1
#: The details of a fault "destination". The last two may hit a file of changes only if its value is 1.
DESTINATION_FAULTS = ("fails", "hangs", "is full", "loses a file", "damages a file")


@dataclass(frozen=True, slots=True)
class RunSettings:
    """With an empty `storage`, the simulator's own disk is used. `order` is a consensus plugin, or SHARED_LOG.

    `seconds` is the simulated length of a run. With `auto_join`, members start with `--initial-cluster-state auto`.
    With an empty `order`, each seed draws Raft, Raft with automatic join, or the shared log. If `backup` is None, it
    draws whether there is a continuous backup, and if `recipes` is None, whether its clients are programs that use the
    recipes. `known_faults` names the draws and invariants to switch on, although the product fails them.
    `asyncio` says whether remote programs use asyncio or trio; if it is true, `recipes` defaults to true.
    """

    members: int = 5
    seconds: int = SECONDS
    storage: str = ""
    order: str = ""
    wrappers: tuple[str, ...] = ()
    plugin_options: Mapping[str, Mapping[str, Any]] | None = None
    auto_join: bool = False
    backup: bool | None = None
    recipes: bool | None = None
    known_faults: tuple[str, ...] = ()
    asyncio: bool | None = None

    def __post_init__(self) -> None:
        if not 1 <= self.members <= 9:
            raise ValueError(f"{self.members} members; the simulator runs 1 to 9")
        if self.auto_join and (self.order == SHARED_LOG or self.seconds < SECONDS):
            raise ValueError(f"auto join needs a consensus plugin, and runs of at least {SECONDS} seconds")
        if self.seconds < 30:
            raise ValueError(f"{self.seconds} seconds; a run needs at least 30")
        for name in self.known_faults:
            if name not in KNOWN_FAULTS:
                raise ValueError(f"unknown fault {name!r}; the known faults are: {', '.join(KNOWN_FAULTS)}")

    def looks_for(self, known_fault: str) -> bool:
        """Whether the draws and invariants that find this fault are switched on."""
        assert known_fault in KNOWN_FAULTS, f"{known_fault} has been fixed: remove this condition"
        return known_fault in self.known_faults

    def __reduce__(self) -> tuple[type[RunSettings], tuple[Any, ...]]:
        """For sending it to another process: frozen and compiled classes cannot be unpickled field by field."""
        plugins = (self.storage, self.order, self.wrappers, self.plugin_options)
        choices = (self.auto_join, self.backup, self.recipes, self.known_faults, self.asyncio)
        return RunSettings, (self.members, self.seconds, *plugins, *choices)


@dataclass(frozen=True, slots=True)
class Weather:
    """The conditions of a whole run. Ranges are (low, high)."""

    config: MemberConfig
    pre_vote: bool
    tick_advance: bool
    in_place: bool
    """Whether short writes of the log are made inside the turn."""
    prompt_links: bool
    """Whether links can send inside the turn."""
    cuts_drop: bool
    """Whether messages of the consensus are lost during a cut, instead of waiting for its end."""
    latency_us: tuple[int, int]
    disk_us: tuple[int, int]
    stream_bytes_per_s: int
    drift_ppm: int
    """The maximum error of all clocks."""
    client_timeout_us: int
    slice_keys: int = 0
    """If not 0, the length of the slices in which entries are applied, so that short entries pause too."""
    window_bytes: int = 0
    """If not 0, the limit of proposals in flight, so that few requests have to queue too."""
    handshake_us: int = 0
    """If not 0, links between members prove an identity, as with TLS, and a handshake takes up to this long."""
    quota_bytes: int = 0
    """If not 0, a small space quota."""
    value_bytes: int = 0
    """The size of the large values that fill it. No request is much larger."""
    disarms: bool = False
    """Whether members clear their NOSPACE alarms automatically, even if they keep their history."""
    keeps_history: bool = False
    """Whether members refuse a write that does not fit, instead of dropping history."""
    is_embedded: bool = False
    """Whether the members of a shared log are embedded, so that closed time counts for all leases."""
    has_limits: bool = False
    """Whether requests pass the checks of callbacks.py and the plugin `limits`. Only an operator's mistakes fail them."""
    has_traces: bool = False
    """Whether members trace the stages of requests."""


@dataclass(frozen=True, slots=True)
class Features:
    """The optional parts of a run's nodes; features.py turns them into settings."""

    encrypted: bool = False
    auth: bool = False
    policy: bool = False
    audit: bool = False
    audit_first: bool = False
    """Writes are acknowledged only when they are in the audit log."""
    stream_age: bool = False
    """Watch streams are ended every few seconds."""
    learners: bool = False
    """A learner is added at the start."""
    compaction: bool = False
    """Automatic compaction, after which the stores shrink."""
    small_cache: bool = False
    """The value cache has space for only a few values."""
    state_cache: bool = False
    """Members over a shared log cache their state on disk."""

    def __str__(self) -> str:
        return " ".join(field.name for field in fields(self) if getattr(self, field.name))


@dataclass(frozen=True, slots=True)
class PlannedClient:
    """`role` is the client's kind of work (clients.py); `think_us` is its average pause between two requests.

    With an `access`, it is a program that uses the real client in that way (programs/).
    """

    number: int
    role: str
    think_us: int
    access: str = ""


@dataclass(frozen=True, slots=True)
class Fault:
    """`members` are slots, from 0; slots after the first members are for those that join.

    `value` depends on the kind.
    """

    number: int
    at_us: int
    until_us: int
    kind: str
    members: tuple[int, ...] = ()
    value: int = 0
    detail: str = ""

    def __str__(self) -> str:
        who = " ".join(f"m{slot}" for slot in self.members)
        span = f"{self.at_us / SECOND_US:.3f}" + (
            f"-{self.until_us / SECOND_US:.3f}" if self.until_us > self.at_us else ""
        )
        return f"[{span} s] fault {self.number}: {self.kind} {who} {self.detail} {self.value or ''}".rstrip()


@dataclass(frozen=True, slots=True)
class Round:
    """A storm from `begin_us` to `quiet_us`, then a quiet until `end_us`."""

    begin_us: int
    quiet_us: int
    end_us: int


@dataclass(frozen=True, slots=True)
class Kept:
    """The remaining part of a plan: faults and clients by number, and the end of the run. None means all."""

    faults: frozenset[int] | None = None
    clients: frozenset[int] | None = None
    until_us: int | None = None

    def __str__(self) -> str:
        parts = []
        if self.faults is not None:
            parts.append("faults=" + _ranges(self.faults))
        if self.clients is not None:
            parts.append("clients=" + _ranges(self.clients))
        if self.until_us is not None:
            parts.append(f"until={self.until_us}")
        return ";".join(parts) or "all"

    @classmethod
    def parse(cls, text: str) -> Kept:
        """Raises ValueError."""
        kept = cls()
        for part in text.split(";") if text != "all" else ():
            name, _, value = part.partition("=")
            if name == "faults":
                kept = replace(kept, faults=_numbers(value))
            elif name == "clients":
                kept = replace(kept, clients=_numbers(value))
            elif name == "until":
                kept = replace(kept, until_us=int(value))
            else:
                raise ValueError(
                    f"{part!r} is not one of faults=, clients=, until=: pass --replay exactly as a failed run printed it"
                )
        return kept


@dataclass(frozen=True, slots=True)
class RunPlan:
    seed: int
    settings: RunSettings
    weather: Weather
    rounds: tuple[Round, ...]
    clients: tuple[PlannedClient, ...]
    faults: tuple[Fault, ...]
    until_us: int
    features: Features = Features()
    only_stalls: bool = False
    """No fault makes a member disappear, or a link for long: see stalls.py."""

    def only(self, kept: Kept) -> RunPlan:
        return replace(
            self,
            faults=tuple(each for each in self.faults if kept.faults is None or each.number in kept.faults),
            clients=tuple(each for each in self.clients if kept.clients is None or each.number in kept.clients),
            until_us=self.until_us if kept.until_us is None else min(self.until_us, kept.until_us),
        )


def _ranges(numbers: frozenset[int]) -> str:
    """0-3,7"""
    parts: list[list[int]] = []
    for number in sorted(numbers):
        if parts and parts[-1][-1] == number - 1:
            parts[-1][1:] = [number]
        else:
            parts.append([number])
    return ",".join("-".join(map(str, part)) for part in parts)


def _numbers(text: str) -> frozenset[int]:
    found: set[int] = set()
    for part in text.split(",") if text else ():
        first, _, last = part.partition("-")
        found.update(range(int(first), int(last or first) + 1))
    return frozenset(found)
