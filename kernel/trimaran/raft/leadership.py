"""One term of leadership: replication, commits, reads, transfer.

Created when an election is won, and dropped at the end of the term. Owns what only a leader knows: the progress of each
member, waiting reads, and the target of a transfer. core.py changes term and role, this module never does. Appends and
heartbeats are collected and sent by `flush`, so that a turn sends each member one message.
Invariants: the leader's own progress counts only what is durable on its disk; only entries of its own term are
committed by counting (paper 5.4.2); one configuration change is in progress at a time; a leader does not commit its
own removal, but transfers leadership to a voter that does. Otherwise it could leave as the only member that knows of
the commit, while the others still need its vote.
Source: Raft paper 5.3, 5.4.2, 6, thesis 3.10, 4.1, 6.4; etcd-io/raft raft.go stepLeader (behaviour).

The commit shortcut

In the paper, only the leader decides that an entry is committed. Here, a follower that has forwarded a proposal may
decide it too, if it and the leader are a quorum. With three members, its client then need not wait for the last two
messages:

    follower F                                  leader L, term T
        |------ PROPOSE -------------------------->|  appends entry i
        |<----- APPEND i --------------------------|
    writes i                                   writes i
        |<----- APPEND leader_durable=i -----------|  `_vouch`; reads now wait for i
    commits i, responds to its client              |
        |------ APPEND_RESPONSE i ---------------->|  commits i
        |<----- commit=i (with a later message) ---|

This is safe because F checks the paper's own commit rule (5.4.2), in `Raft._commit_with_leader`:

1. Entry i is durable on both. L reports only what its disk has. F counts only what its own disk has, and no further
   than the append that carried the report has shown their logs to match.
2. Entry i is of term T, which both check. An older entry could still be replaced (figure 8).
3. Both stored it in term T, before voting in any later term: L reports only while it leads, and F discards the report
   when its term or role changes.
4. L and F are a quorum of the configuration that applies to i. Both check this, and neither uses the shortcut while
   its log has a configuration change that it has not applied.

So every later leader needs a vote from L or F, cast after that member stored i, and therefore has i (5.4.1). The proof of
leader completeness (5.4.3) needs nothing else; in particular, not that L learns of the commit.

Reads do depend on that: F may acknowledge the write while L's commit index is below i. So L's read index is at least the
highest index that it has reported (`_serve`). If that entry is not committed yet, the read only waits longer. A later
leader serves reads only after committing its own no-op, which follows i.

Spare followers

A follower that did not have the last committed entry at its commit is spare: the others are a quorum without it. Its
appends are marked `can_wait`, so that it receives, syncs and acknowledges several at a time. They are only delayed, as
by a slow network, so safety does not depend on this. If another follower stops, one commit waits for that delay, and
then the two have changed places. Once per heartbeat interval, all followers get an entry immediately, so that the
fastest ones are found again.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from trimaran.order.conf_change import ConfChange, ConfChangeKind
from trimaran.order.errors import ConfChangeError, ConfChangePending, ProposalDropped, ProtocolError, TransferRefused
from trimaran.order.ready import ProgressState, ProgressStatus
from trimaran.order.types import Entry, EntryKind, ReadState
from trimaran.raft.config import Config
from trimaran.raft.log import Log
from trimaran.raft.membership import ConfHistory
from trimaran.raft.message import Message, MessageKind
from trimaran.raft.progress import Inflights, Progress
from trimaran.raft.quorum import conf_acked, conf_active
from trimaran.raft.read_index import Read, ReadIndex
from trimaran.raft.reconfigure import changed

_NORMAL: Final = EntryKind.NORMAL
#: A probe is repeated at every heartbeat, even while it is still crossing a slow link. So it carries no more than this.
_PROBE_BYTES_MAX: Final = 16 * 1024


class LeaderState:
    """Attributes:
    dirty: `flush` may have something to send.
    confirmed_reads: the confirmed reads of this member; the owner takes them.
    transferee: the member that leadership is being transferred to; 0 for none.
    """

    def __init__(self, config: Config, term: int, log: Log, membership: ConfHistory, outbox: list[Message]) -> None:
        """Appends the term's no-op. Messages are added to `outbox`, which belongs to the owner."""
        self.term = term
        self.dirty = True
        self.confirmed_reads: list[ReadState] = []
        self.transferee = 0
        self._config = config
        self._id = config.id
        self._log = log
        self._membership = membership
        self._outbox = outbox
        self._reads = ReadIndex()
        #: The members asked to confirm reads: a quorum of those that responded last. None means all members: at first,
        #: after each heartbeat interval, and if one of them becomes unreachable.
        self._witnesses: tuple[Progress, ...] | None = None
        self._beat_due = False
        self._uncommitted_bytes = 0
        self._committed = log.commit
        #: Up to this index, entries were reported to a follower as durable here. It may learn of their commit before
        #: this leader does.
        self._vouched = 0
        #: Commits up to this index do not show which followers are the fastest: some may have got the entries late.
        self._uneven_index = log.last_index
        self._progress: dict[int, Progress] = {}
        self._peers: tuple[Progress, ...] = ()
        self._follow_conf(log.last_index + 1, active=False)
        # The log may still have a change from an earlier term, and this term has committed nothing yet. So no change is
        # allowed before the no-op is applied (RaftDev 2015, "bug in single-server membership changes").
        self._pending_conf_index = log.last_index + 1
        #: The uncommitted entry that takes this member's vote away; 0 for none.
        self._leaving_index = self._find_own_removal()
        log.entries.append(Entry(term, log.last_index + 1, _NORMAL, b""))

    # Proposals.

    def propose(self, payloads: Sequence[bytes]) -> None:
        """Append `payloads` in order. Raises ProposalDropped, with none of them appended."""
        self._check_open(payloads)
        log, term = self._log, self.term
        log.entries += [Entry(term, index, _NORMAL, data) for index, data in enumerate(payloads, log.last_index + 1)]
        self.dirty = True

    def propose_conf_change(self, change: ConfChange) -> None:
        """Raises ConfChangePending, ConfChangeError or ProposalDropped, with nothing appended."""
        log = self._log
        if self._pending_conf_index > log.applied:
            raise ConfChangePending(
                f"entry {self._pending_conf_index} may change the configuration; applied only up to {log.applied}"
            )
        changed(self._membership.conf, change)
        data = change.encode()
        self._check_open((data,))
        self._pending_conf_index = log.config = log.last_index + 1
        log.entries.append(Entry(self.term, log.last_index + 1, EntryKind.CONFIG, data))
        if self._removes_self(change):
            self._leaving_index = log.last_index
        self.dirty = True

    def propose_forwarded(self, entries: Sequence[Entry], sender: int) -> None:
        """Append a follower's proposals. Those that cannot be appended are dropped, and their clients time out."""
        for entry in entries:
            try:
                if entry.kind is EntryKind.CONFIG:
                    self.propose_conf_change(ConfChange.decode(entry.data))
                else:
                    self.propose((entry.data,))
            except (ProposalDropped, ConfChangeError, ValueError):
                continue
        progress = self._progress.get(sender)
        if progress is not None:
            progress.awaited_index = self._log.last_index
            progress.has_clients = True

    def _check_open(self, payloads: Sequence[bytes]) -> None:
        if self._id not in self._progress:
            raise ProposalDropped("this leader has been removed from the configuration")
        if self.transferee:
            raise ProposalDropped(f"leadership is being transferred to {self.transferee}")
        limit = self._config.uncommitted_bytes_max
        if limit:
            size = sum(map(len, payloads))
            # The first proposal is always accepted; otherwise an entry above the limit could never be proposed.
            if size and self._uncommitted_bytes and self._uncommitted_bytes + size > limit:
                raise ProposalDropped(f"{self._uncommitted_bytes} bytes are uncommitted; the limit is {limit}")
            self._uncommitted_bytes += size

    def leave_joint(self) -> None:
        """Propose to leave an applied joint configuration that must be left automatically, if this is possible now."""
        if self._membership.conf.auto_leave and self._log.applied >= self._pending_conf_index and not self.transferee:
            try:
                self.propose_conf_change(ConfChange())
            except ProposalDropped:
                return  # too many bytes are uncommitted: tried again at the next heartbeat

    # Time.

    def beat(self) -> None:
        """A heartbeat interval has passed."""
        self._beat_due = self.dirty = True
        self._witnesses = None
        for progress in self._peers:
            progress.retry = True
            progress.has_clients = False
        self._forget_spares()
        self.leave_joint()
        if self._leaving_index:
            self._advance()  # starts another transfer if the last one has failed

    def quorum_active(self) -> bool:
        """Whether a quorum has sent messages since the last call."""
        active = {member: progress.active for member, progress in self._progress.items()}
        active[self._id] = True
        for progress in self._peers:
            progress.active_before, progress.active = progress.active, False
        return conf_active(self._membership.conf, active)

    # Responses from members.

    def append_response(self, message: Message) -> None:
        """Raises ProtocolError if the response acknowledges an entry that was never sent."""
        progress = self._progress.get(message.sender)
        if progress is None:
            return
        if not message.reject and message.index > self._log.last_index:
            raise ProtocolError(
                f"{message.sender:x} acknowledges entry {message.index}, but the leader's log ends at {self._log.last_index}"
            )
        progress.active = True
        if message.reject:
            self._append_rejected(progress, message)
        elif progress.update(message.index) or (
            progress.match == message.index and progress.state is ProgressState.PROBE
        ):
            self._append_accepted(progress)

    def _append_rejected(self, progress: Progress, message: Message) -> None:
        expected = progress.probe_context()
        if expected and message.context != expected:
            return  # the refusal may predate the last snapshot; if that was lost, the next probe is refused too
        is_current = progress.state is not ProgressState.SNAPSHOT and message.index == progress.next - 1
        if message.needs_snapshot and progress.match == 0 and is_current:
            progress.needs_snapshot = self.dirty = True
            progress.paused = False
            return
        hint = message.reject_hint
        if message.log_term:
            hint, _ = self._log.find_conflict(hint, message.log_term)
        if progress.reject(message.index, hint):
            progress.forced = self.dirty = True

    def _append_accepted(self, progress: Progress) -> None:
        log = self._log
        if progress.state is ProgressState.REPLICATE:
            progress.inflights.free_to(progress.match)
            progress.retry = False  # messages arrive again
        elif progress.match >= log.start_index:  # a lower response may predate a snapshot that it has received
            progress.become_replicate()
        if progress.next <= log.last_index or progress.owes_commit(log.commit):
            self.dirty = True
        if progress.id == self.transferee and progress.match == log.last_index:
            self._timeout_now()
        self._advance()

    def heartbeat_response(self, message: Message) -> None:
        progress = self._progress.get(message.sender)
        if progress is None:
            return
        progress.active = True
        if progress.retry:
            # An append or its response may have been lost, so send another one. Only once per interval: heartbeats for
            # reads are frequent, and a message without a response yet is not lost.
            progress.retry = False
            progress.paused = False
            if progress.match < self._log.last_index or progress.state is ProgressState.PROBE:
                progress.forced = self.dirty = True
        if message.index:
            self._reads.ack(message.sender, message.index)
            if self._respond_to_reads() and self._witnesses is None:
                votes, confirmed = self._membership.conf.votes, self._reads.has_confirmed
                self._witnesses = tuple([peer for peer in self._peers if votes(peer.id) and confirmed(peer.id)])

    def unreachable(self, member: int) -> None:
        """A message to this member was lost, and probably others too."""
        progress = self._progress.get(member)
        if progress is None or member == self._id:
            return
        if progress.state is ProgressState.REPLICATE:
            progress.become_probe()
            self._forget_spares()
        if self._witnesses is not None and progress in self._witnesses:
            self._witnesses = None
            self._beat_due = self.dirty = True  # waiting reads can no longer rely on its response: ask all members

    def snapshot_reported(self, member: int, *, ok: bool) -> None:
        """The transfer of a snapshot has ended.

        Probing continues after its next response, or that of the next heartbeat.
        """
        progress = self._progress.get(member)
        if progress is None or progress.state is not ProgressState.SNAPSHOT:
            return
        if not ok:
            progress.pending_snapshot = 0
        progress.become_probe()
        progress.paused = True

    # Commits.

    def entries_durable(self) -> None:
        """More of the log may be durable here, or committed because a hard state is durable."""
        progress = self._progress.get(self._id)
        if (progress is not None and progress.update(self._log.durable)) or self._log.commit != self._committed:
            self._advance()
            self.dirty = True  # tell followers that wait for these entries that they are durable here

    def _match(self, voter: int) -> int:
        return self._progress[voter].match

    def _advance(self) -> None:
        log = self._log
        index = conf_acked(self._membership.conf, self._match)
        if 0 < self._leaving_index <= index:
            index = self._leaving_index - 1
            self._leave()
        if index > log.commit and log.term(index) == self.term:
            log.commit_to(index)
        if log.commit == self._committed:
            return
        if self._uncommitted_bytes:
            first = self._committed - log.start_index
            committed = sum(len(entry.data) for entry in log.entries[first : log.commit - log.start_index])
            self._uncommitted_bytes = max(self._uncommitted_bytes - committed, 0)
        self._committed = log.commit
        self.dirty = True
        if log.commit > self._uneven_index:
            for progress in self._peers:
                progress.is_spare = progress.match < log.commit
        if log.term(log.commit) == self.term:
            for read in self._reads.take_early():
                self._serve(read)

    def _forget_spares(self) -> None:
        """Send all followers their entries immediately, until one of those is committed."""
        self._uneven_index = self._log.last_index
        for progress in self._peers:
            progress.is_spare = False

    # Reads.

    def read(self, read: Read, *, follows: bool = False) -> None:
        """`follows`: the requester was a follower in this term when it sent the request, after the read had begun.

        Together with this leader's own state, this proves that no other leader existed before, if the two are a quorum,
        as in a cluster of three.
        """
        progress = self._progress.get(read[0])
        if progress is not None:
            progress.has_clients = True
        if self._log.term(self._log.commit) != self.term:
            self._reads.hold(read)
        else:
            self._serve(read, follows=follows)

    def _serve(self, read: Read, *, follows: bool = False) -> None:
        """Respond immediately if a quorum is already known to follow this leader."""
        index = max(self._log.commit, self._vouched)
        if conf_active(self._membership.conf, {read[0]: follows, self._id: True}):
            self._answer(index, read)
            return
        self._reads.add(read, index)
        self.dirty = True

    def _respond_to_reads(self) -> bool:
        """Respond to the confirmed reads. Returns whether there were any."""
        confirmed = self._reads.advance(self._membership.conf, self._id)
        for index, read in confirmed:
            self._answer(index, read)
        return bool(confirmed)

    def _answer(self, index: int, read: Read) -> None:
        sender, context = read
        if sender == self._id:
            self.confirmed_reads.append(ReadState(index, context))
        else:
            self._send(Message(MessageKind.READ_INDEX_RESPONSE, to=sender, sender=0, index=index, context=context))

    def abandon_reads(self) -> list[Read]:
        """Take the reads that will get no response because leadership ends."""
        return self._reads.abandon()

    # Transfer.

    def transfer(self, to: int) -> bool:
        """Start to transfer leadership to `to`. This cancels an earlier transfer to another member. False if nothing
        began.

        Raises TransferRefused for a member that cannot lead.
        """
        if to == self._id or to == self.transferee:
            return False
        if not self._membership.conf.votes(to):
            raise TransferRefused(f"{to:x} is not a voter")
        self.transferee = to
        progress = self._progress[to]
        if progress.match == self._log.last_index:
            self._timeout_now()
        else:
            progress.forced = self.dirty = True
        return True

    def _timeout_now(self) -> None:
        self._send(Message(MessageKind.TIMEOUT_NOW, to=self.transferee, sender=0))

    # Configuration.

    def _find_own_removal(self) -> int:
        log = self._log
        for entry in log.entries[max(log.commit, log.owed) - log.start_index :]:
            if entry.kind is EntryKind.CONFIG and self._removes_self(ConfChange.decode(entry.data)):
                return entry.index
        return 0

    def _removes_self(self, change: ConfChange) -> bool:
        if not self._config.step_down_on_removal or change.enters_joint:
            return False
        return any(member == self._id and kind is not ConfChangeKind.ADD_VOTER for kind, member in change.changes)

    def _leave(self) -> None:
        """A quorum has this member's removal: let the voter with the most entries commit it."""
        votes = self._membership.conf.votes
        voters = [(peer.active or peer.active_before, peer.match, peer.id) for peer in self._peers if votes(peer.id)]
        if voters and not self.transferee:
            self.transfer(max(voters)[2])

    def conf_changed(self) -> None:
        """The membership has a new configuration, and this member still leads."""
        # Probing a new member starts at the last entry, so that there is something to send immediately.
        peers = self._peers
        self._follow_conf(max(self._log.last_index, 1), active=True)
        for progress in peers:
            if progress.id not in self._progress:
                self._send_farewell(progress)
        self._witnesses = None
        self._forget_spares()
        if not self._membership.conf.votes(self.transferee):
            self.transferee = 0
        self.dirty = True
        self._advance()  # with fewer voters, earlier responses may already form a quorum
        self._respond_to_reads()

    def _follow_conf(self, next_index: int, *, active: bool) -> None:
        """Update the progress entries to the configuration. The dicts are filled in sorted order."""
        known = self._progress
        self._progress = {
            member: known.get(member) or self._new_progress(member, next_index, active=active)
            for member in self._membership.conf.members()
        }
        self._peers = tuple(progress for member, progress in self._progress.items() if member != self._id)
        for progress in self._peers:
            progress.quorum_with_leader = conf_active(self._membership.conf, {progress.id: True, self._id: True})

    def _new_progress(self, member: int, next_index: int, *, active: bool) -> Progress:
        limits = Inflights(self._config.inflight_messages_max, self._config.inflight_bytes_max)
        progress = Progress(member, next_index, limits, active=active or member == self._id)
        if member == self._id:
            progress.update(self._log.durable)
            progress.become_replicate()
        return progress

    def status(self) -> tuple[ProgressStatus, ...]:
        votes = self._membership.conf.votes
        return tuple(
            ProgressStatus(
                # Right after a quorum check, no member has sent anything yet; that does not make it inactive.
                *(p.id, p.match, p.next, p.state, p.active or p.active_before, p.paused),
                *(len(p.inflights), not votes(p.id)),
            )
            for p in self._progress.values()
        )

    # Sending.

    def flush(self) -> None:
        """Send all due heartbeats and appends. New reads since the last call share one heartbeat."""
        self.dirty = False
        if self._beat_due or self._reads.unsent:
            self._send_heartbeats()
        for progress in self._peers:
            while self._send_append(progress):
                pass

    def _send(self, message: Message) -> None:
        message.sender = self._id
        message.term = self.term
        self._outbox.append(message)

    def _send_heartbeats(self) -> None:
        asked = self._peers if self._beat_due or self._witnesses is None else self._witnesses
        self._beat_due = False
        commit, newest = self._log.commit, self._reads.newest
        for progress in asked:
            # Limited to entries known to be there: later ones may contradict what is committed.
            known = min(progress.match, commit)
            self._send(Message(MessageKind.HEARTBEAT, to=progress.id, sender=0, commit=known, index=newest))
            progress.sent_commit = max(progress.sent_commit, known)
        self._reads.sent()
        self._respond_to_reads()

    def _send_append(self, progress: Progress) -> bool:
        """Send one append, or a snapshot if the entries are compacted.

        False if there is nothing to send, or it must wait.
        """
        if progress.paused or progress.state is ProgressState.SNAPSHOT:
            return False
        log = self._log
        previous = progress.next - 1
        if previous < log.start_index or progress.needs_snapshot:
            return self._send_snapshot(progress)
        entries: list[Entry] = []
        size = 0
        if progress.next <= log.last_index and not progress.inflights.full:
            entries, size = log.slice(progress.next, self._config.append_bytes_max)
        is_bare_probe = size > _PROBE_BYTES_MAX and progress.state is ProgressState.PROBE
        if is_bare_probe:
            entries, size, progress.forced = [], 0, True
        vouched = self._vouch(progress, previous + len(entries))
        if log.commit <= min(progress.vouched, progress.match):
            progress.sent_commit = log.commit  # the follower knows of the commit already
        if not entries and not progress.forced and not progress.owes_commit(log.commit) and not vouched:
            return False
        # The follower has already acknowledged the entries. A response to the new commit index alone would be useless.
        no_ack = not entries and not progress.forced and progress.state is ProgressState.REPLICATE
        awaited = progress.awaited_index > progress.sent_commit and not progress.quorum_with_leader
        can_wait = not vouched and not awaited and (no_ack or self._may_delay(progress, size))
        self._send(
            Message(
                MessageKind.APPEND,
                to=progress.id,
                sender=0,
                index=previous,
                log_term=log.term(previous),
                commit=log.commit,
                entries=entries,
                context=progress.probe_context() if progress.snapshots else b"",
                no_ack=no_ack,
                leader_durable=vouched,
                can_wait=can_wait,
            )
        )
        progress.sent(len(entries), size, log.commit)
        if is_bare_probe:
            progress.paused = True
        return True

    def _may_delay(self, progress: Progress, size_bytes: int) -> bool:
        """Whether nothing waits for this member to get its next entries. See "Spare followers" in the module's header."""
        if not progress.is_spare or progress.has_clients:
            return False
        if progress.forced or progress.state is not ProgressState.REPLICATE:
            return False
        if self.transferee or self._pending_conf_index > self._log.applied:
            return False
        return progress.inflights.may_delay(size_bytes)

    def _vouch(self, progress: Progress, last: int) -> int:
        """The index up to which to tell a follower that entries are on this disk; 0 for nothing new.

        `last` is the last entry that the follower has, or is being sent. See the commit shortcut in the module's header.
        """
        log = self._log
        if (
            progress.awaited_index <= log.commit
            or not progress.quorum_with_leader
            or progress.state is not ProgressState.REPLICATE
        ):
            return 0
        if self._pending_conf_index > log.applied:
            return 0
        index = min(log.durable, last)
        if index <= max(progress.vouched, log.commit) or log.term(index) != self.term:
            return 0
        progress.vouched = index
        self._vouched = max(self._vouched, index)
        return index

    def _send_farewell(self, progress: Progress) -> None:
        """Tell a removed member of the commit, even if it has not responded to a probe yet. No later message will."""
        if (
            progress.sent_commit < self._log.commit
            and progress.next > self._log.start_index
            and not progress.needs_snapshot
        ):
            progress.paused, progress.forced = False, True
            self._send_append(progress)

    def _send_snapshot(self, progress: Progress) -> bool:
        meta = self._membership.snapshot(self._log)
        # A disconnected member would keep a stream open for nothing. One that the snapshot's configuration does not
        # include would refuse it.
        if not progress.active or progress.id not in meta.conf.members() or not meta.index:
            return False
        progress.become_snapshot(meta.index)
        self._send(Message(MessageKind.SNAPSHOT, to=progress.id, sender=0, snapshot=meta))
        return True
