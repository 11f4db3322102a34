"""Conditions that must always be true inside a cluster: Raft's five properties, and three of our own.

Checks every turn of every member, and raises Violation for the first error. What clients saw is checked separately,
from the history. Costs nothing if nothing was applied.
Source: Raft paper, figure 3; thesis 10.2.1 (what is committed is durable on a quorum).
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from trimaran.member.corruption import Comparison
from trimaran.moved import keep_old_names
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.revision import Revision
from trimaran.order import ConfState, Entry, Role
from trimaran.raft.quorum import VoteResult, conf_vote
from trimaran.state import meta
from trimaran_testing.sim.violation import Violation

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host
    from trimaran_testing.sim.world import World

#: For rounding errors, and a tick.
_CHECKPOINT_SLACK_S = 0.2


class InvariantObserver:
    """Observes all members.

    Attributes:
        committed: all entries that any member has applied, by index from 1.
        leaders: the leader of each term.
        crowned: called with each new leader.
        incarnations_index: an entry by which the incarnations of all members were recorded; 0 until then.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self.committed: list[Entry] = []
        self.leaders: dict[int, int] = {}
        self.incarnations_index = 0
        self.crowned: list[Callable[[Host], None]] = []
        # For each committed entry: the highest term of a member that first applied it or an earlier entry.
        self._seen_in: list[int] = []
        self._records: dict[tuple[int, int], Revision] = {}
        # By index and term: the term of the entry before it, if known, and the entry.
        self._written: dict[tuple[int, int], tuple[int | None, Entry]] = {}

    # A member's roles.

    def started(self, host: Host) -> None:
        """What it has applied must have been applied by a member before."""
        index = host.member.machine.applied_index
        if index > len(self.committed):
            raise Violation("state machine safety", f"{host} starts with entry {index}, which no member has applied")

    def role(self, host: Host, role: Role) -> None:
        term = host.member.order.term
        self._world.trace("is now", host, f"{role.name.lower()} in term {term}")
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
        if not self.incarnations_index and len(members) and all(each.incarnation for each in members.all()):
            self.incarnations_index = index
        self.checkpoints(host)

    def checkpoints(self, host: Host) -> None:
        """A successor gives each lease its checkpointed time. That must not be less than this leader has promised."""
        member = host.member
        lessor = member.machine.lessor
        if not lessor.primary or member.machine.applied_term != member.order.term:
            return
        for lease in lessor.all():
            promised_s = lease.expiry - lessor.now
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
                member: member in hosts and _has_written(hosts[member], entry)
                for member in (*conf.voters, *conf.voters_outgoing)
            }
            return conf_vote(conf, votes) is VoteResult.WON

        if not won(host.conf_before) and not any(won(other.consensus.conf) for other in hosts.values() if other.life):
            holders = [str(each) for each in hosts.values() if each.durable.holds(entry.index, entry.term)]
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
        """All records that any member has saved."""
        return list(self._records.values())

    def saved(self, host: Host, batch: WriteBatch) -> None:
        """Equal revisions have equal records. The first member that saves a revision defines it."""
        records = self._records
        for record in batch.revisions:
            known = records.setdefault((record.main, record.sub), record)
            if known is not record and known != record:
                raise Violation("equal hashes", f"{host} stores {record!r}, and another {known!r}")

    def compared(self, comparison: Comparison) -> None:
        """The result of the members' own check."""
        if comparison.corrupt:
            corrupt = ", ".join(f"{member:x}" for member in comparison.corrupt)
            raise Violation("equal hashes", f"{corrupt} differ from the others at revision {comparison.revision}")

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


def _has_written(host: Host, entry: Entry) -> bool:
    """An acknowledgement stays valid if the volume is lost afterwards."""
    lost = host.lost_log
    return host.durable.holds(entry.index, entry.term) or (lost is not None and lost.holds(entry.index, entry.term))


def _difference(one: Sequence[Any], other: Sequence[Any]) -> str:
    for at, (left, right) in enumerate(zip(one, other, strict=False)):
        if left != right:
            return f"at {at}, {left!r} and {right!r}"
    return f"{len(one)} and {len(other)} entries; the next one is {[*one, *other][min(len(one), len(other))]!r}"


keep_old_names(__name__)
