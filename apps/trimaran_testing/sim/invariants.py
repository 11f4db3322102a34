"""Conditions that must always be true inside a cluster: Raft's five properties, and our own.

Checks every turn of every member, and raises Violation for the first error. What clients saw is checked separately,
from the history. Costs nothing if nothing was applied.
Source: Raft paper, figure 3; thesis 10.2.1 (what is committed is durable on a quorum).
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.revision import Revision
from trimaran.order import ConfState, Entry, Role
from trimaran.raft.quorum import VoteResult, conf_vote
from trimaran.state import meta
from trimaran_testing.sim.alarms import AlarmCauses
from trimaran_testing.sim.applied_records import AppliedRecords
from trimaran_testing.sim.guard import DurableLog
from trimaran_testing.sim.lease_deadlines import LeaseDeadlines
from trimaran_testing.sim.lost_leader import LostLeaders
from trimaran_testing.sim.reconfiguration import Reconfigurations
from trimaran_testing.sim.reign import Absence, Reign
from trimaran_testing.sim.rpc import Compact
from trimaran_testing.sim.violation import Violation

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host
    from trimaran_testing.sim.world import World

#: For rounding errors, and a tick.
_CHECKPOINT_SLACK_S = 0.2
#: After the last fault, the time until every node has started again, and has noticed that its disk has space.
_SETTLED_US = 1_500_000
#: The client number under which automatic compactions are recorded.
_COMPACTOR = 4_000


class _ReignChecks(NamedTuple):
    reign: Reign
    leases: LeaseDeadlines
    changes: Reconfigurations


class InvariantObserver:
    """Observes all members.

    Attributes:
        committed: all entries that any member has applied, by index from 1.
        leaders: the leader of each term.
        crowned: called with each new leader.
        removed: the members whose removal any member has applied.
        incarnations_index: an entry by which the incarnations of all members were recorded; 0 until then.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self.committed: list[Entry] = []
        self.leaders: dict[int, int] = {}
        self.incarnations_index = 0
        self.crowned: list[Callable[[Host], None]] = []
        self.removed: set[int] = set()
        # By member: the logs that it has had. An acknowledgement stays valid if the volume is lost afterwards.
        self._logs: dict[int, dict[DurableLog, None]] = {}
        # By receiver: the term and the time of the last snapshot that was begun, and whether it was delivered.
        self._snapshots: dict[str, tuple[int, int, bool]] = {}
        self._compacted = 0
        self._lost_leaders = LostLeaders(world)
        self._reigns: dict[Host, _ReignChecks] = {}
        self.alarms = AlarmCauses(world)
        # For each committed entry: the highest term of a member that first applied it or an earlier entry.
        self._seen_in: list[int] = []
        self._records: dict[tuple[int, int], Revision] = {}
        self._applied_records = AppliedRecords()
        # By index and term: the term of the entry before it, if known, and the entry.
        self._written: dict[tuple[int, int], tuple[int | None, Entry]] = {}

    # A member's roles.

    def started(self, host: Host) -> None:
        """What it has applied must have been applied by a member before."""
        self.alarms.started(host)
        if self._world.is_shared:
            return
        self._logs.setdefault(host.id, {})[host.durable] = None
        host.conf_before = host.consensus.conf
        index = host.member.machine.applied_index
        if index > len(self.committed):
            raise Violation("state machine safety", f"{host} starts with entry {index}, which no member has applied")

    def logged(self, host: Host, event: str, values: Mapping[str, Any]) -> None:
        """The node has written a line to its log."""
        if event == "role":
            self.role(host, Role[values["role"].upper()])
        elif event in ("snapshot_begun", "snapshot_sent") and "peer" in values:
            self._snapshot_progress(host, values["peer"], delivered=event == "snapshot_sent")
        elif (event == "task_failed" and "traceback" in values) or event in (
            "policy_plugin_failed",
            "observer_failed",
            "auth_plugin_failed",
            "service_failed",
            "peer_misbehaved",
        ):
            raise Violation("no unexpected failure", f"{host} logs {event}: {values}")
        self._world.logged(host, event, values)
        self.alarms.logged(host, event, values)

    def _snapshot_progress(self, leader: Host, peer: str, *, delivered: bool) -> None:
        """Without faults, one snapshot is enough: the leader keeps the entries that follow it."""
        world, term = self._world, leader.member.order.term
        term_before, began_us, was_delivered = self._snapshots.get(peer, (0, 0, False))
        self._snapshots[peer] = (term_before, began_us, True) if delivered else (term, world.loop.now_us, False)
        was_calm = world.calm_since_us is not None and began_us > world.calm_since_us + _SETTLED_US
        if not delivered and was_delivered and was_calm and term == term_before:
            raise Violation("catching up", f"{leader} sends {peer} another snapshot, although the last one has arrived")

    def role(self, host: Host, role: Role) -> None:
        term = host.member.order.term
        self._reigns.pop(host, None)  # over a shared log, a member may lead the same term again
        if role is not Role.LEADER:
            return
        before = self.leaders.setdefault(term, host.id)
        if before != host.id:
            raise Violation("election safety", f"term {term} has two leaders, {before:x} and {host}")
        if not self._world.is_shared:
            self._leader_completeness(host)
        for hear in self.crowned:
            hear(host)

    def _leader_completeness(self, host: Host) -> None:
        """An entry committed in an earlier term is in the log of every later leader.

        As logs match, the last one is enough.
        """
        log = host.consensus
        index = bisect_left(self._seen_in, log.term)
        if index < log.first_index:
            return
        entry = self.committed[index - 1]
        if index > log.last_index or log.term_at(index) != entry.term:
            has = f"entry {log.term_at(index)}/{index}" if index <= log.last_index else f"{log.last_index} entries"
            raise Violation(
                "leader completeness",
                f"{host} leads term {log.term} with {has}, and entry {entry.term}/{index} was committed before",
            )

    # What a member applies.

    def turned(self, host: Host) -> None:
        """Called in each turn, before responses are sent."""
        member, world = host.member, self._world
        self._applied_records.collect(host, member.store)
        if host.node.replica.failed or host.is_repairing:
            return
        world.stalls.check_leases(host)
        if member.is_leader:
            self._leads(host)
        if not world.is_shared:
            self._lost_leaders.check(host)
        if member.machine is not host.machine_before or member.machine.applied_index != host.seen_applied:
            (self._applied_shared if world.is_shared else self.applied)(host)
            self.alarms.applied(host)
            if world.backup is not None:
                world.backup.applied(host)
        drops_history = world.weather.quota_bytes > 0 and not world.weather.keeps_history
        if (world.plan.features.compaction or drops_history) and member.store.compact_revision > self._compacted:
            self._compacted = member.store.compact_revision
            world.recorder.invoke(_COMPACTOR, host.slot, Compact(self._compacted), world.loop.now_us)

    def _leads(self, host: Host) -> None:
        checks = self._reigns.get(host)
        if checks is None or not checks.reign.is_current:
            reign = Reign(host)
            checks = self._reigns[host] = _ReignChecks(reign, LeaseDeadlines(reign), Reconfigurations(reign))
        has_ticked = checks.reign.advance()
        checks.changes.turned()
        checks.leases.turned()
        if has_ticked:
            checks.leases.ticked()

    def missing(self) -> Mapping[int, Absence]:
        """The members that the present leader must not count on when it checks a membership change."""
        leader = self._world.leader()
        checks = self._reigns.get(leader) if leader is not None else None
        return checks.changes.missing() if checks is not None and checks.reign.is_current else {}

    def _applied_shared(self, host: Host) -> None:
        machine = host.member.machine
        index = machine.applied_index
        if machine is host.machine_before and index < host.seen_applied:
            raise Violation("state machine safety", f"{host} went back from entry {host.seen_applied} to {index}")
        if index > self._world.shared_log.last:
            raise Violation("state machine safety", f"{host} has applied entry {index}, which the log does not have")
        host.machine_before, host.seen_applied = machine, index
        self.checkpoints(host)

    def applied(self, host: Host) -> None:
        """Called after a turn in which the member has applied entries or installed a snapshot."""
        member = host.member
        log, index = host.consensus, host.consensus.applied
        if member.machine is not host.machine_before:
            host.machine_before = member.machine
        elif index < host.seen_applied:
            raise Violation("state machine safety", f"{host} went back from entry {host.seen_applied} to {index}")
        self._compare(host, log.tail(host.seen_applied, index))
        start = log.first_index - 1
        if 0 < start <= len(self.committed) and log.term_at(start) != self.committed[start - 1].term:
            raise Violation("log matching", f"{host}'s log starts after {log.term_at(start)}/{start}, not as committed")
        if index > len(self.committed):
            raise Violation("state machine safety", f"{host} has applied entry {index} of unknown origin")
        if member.machine.applied_index != index and log.installing is None:
            raise Violation("state machine safety", f"{host}: state at {member.machine.applied_index}, log at {index}")
        host.seen_applied, host.conf_before = index, log.conf
        members = member.machine.members
        self.removed.update(other.id for other in self._world.hosts if members.is_removed(other.id))
        if not self.incarnations_index and len(members) and all(each.incarnation for each in members.all()):
            self.incarnations_index = index
        self.checkpoints(host)

    def checkpoints(self, host: Host) -> None:
        """A successor gives each lease its checkpointed time. That must not be less than this leader has promised."""
        member = host.member
        lessor = member.machine.lessor
        if not member.lease_timers.primary or member.machine.applied_term != member.order.term:
            return
        for lease in lessor.all():
            promised_s = lease.expiry - member.lease_timers.now
            if 0 < lease.remaining < promised_s - member.config.election_s - _CHECKPOINT_SLACK_S:
                raise Violation(
                    "lease: checkpoint",
                    f"{host} has promised lease {lease.id} another {promised_s:.1f} s, and the log has {lease.remaining} s",
                )

    def _compare(self, host: Host, entries: Sequence[Entry]) -> None:
        committed = self.committed
        first_new: Entry | None = None
        for entry in entries:
            if entry.index <= len(committed):
                if committed[entry.index - 1] != entry:
                    raise Violation(
                        "state machine safety", f"{host} applied {entry!r}, and another {committed[entry.index - 1]!r}"
                    )
            elif entry.index != len(committed) + 1:
                raise Violation("state machine safety", f"{host} applied entry {entry.index} after {len(committed)}")
            else:
                first_new = first_new or entry
                committed.append(entry)
                seen = host.consensus.term
                self._seen_in.append(max(seen, self._seen_in[-1]) if self._seen_in else seen)
        if first_new is not None:
            self._durable(host, committed[-1])

    def _durable(self, host: Host, entry: Entry) -> None:
        """An applied entry may be acknowledged, so it must be durable on a quorum.

        As logs match, the last entry is enough. Any member's view of the quorum counts: a leader that applies a
        membership change late commits with the old members.
        """
        hosts = self._world.hosts

        def won(conf: ConfState) -> bool:
            votes = {
                member: any(log.holds(entry.index, entry.term) for log in self._logs.get(member, ()))
                for member in (*conf.voters, *conf.voters_outgoing)
            }
            return conf_vote(conf, votes) is VoteResult.WON

        if not won(host.conf_before) and not any(won(other.consensus.conf) for other in hosts if other.has_member):
            holders = [str(each) for each in hosts if each.durable.holds(entry.index, entry.term)]
            raise Violation(
                "durable on a quorum",
                f"{host} applied {entry!r}, which only {', '.join(holders) or 'no member'} has on disk",
            )

    # Logs, before they are written.

    def writes(self, host: Host, entries: Sequence[Entry]) -> None:
        """Log matching: for each (index, term), the entry and the term before it are the same on every disk, always."""
        if not entries:
            return
        first = entries[0]
        if self.leaders.get(first.term) == host.id and host.durable.term(first.index) == first.term:
            raise Violation(
                "leader append-only", f"{host} led term {first.term} and writes {first!r} over its own entry"
            )
        before = host.durable.term(first.index - 1)
        for entry in entries:
            place = entry.index, entry.term
            known = self._written.setdefault(place, (before, entry))
            if known[1] is not entry and known[1] != entry:
                raise Violation("log matching", f"{host} writes {entry!r} where another has {known[1]!r}")
            if before is not None and known[0] is None:
                self._written[place] = (before, entry)
            elif before is not None and known[0] != before:
                raise Violation(
                    "log matching", f"{host} writes {entry!r} after an entry of term {before}, another after {known[0]}"
                )
            before = entry.term

    # What a member stores.

    @property
    def stored(self) -> list[Revision]:
        """All records that any member has had, including those that a compaction removed before they were saved."""
        return list((self._applied_records.by_position | self._records).values())

    def saved(self, host: Host, batch: WriteBatch) -> None:
        self._check_records(host, batch.revisions)
        self.alarms.saves(host, batch)

    def installed(self, host: Host, records: Sequence[Revision]) -> None:
        self._check_records(host, records)
        self._world.damage.state_replaced(host)

    def _check_records(self, host: Host, stored: Sequence[Revision]) -> None:
        """Equal revisions have equal records. The first member that saves a revision defines it."""
        records = self._records
        for record in stored:
            known = records.setdefault((record.main, record.sub), record)
            if known is not record and known != record:
                raise Violation("equal hashes", f"{host} stores {record!r}, and another {known!r}")

    def final(self, hosts: Sequence[Host]) -> None:
        """At the end: members that have applied the same entries have exactly the same state on disk."""
        first: tuple[Host, dict[str, Any]] | None = None
        for host in hosts:
            content = host.content()
            content[meta.BUCKET] = [pair for pair in content.get(meta.BUCKET, []) if pair[0] != meta.INSTALLED_KEY]
            if first is None:
                first = host, content
                continue
            for name in sorted({*content, *first[1]}):
                if content.get(name, []) != first[1].get(name, []):
                    raise Violation(
                        "equal hashes",
                        f"{host} and {first[0]} have applied entry {host.seen_applied} and differ in {name!r}: "
                        f"{_difference(content.get(name, []), first[1].get(name, []))}",
                    )


def _difference(one: Sequence[Any], other: Sequence[Any]) -> str:
    for at, (left, right) in enumerate(zip(one, other, strict=False)):
        if left != right:
            return f"at {at}, {left!r} and {right!r}"
    return f"{len(one)} and {len(other)} entries; the next one is {[*one, *other][min(len(one), len(other))]!r}"
