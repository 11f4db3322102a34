"""Configuration of a member: its limits and the versions it reports. Plain values, validated elsewhere."""

from __future__ import annotations

from collections.abc import Callable, Container
from dataclasses import dataclass
from enum import Enum

from trimaran.api.checks import PEER_SCHEMES
from trimaran.member.base.gate import WriteGate

#: etcd's default for `--max-request-bytes`: 1.5 MiB.
MAX_REQUEST_BYTES = 3 * 512 * 1024
#: etcd's default for `--quota-backend-bytes`: 2 GiB.
QUOTA_BYTES = 2 * 1024**3
#: etcd's default for `--max-txn-ops`.
MAX_TXN_OPS = 128
#: etcd 3.6's default for `--snapshot-count`.
SNAPSHOT_COUNT = 10_000
#: etcd's default for `--snapshot-catchup-entries`: kept when the log is truncated, for followers that lag a little.
CATCH_UP_ENTRIES = 5_000
#: etcd's default for `--max-learners`.
LEARNERS_MAX = 1
#: Once an hour. etcd's check is off by default, so a divergence went undetected (post-mortem of 3.5).
CORRUPT_CHECK_S = 3600.0


class AutoCompactionMode(Enum):
    """The unit of `--auto-compaction-retention`: seconds of history, or revisions."""

    PERIODIC = "periodic"
    REVISION = "revision"


@dataclass(frozen=True, slots=True, kw_only=True)
class SharedSettings:
    """Fields of both MemberConfig and NodeConfig. Add a member's new setting here; theirs have fixed positions."""

    #: A Watch stream ends after this time, so that its client presents new credentials; 0 for never.
    stream_max_age_s: float = 0.0
    #: It drops history to stay within its quota, unless it `keeps_history`.
    auto_compact_when_full: bool = True
    #: It votes, but hands the leadership on.
    tiebreaker: bool = False
    #: An embedded or shared store, which has no operator and is often closed. No setting changes this.
    is_embedded: bool = False
    #: The retention was set to 0, so the member never compacts automatically.
    keeps_history: bool = False
    #: `auto_disarm_nospace` was set to false, so the member leaves the alarm raised.
    keeps_alarm: bool = False
    #: The member stands in for a program that may run an older release, so it raises the version only to the floor.
    #: No setting changes this.
    keeps_version: bool = False
    #: The member opens a closed store for commands, so it keeps its name and client URLs. No setting changes this.
    is_for_commands: bool = False
    #: A client of the directory's previous host is still running, and may hold a lock. No setting changes this.
    has_earlier_clients: bool = False
    #: When the directory's files were last changed before this run; 0 if that is unknown. No setting changes this.
    closed_second: int = 0
    #: The backup of a lone member closes it while another store owns the archive. No setting changes this.
    write_gate: WriteGate | None = None
    #: Called on a thread before a cluster or a shared log gets a new, empty store, which it refuses with a ConfigError.
    #: No setting changes this.
    before_creation: Callable[[], None] | None = None


@dataclass(frozen=True, slots=True)
class MemberConfig(SharedSettings):
    """A member's settings. Times are seconds, sizes bytes. `auto_compaction_retention` 0 means none."""

    name: str = "default"
    heartbeat_s: float = 0.1
    election_ticks: int = 10
    quota_bytes: int = QUOTA_BYTES
    max_request_bytes: int = MAX_REQUEST_BYTES
    max_txn_ops: int = MAX_TXN_OPS
    progress_notify_s: float = 600.0
    snapshot_count: int = SNAPSHOT_COUNT
    catch_up_entries: int = CATCH_UP_ENTRIES
    auto_compaction_mode: AutoCompactionMode = AutoCompactionMode.PERIODIC
    auto_compaction_retention: float = 0
    #: Refuse membership changes that would endanger the quorum.
    strict_reconfig_check: bool = True
    #: How many learners a cluster may have at a time.
    learners_max: int = LEARNERS_MAX
    #: Allowed schemes of peer URLs: etcd's, and those of the installed transports.
    peer_schemes: Container[str] = PEER_SCHEMES
    #: How often the leader compares the hashes of all members; 0 for never.
    corrupt_check_s: float = CORRUPT_CHECK_S
    #: Defragment a small, mostly empty store that cannot shrink in steps.
    auto_defragment: bool = True
    #: Clear the NOSPACE alarm when there is enough space again, even if the member keeps its history.
    auto_disarm_nospace: bool = False
    #: Whether it may have clients on other machines, directly or through other members.
    has_network: bool = True

    @property
    def compacts_when_full(self) -> bool:
        return self.auto_compact_when_full and not self.keeps_history

    @property
    def has_retention(self) -> bool:
        """Whether a retention was set, even if it is 0."""
        return self.keeps_history or self.auto_compaction_retention > 0

    @property
    def request_timeout_s(self) -> float:
        """How long a request may wait for its entry: etcd's 5 s for the disk plus two election timeouts."""
        return 5.0 + 2 * self.election_s

    @property
    def election_s(self) -> float:
        return self.election_ticks * self.heartbeat_s

    @property
    def min_lease_ttl_s(self) -> int:
        """The shortest lease granted: 1.5 election timeouts, rounded up, as in etcd: a lease outlives an election."""
        ticks = 3 * self.election_ticks // 2
        return -int(-(ticks * self.heartbeat_s) // 1)
