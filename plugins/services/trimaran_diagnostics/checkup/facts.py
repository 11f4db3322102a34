"""What `trimaran doctor` knows about a cluster, from whichever source.

Pure. None means that a value is unknown. Names, URLs and errors are as the servers sent them: escape them for output.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import ip_address
from typing import Final, NamedTuple
from urllib.parse import urlsplit

#: A bound of the sync histograms, and the closest one to the 0.25 s of the alert TrimaranDiskSlow.
SLOW_SYNC_S: Final = 0.256
#: Older events are not reported.
RECENT_S: Final = 900.0
#: Between the two readings: long enough for a healthy member to apply what was committed at the first.
INTERVAL_S: Final = 1.0
#: No role is expected to name this key, so a user who can read it is assumed to have read access to all keys.
ANY_KEY: Final = b"\x01trimaran-doctor"
#: Begins the version of a built-in plugin.
BUILT_IN: Final = "trimaran "


class Counters(NamedTuple):
    """Events in some period. A sync is a durable write to the Raft log or to the shared log."""

    leader_changes: int = 0
    syncs: int = 0
    slow_syncs: int = 0


class Earlier(NamedTuple):
    """The counters as they were `age_s` before a reading."""

    age_s: float
    counters: Counters


class Clock(NamedTuple):
    """A member's clock minus a reference that is the same for all members, and the uncertainty of that."""

    offset_s: float
    error_s: float


class Certificate(NamedTuple):
    """A certificate's validity period. `source` is "of FLAG" or "at URL". Times are Unix seconds."""

    source: str
    valid_from: float
    valid_until: float


class Listener(NamedTuple):
    """One that accepts connections without a certificate or key. `side` is "client" or "peer"."""

    side: str
    url: str

    @property
    def is_local(self) -> bool:
        try:
            host = urlsplit(self.url).hostname or ""
            return self.url.startswith("unix") or host == "localhost" or ip_address(host).is_loopback
        except ValueError:  # another host name, or an invalid URL
            return False


class Backup(NamedTuple):
    """A backup's status. `age_s` is that of the archive's newest point; None if this member has archived nothing."""

    age_s: float | None = None
    has_failed: bool = False
    interval_s: float = 0.0
    #: How long this member has not extended the archive. Unlike `age_s`, it does not depend on the time of day.
    lag_s: float = 0.0


class Listing(NamedTuple):
    """The members that one member has listed, in either of two readings."""

    cluster_id: int
    member_id: int
    listed: frozenset[int]


class Alarm(NamedTuple):
    member_id: int
    kind: str


@dataclass(frozen=True, slots=True)
class Reading:
    """A member's state at one moment. `at` is the reader's monotonic clock; `counters` count from the member's start."""

    at: float = 0.0
    version: str = ""
    order: str = "raft"
    has_leader: bool | None = None
    is_leader: bool = False
    are_writes_stalled: bool = False
    #: Why it refuses writes, and why it makes them wait.
    refusal: str = ""
    pause: str = ""
    is_repairing: bool = False
    repairs: int = 0
    #: How long the member's comparisons with the others have been incomplete.
    uncompared_s: float = 0.0
    committed: int | None = None
    applied: int | None = None
    size_bytes: int | None = None
    used_bytes: int | None = None
    #: The part of `used_bytes` that the member drops when a write needs the space.
    droppable_bytes: int = 0
    quota_bytes: int | None = None
    revision: int | None = None
    compact_revision: int | None = None
    keys: int | None = None
    is_compacting: bool | None = None
    uptime_s: float | None = None
    counters: Counters | None = None
    earlier: Earlier | None = None
    clock: Clock | None = None
    backup: Backup | None = None
    failing_tasks: Sequence[str] = ()
    settings: Mapping[str, str] = field(default_factory=dict)
    certificates: Sequence[Certificate] = ()
    listeners: Sequence[Listener] = ()
    #: The version of each plugin, by KIND.NAME.
    plugins: Mapping[str, str] = field(default_factory=dict)
    #: The wrappers that may encrypt the data, if the backup has no key.
    bypassed_wrappers: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class Member:
    """A member that responded, with two readings. They are the same if it responded only once."""

    id: int
    name: str
    first: Reading
    last: Reading
    allows_anonymous: bool = False


class Absent(NamedTuple):
    """A member that did not respond."""

    id: int
    name: str
    error: str
    has_started: bool = True


@dataclass(frozen=True, slots=True)
class Facts:
    """What the checks know about a cluster. `now` is in Unix seconds.

    Attributes:
        dead_endpoints: the errors of given endpoints that did not respond, except those of absent members.
        cluster_ids: by given endpoint.
        listings: by given endpoint, if several members of one cluster were given.
        own_certificates: the one that the command presents, if any.
        unchecked: what could not be examined, each with the reason.
    """

    now: float
    members: Sequence[Member]
    absent: Sequence[Absent] = ()
    alarms: Sequence[Alarm] = ()
    dead_endpoints: Mapping[str, str] = field(default_factory=dict)
    cluster_ids: Mapping[str, int] = field(default_factory=dict)
    listings: Mapping[str, Listing] = field(default_factory=dict)
    own_certificates: Sequence[Certificate] = ()
    unchecked: Sequence[str] = ()
