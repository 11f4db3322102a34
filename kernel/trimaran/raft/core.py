"""The Raft state machine of one member: takes inputs, returns Readys, never waits.

Owns term, vote, role, elections and the follower's part. leadership.py is the leader's part, log.py the log. Knows no
clock (ticks are inputs), no disk (writes are in Readys, and reported back by number) and no network (messages are in
Readys; they may be lost, late, repeated or reordered). Not thread-safe.

The owner must do this, in order:
1. Feed inputs; whenever `has_ready()`, take `ready()`.
2. Send `messages` immediately. Write `hard_state` + `entries` (after installing `snapshot`) durably in one step. Then
   call `persisted(number)` and send `messages_after_persist`. Write in the order of the Readys. Further Readys may be
   taken during a write, and several may be written together and reported by the newest number. Never report a number
   before its write, and all earlier ones, are durable.
3. Apply `committed`: for a CONFIG entry call `apply_conf_change` (or refuse it, if every member decides the same), and
   after the entries call `applied_to`.
4. If a write fails, stop: make no further call.

These messages wait for the disk: votes and vote requests (they promise a vote, and name the log's end), and responses to
appends. A leader may send appends before it has written them: its own progress counts only durable entries (thesis
10.2.1).
Source: Raft paper and thesis; etcd-io/raft raft.go (behaviour).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from trimaran.order.conf_change import ConfChange
from trimaran.order.errors import LeaderUnknown, ProposalDropped, ProtocolError, TransferRefused
from trimaran.order.interface import UNKNOWN
from trimaran.order.ready import CoreStatus, Ready
from trimaran.order.types import (
    ConfState,
    Entry,
    EntryKind,
    HardState,
    Randomness,
    ReadState,
    Role,
    SnapshotMeta,
    SoftState,
)
from trimaran.raft.config import Config
from trimaran.raft.leadership import LeaderState
from trimaran.raft.log import Log
from trimaran.raft.membership import ConfHistory
from trimaran.raft.message import TERMLESS, Message, MessageKind
from trimaran.raft.quorum import VoteResult, conf_active, conf_vote

_FROM_LEADER: Final = (MessageKind.APPEND, MessageKind.HEARTBEAT, MessageKind.SNAPSHOT)
_VOTES: Final = (MessageKind.VOTE, MessageKind.PRE_VOTE)
_VOTE_RESPONSES: Final = (MessageKind.VOTE_RESPONSE, MessageKind.PRE_VOTE_RESPONSE)


class Raft:
    """One member of one cluster.

    Attributes:
        id: this member.
        term, vote: the current ones; the durable ones may be older until the next Ready is written.
        role, leader: `leader` is 0 if unknown, and `id` while this member leads.
    """

    def __init__(
        self,
        config: Config,
        *,
        hard_state: HardState,
        log_start: tuple[int, int],
        entries: Sequence[Entry],
        conf: ConfState,
        applied: int,
        random: Randomness,
    ) -> None:
        """All arguments are durable data. `log_start` is the (index, term) before the first of `entries`.

        `conf` is the configuration at `applied`. The members of a new cluster all start with its first configuration
        and applied 0. A member that joins later starts with an empty one, and receives a snapshot first. Raises
        ValueError if the arguments contradict each other: then data was lost.
        """
        self.id = config.id
        self.term = hard_state.term
        self.vote = hard_state.vote
        self.role = Role.FOLLOWER
        self.leader = 0
        self._config = config
        self._random = random
        self._log = Log(log_start, entries, hard_state.commit, applied)
        if self._log.last_term > self.term:
            raise ValueError(f"the log ends in term {self._log.last_term}, but the hard state has term {self.term}")
        self._membership = ConfHistory(conf, applied)
        self._leadership: LeaderState | None = None
        self._votes: dict[int, bool] = {}
        #: Proposals of other members that arrived while leadership was changing. The next leader gets them.
        self._postponed: list[Message] = []
        #: Up to this index, entries here are also on the leader's disk, according to the leader.
        self._vouched = 0
        self._elapsed_ticks = 0
        self._heartbeat_elapsed_ticks = 0
        self._timeout_ticks = 0
        self._number = 0
        self._messages: list[Message] = []
        self._messages_after_persist: list[Message] = []
        self._reads: list[ReadState] = []
        self._reads_dropped: list[bytes] = []
        # Term and vote of the last Ready. A new commit index alone does not cause a write.
        self._given_hard_state = HardState(self.term, self.vote, hard_state.commit)
        self._given_soft = SoftState(0, Role.FOLLOWER)
        self._reset_timer()

    # Properties.

    @property
    def consensus(self) -> Raft:
        return self

    @property
    def commit(self) -> int:
        return self._log.commit

    @property
    def applied(self) -> int:
        return self._log.applied

    @property
    def first_index(self) -> int:
        """The index of the first entry in memory; `last_index` + 1 if there is none."""
        return self._log.start_index + 1

    @property
    def last_index(self) -> int:
        return self._log.last_index

    @property
    def last_term(self) -> int:
        return self._log.last_term

    @property
    def durable_index(self) -> int:
        """The last entry on this member's disk that no pending write replaces."""
        return self._log.durable

    @property
    def conf(self) -> ConfState:
        """The current configuration: that of the last applied change."""
        return self._membership.conf

    @property
    def forwards_to(self) -> int:
        """The leader, if this is another member; otherwise 0."""
        return 0 if self.leader == self.id else self.leader

    @property
    def sole_voter(self) -> bool:
        """Whether this member alone is a quorum."""
        conf = self._membership.conf
        return conf.voters == (self.id,) and not conf.joint

    @property
    def installing(self) -> SnapshotMeta | None:
        """The snapshot that replaces the log, until it is durable."""
        return self._log.snapshot

    @property
    def promotable(self) -> bool:
        """Whether this member could lead: it is a voter, and installs no snapshot."""
        return self._membership.conf.votes(self.id) and self._log.snapshot is None

    def term_at(self, index: int) -> int:
        """The term of an entry within [first_index - 1, last_index]. Raises ValueError for other indices."""
        if not self._log.start_index <= index <= self._log.last_index:
            raise ValueError(f"entry {index} is not between {self._log.start_index} and {self._log.last_index}")
        return self._log.term(index)

    def tail(self, after: int, last: int) -> list[Entry]:
        """The entries (after, last] that are in memory; `after` may be before the first of them."""
        start = self._log.start_index
        return self._log.entries[max(0, after - start) : max(0, last - start)]

    def tail_bytes(self) -> int:
        """Payload bytes of the entries in memory. Cost: one pass over them."""
        return self._log.bytes()

    def index_before(self, size_bytes: int) -> int:
        """The first index after which the log has at most `size_bytes` of payload. Cost: one pass over the entries."""
        return self._log.index_before(size_bytes)

    def index_at_once(self) -> int:
        """The commit index, if this member is a quorum alone and has applied an entry of its own term; otherwise
        UNKNOWN.
        """
        if self._leadership is None or not self.sole_voter or self._log.term(self._log.applied) != self.term:
            return UNKNOWN
        return self._log.commit

    def announcement(self, asked: Message) -> Message:
        """The message that announces a snapshot of the current state, which may be newer than the one in `asked`."""
        meta = self.snapshot_meta()
        return Message(MessageKind.SNAPSHOT, to=asked.to, sender=asked.sender, term=asked.term, snapshot=meta)

    def snapshot_meta(self) -> SnapshotMeta:
        """The metadata for a snapshot of the state at `applied`."""
        return self._membership.snapshot(self._log)

    def status(self) -> CoreStatus:
        leadership = self._leadership
        return CoreStatus(
            id=self.id,
            term=self.term,
            vote=self.vote,
            role=self.role,
            leader=self.leader,
            commit=self.commit,
            applied=self.applied,
            first_index=self.first_index,
            last_index=self.last_index,
            durable_index=self.durable_index,
            conf=self.conf,
            transferee=leadership.transferee if leadership else 0,
            progress=leadership.status() if leadership else (),
            pending_commit=self._log.owed,
        )

    # Inputs: time and requests.

    def tick(self) -> None:
        """One tick has passed."""
        self._elapsed_ticks += 1
        if self._leadership is not None:
            self._tick_leader(self._leadership)
        elif self._elapsed_ticks >= self._timeout_ticks:
            self._postponed.clear()  # their clients may have given up
            self.leader = 0  # also on a member that cannot campaign, so that its clients move on
            if self.promotable:
                self._elapsed_ticks = 0
                self.campaign()

    def skip(self, ticks: int) -> None:
        """Count this many ticks as passed without a message from a leader, because this member was not running.

        At least two ticks remain before it campaigns, so that it can receive messages from others.
        """
        if self.role is Role.FOLLOWER and self.leader == 0:
            self._elapsed_ticks = max(self._elapsed_ticks, min(ticks, self._timeout_ticks - 2))

    def _tick_leader(self, leadership: LeaderState) -> None:
        if self._elapsed_ticks >= self._config.election_ticks:
            self._elapsed_ticks = 0
            if self._config.check_quorum and not leadership.quorum_active():
                self._become_follower(self.term, 0)
                return
            leadership.transferee = 0  # it has taken longer than an election timeout (thesis 3.10)
            self._take_postponed()
        self._heartbeat_elapsed_ticks += 1
        if self._heartbeat_elapsed_ticks >= self._config.heartbeat_ticks:
            self._heartbeat_elapsed_ticks = 0
            leadership.beat()

    def campaign(self) -> None:
        """Try to become leader without waiting for the election timeout.

        Does nothing on a leader, on a member that does not vote, or while a committed configuration change is not
        applied here: its configuration may be outdated.
        """
        if self._may_campaign():
            self._campaign(Role.PRE_CANDIDATE if self._config.pre_vote else Role.CANDIDATE, transfer=False)

    def propose(self, payloads: Sequence[bytes]) -> None:
        """Append `payloads` to the log in order, all or none. A follower forwards them to its leader.

        Raises ProposalDropped if nothing was appended or sent. Success is not a guarantee: a forwarded proposal may be
        lost, and an appended one may be replaced by another leader's. Cost: about 0.3 us per payload on the leader.
        """
        if not payloads:
            return
        if self._leadership is not None:
            self._leadership.propose(payloads)
        else:
            self._forward([Entry(0, at, EntryKind.NORMAL, data) for at, data in enumerate(payloads, 1)])

    def propose_conf_change(self, change: ConfChange) -> None:
        """Like `propose`. A leader also raises ConfChangePending or ConfChangeError; a follower cannot check this."""
        if self._leadership is not None:
            self._leadership.propose_conf_change(change)
        else:
            self._forward([Entry(0, 1, EntryKind.CONFIG, change.encode())])

    def _forward(self, entries: list[Entry]) -> None:
        if not self.leader:
            raise ProposalDropped(f"no leader in term {self.term}")
        self._send(Message(MessageKind.PROPOSE, to=self.leader, sender=self.id, entries=entries))

    def read_index(self, context: bytes) -> None:
        """Ask for the index that must be applied before a read that starts now. Ready.reads has the response, with
        `context`.

        `context` must be unique, even after restarts; otherwise a late response may be taken for that of another read.
        On a leader, every read appears in reads or reads_dropped; one that a follower forwards may be lost. Raises
        LeaderUnknown.
        """
        if self._leadership is not None:
            self._leadership.read((self.id, context))
            self._take_confirmed_reads(self._leadership)
        elif self.leader:
            self._send(Message(MessageKind.READ_INDEX, to=self.leader, sender=self.id, term=self.term, context=context))
        else:
            raise LeaderUnknown(f"no leader in term {self.term}")

    def transfer_leader(self, to: int) -> None:
        """Transfer leadership to `to`. A follower forwards the request to its leader.

        Proposals are dropped during the transfer, which ends after election_ticks at the latest. Raises LeaderUnknown,
        or on a leader TransferRefused.
        """
        if self._leadership is not None:
            if self._leadership.transfer(to):
                self._elapsed_ticks = 0
        elif self.leader:
            self._send(Message(MessageKind.TRANSFER_LEADER, to=self.leader, sender=self.id, index=to))
        else:
            raise LeaderUnknown(f"no leader in term {self.term}")

    def step_down(self) -> None:
        """Stop leading, for a reason known to the owner, such as a slow disk. A follower forgets its leader."""
        if self._leadership is not None:
            self._become_follower(self.term, 0)
        elif self.role is Role.FOLLOWER:
            self.leader = 0

    def report_unreachable(self, member: int) -> None:
        """Messages to `member` are being lost."""
        if self._leadership is not None:
            self._leadership.unreachable(member)

    def report_snapshot(self, member: int, ok: bool) -> None:
        """The transfer of a snapshot to `member` has ended."""
        if self._leadership is not None:
            self._leadership.snapshot_reported(member, ok=ok)

    # Inputs: completed work of the owner.

    def persisted(self, number: int) -> None:
        """Everything up to and including Ready `number` is durable: hard states, snapshots and entries.

        Numbers may be skipped, since each includes all before it. A number that was already reported is ignored.
        """
        if number > self._number:
            raise ValueError(f"Ready {number} is reported durable; the latest one issued is {self._number}")
        hard_state = self._log.write_done(number)
        if self._leadership is not None:
            self._leadership.entries_durable()
            self._take_confirmed_reads(self._leadership)
        elif (
            hard_state is not None
            and self.role is Role.CANDIDATE
            and (hard_state.term, hard_state.vote) == (self.term, self.id)
        ):
            self._count_vote(self.id, granted=True)  # its own vote counts only when it is durable
        if self._vouched > self._log.commit:
            self._commit_with_leader()

    def applied_to(self, index: int) -> None:
        """Committed entries up to `index` are applied. Raises ValueError for entries that were in no Ready."""
        self._log.applied_to(index)
        if self._leadership is not None:
            self._leadership.leave_joint()

    def apply_conf_change(self, change: ConfChange) -> ConfState:
        """Apply a committed change, before `applied_to` is called for its entry. Returns the new configuration.

        Raises ConfChangeError, with nothing changed, identically on every member.
        """
        conf = self._membership.apply(change, self._log)
        if self._leadership is not None:
            if not conf.votes(self.id) and self._config.step_down_on_removal:
                self._become_follower(self.term, 0)
            else:
                self._leadership.conf_changed()
                self._take_confirmed_reads(self._leadership)
        return conf

    def compact(self, index: int) -> None:
        """Drop entries up to `index` from memory. Raises ValueError above `applied`."""
        self._log.compact(index)

    def snapshot_installed(self, meta: SnapshotMeta) -> None:
        """A snapshot from a Ready is durable. Optional: `persisted` of that Ready has the same effect."""
        self._log.installed(meta)

    # Outputs.

    def has_ready(self) -> bool:
        log, leadership = self._log, self._leadership
        return bool(
            log.given < log.last_index
            or log.to_apply
            or self._messages
            or self._reads
            or (leadership is not None and leadership.dirty)
            or self.term != self._given_hard_state.term
            or self.vote != self._given_hard_state.vote
            or self.role is not self._given_soft.role
            or self.leader != self._given_soft.leader
            or self._snapshot_new
            or (log.owed > log.commit and log.owed > self._given_hard_state.commit)
            or (self._messages_after_persist and not log.writing)
            or self._reads_dropped
        )

    def ready(self) -> Ready:
        """Take everything new since the last call."""
        if self._leadership is not None and self._leadership.dirty:
            self._leadership.flush()
            self._take_confirmed_reads(self._leadership)
        self._number += 1
        ready = Ready(self._number)
        self._take_write(ready)
        ready.committed = self._log.take_committed(self._config.apply_entries_max)
        ready.messages = self._messages.copy()
        self._messages.clear()
        self._take_messages_after_persist(ready)
        if self._reads:
            ready.reads, self._reads = self._reads, []
        if self._reads_dropped:
            ready.reads_dropped, self._reads_dropped = self._reads_dropped, []
        if self.role is not self._given_soft.role or self.leader != self._given_soft.leader:
            ready.soft = self._given_soft = SoftState(self.leader, self.role)
        return ready

    @property
    def _snapshot_new(self) -> bool:
        return self._log.snapshot is not None and not self._log.snapshot_given

    def _take_write(self, ready: Ready) -> None:
        log, given = self._log, self._given_hard_state
        if self._snapshot_new:
            ready.snapshot = log.snapshot
            log.snapshot_given = True
        ready.entries = log.take_unwritten()
        # The commit index is written together with entries. This is needed for safety: membership.py relies on no entry
        # being durable without its commit index. It is written alone only if the log requires that.
        owes = log.owed > log.commit
        commit = log.owed if owes else log.commit
        moved = commit != given.commit and (ready.entries or owes or ready.snapshot is not None)
        if moved or self.term != given.term or self.vote != given.vote:
            ready.hard_state = self._given_hard_state = HardState(self.term, self.vote, commit)
        ready.must_sync = bool(ready.entries) or ready.hard_state is not None or ready.snapshot is not None
        if ready.must_sync:
            log.write_given(ready.number, ready.hard_state, ready.snapshot)

    def _take_messages_after_persist(self, ready: Ready) -> None:
        """These messages promise everything in the log, so they wait for the newest write."""
        if not self._messages_after_persist:
            return
        if ready.must_sync:
            # Refusals stay here until the disk is idle, so that a snapshot can still withdraw them.
            waiting = self._messages_after_persist
            ready.messages_after_persist = [each for each in waiting if not _refuses_append(each)]
            self._messages_after_persist = [each for each in waiting if _refuses_append(each)]
        elif not self._log.writing:
            ready.messages = [*ready.messages, *self._messages_after_persist]
            self._messages_after_persist = []

    def _take_confirmed_reads(self, leadership: LeaderState) -> None:
        if leadership.confirmed_reads:
            self._reads += leadership.confirmed_reads
            leadership.confirmed_reads.clear()

    def _send(self, message: Message) -> None:
        self._messages.append(message)

    def _send_durably(self, message: Message) -> None:
        self._messages_after_persist.append(message)

    # Inputs: messages.

    def decode(self, data: bytes) -> Message:
        """Raises ValueError."""
        return Message.decode(data)

    def step(self, message: Message) -> None:
        """Process a message from another member. Raises ProtocolError for one that no correct member sends."""
        kind, term = message.kind, message.term
        if message.to != self.id or message.sender in (0, self.id):
            raise ProtocolError(f"{message!r} was delivered to member {self.id}")
        if kind in TERMLESS:
            self._step_request(message)
            return
        if term == 0:
            raise ProtocolError(f"{message!r} carries no term")
        if term > self.term:
            if not self._newer_term(message):
                return
        elif term < self.term:
            self._older_term(message)
            return
        if kind in _VOTES:
            self._handle_vote_request(message)
        elif kind in _FROM_LEADER:
            self._step_from_leader(message)
        elif self._leadership is not None:
            self._step_leader(self._leadership, message)
        elif kind in _VOTE_RESPONSES:
            self._step_vote(message)
        elif self.role is Role.FOLLOWER:
            self._step_follower(message)

    def _newer_term(self, message: Message) -> bool:
        """Adopt the message's term if necessary; False if the message must be ignored."""
        kind = message.kind
        if kind in _VOTES and not message.transfer and self._in_lease:
            return False
        if kind is MessageKind.PRE_VOTE or (kind is MessageKind.PRE_VOTE_RESPONSE and not message.reject):
            return True  # about a term that has not started yet
        # Only a vote that it grants restarts the timer (paper, figure 2). In etcd a refused one does too, so without
        # pre-votes, members with shorter logs can keep the only electable one from campaigning.
        elapsed_ticks = self._elapsed_ticks if kind is MessageKind.VOTE else 0
        self._become_follower(message.term, message.sender if kind in _FROM_LEADER else 0)
        self._elapsed_ticks = elapsed_ticks
        return True

    @property
    def _in_lease(self) -> bool:
        """Whether a leader's message came so recently that elections are not justified (thesis 6.2)."""
        return self._config.check_quorum and self.leader != 0 and self._elapsed_ticks < self._config.election_ticks

    def _older_term(self, message: Message) -> None:
        """Ignore the message, but respond if the sender cannot learn the current term otherwise.

        With pre-vote or check-quorum, a member with a newer term does not replace a leader by asking for votes. It
        would be stuck: it and the leader would ignore each other. The term in the response makes the leader step down.
        """
        if message.kind in _FROM_LEADER:
            if self._config.check_quorum or self._config.pre_vote:
                self._send_durably(
                    Message(MessageKind.APPEND_RESPONSE, to=message.sender, sender=self.id, term=self.term)
                )
        elif message.kind is MessageKind.PRE_VOTE:
            self._respond_to_vote(message, MessageKind.PRE_VOTE_RESPONSE, granted=False)

    def _step_request(self, message: Message) -> None:
        """A request to the leader. If leadership has moved, some kinds are forwarded once more."""
        leadership, kind = self._leadership, message.kind
        if kind is MessageKind.READ_INDEX:
            if leadership is not None:
                leadership.read((message.sender, message.context), follows=message.term == self.term)
            else:
                self._refuse_read(message.sender, message.context)
        elif leadership is not None:
            if kind is not MessageKind.PROPOSE:
                self._transfer_asked(message.index)
            elif leadership.transferee:
                self._postponed.append(message)
            else:
                leadership.propose_forwarded(message.entries, message.sender)
        elif kind is MessageKind.PROPOSE:
            if self.leader:  # perhaps the sender, which has been elected meanwhile
                self._send(Message(kind, to=self.leader, sender=self.id, entries=message.entries))
            else:
                self._postponed.append(message)

    def _take_postponed(self) -> None:
        messages, self._postponed = self._postponed, []
        for message in messages:
            self._step_request(message)

    def _transfer_asked(self, to: int) -> None:
        try:
            self.transfer_leader(to)
        except TransferRefused:
            return  # the requesting member has an older configuration; its request has no effect

    def _refuse_read(self, sender: int, context: bytes) -> None:
        self._send(
            Message(
                MessageKind.READ_INDEX_RESPONSE,
                to=sender,
                sender=self.id,
                term=max(self.term, 1),
                context=context,
                reject=True,
            )
        )

    def _step_from_leader(self, message: Message) -> None:
        if self._leadership is not None:
            raise ProtocolError(f"{message.sender:x} claims to lead term {self.term}, which {self.id:x} leads")
        if self.role is not Role.FOLLOWER:
            self._become_follower(self.term, message.sender)
        elif self.leader not in (0, message.sender):
            raise ProtocolError(f"{message.sender:x} claims to lead term {self.term}, which {self.leader:x} leads")
        self._elapsed_ticks = 0
        self.leader = message.sender
        if self._postponed:
            self._take_postponed()
        if message.kind is MessageKind.APPEND:
            self._append(message)
        elif message.kind is MessageKind.HEARTBEAT:
            self._heartbeat(message)
        else:
            self._snapshot(message)

    def _step_leader(self, leadership: LeaderState, message: Message) -> None:
        if message.kind is MessageKind.APPEND_RESPONSE:
            leadership.append_response(message)
        elif message.kind is MessageKind.HEARTBEAT_RESPONSE:
            leadership.heartbeat_response(message)
        self._take_confirmed_reads(leadership)

    def _step_follower(self, message: Message) -> None:
        if message.kind is MessageKind.READ_INDEX_RESPONSE:
            if message.reject:
                self._reads_dropped.append(message.context)
            else:
                self._reads.append(ReadState(message.index, message.context))
        elif message.kind is MessageKind.TIMEOUT_NOW and message.sender == self.leader and self._may_campaign():
            # Without a pre-vote, and despite recent messages from the leader: the leader itself has requested it.
            self._campaign(Role.CANDIDATE, transfer=True)

    def _step_vote(self, message: Message) -> None:
        # A member may have applied its own removal while the others do not know yet that it is committed. If its log is
        # longer, it refuses its vote, which they still need, and they could never elect a leader. So a refusal includes
        # what is committed, which is true for every sender.
        if message.reject and self._log.matches(message.commit, message.log_term):
            self._log.commit_to(message.commit)
        expected = MessageKind.PRE_VOTE_RESPONSE if self.role is Role.PRE_CANDIDATE else MessageKind.VOTE_RESPONSE
        if self.role is not Role.FOLLOWER and message.kind is expected:
            self._count_vote(message.sender, granted=not message.reject)

    # The follower's part.

    def _append(self, message: Message) -> None:
        """Source: paper 5.3, figure 2 (AppendEntries); the hint in a refusal is that of etcd-io/raft (behaviour)."""
        log, entries = self._log, message.entries
        self._check_entries(message)
        if not self._membership.conf.voters:
            # This member has just joined and has no configuration. Applying the log's changes to an empty configuration
            # could make this member a quorum of its own.
            self._refuse_append(message, 0, 0, needs_snapshot=True)
        elif message.index < log.commit:
            self._check_agreement(message)
            self._respond_to_append(message, log.commit)  # a late message: all its entries are committed
        elif log.matches(message.index, message.log_term):
            log.accept(entries)
            last = message.index + len(entries)
            log.commit_to(min(message.commit, last))
            if message.leader_durable:
                self._vouched = min(message.leader_durable, last)
                self._commit_with_leader()
            self._respond_to_append(message, last)
        else:
            hint, term = log.find_conflict(min(message.index, log.last_index), message.log_term)
            self._refuse_append(message, hint, term, needs_snapshot=False)

    def _check_agreement(self, message: Message) -> None:
        """The leader has every committed entry, unless the cluster has split. Raises LogDivergedError."""
        self._log.check_committed(message.index, message.log_term)
        for entry in message.entries:
            self._log.check_committed(entry.index, entry.term)

    def _commit_with_leader(self) -> None:
        """Commit entries that are on the leader's disk and on this one, if the two are a quorum (paper 5.4.2).

        The leader learns of it later. Not beyond a configuration change, after which the leader may need another
        quorum. The header of leadership.py has the safety argument.
        """
        log, conf = self._log, self._membership.conf
        index = min(self._vouched, log.durable)
        if (
            index > log.commit
            and log.config <= log.applied
            and log.term(index) == self.term
            and conf_active(conf, {self.id: True, self.leader: True})
        ):
            log.commit_to(index)

    def _check_entries(self, message: Message) -> None:
        index, term = message.index, message.log_term
        for entry in message.entries:
            index += 1
            if entry.index != index or entry.term < term:
                raise ProtocolError(f"an append after {message.log_term}/{message.index} contains {entry!r}")
            term = entry.term
        if term > message.term:
            raise ProtocolError(f"an append in term {message.term} contains entries of term {term}")

    def _respond_to_append(self, message: Message, index: int) -> None:
        if message.no_ack:
            return
        self._send_durably(
            Message(MessageKind.APPEND_RESPONSE, to=message.sender, sender=self.id, term=self.term, index=index)
        )

    def _refuse_append(self, message: Message, hint: int, hint_term: int, *, needs_snapshot: bool) -> None:
        self._send_durably(
            Message(
                MessageKind.APPEND_RESPONSE,
                to=message.sender,
                sender=self.id,
                term=self.term,
                index=message.index,
                reject=True,
                reject_hint=hint,
                log_term=hint_term,
                needs_snapshot=needs_snapshot,
                context=message.context,
            )
        )

    def _heartbeat(self, message: Message) -> None:
        self._log.commit_to(message.commit)
        self._send(
            Message(
                MessageKind.HEARTBEAT_RESPONSE, to=message.sender, sender=self.id, term=self.term, index=message.index
            )
        )

    def _snapshot(self, message: Message) -> None:
        """Source: paper 7."""
        meta, log = message.snapshot, self._log
        if meta is None:
            raise ProtocolError(f"{message!r} contains no snapshot")
        if meta.term > message.term or not meta.conf.voters or 0 in meta.conf.members():
            raise ProtocolError(f"{message!r} does not describe a valid state for its term")
        known = log.commit
        if meta.index > known:
            if log.matches(meta.index, meta.term):
                log.commit_to(meta.index)  # all its entries are already here
                known = meta.index
            elif self.id in meta.conf.members():
                log.restore(meta)
                self._membership.restore(meta.conf, meta.index)
                known = meta.index
                # An earlier refusal would tell the leader that this snapshot was lost, and cause a second transfer.
                waiting = self._messages_after_persist
                self._messages_after_persist = [each for each in waiting if not _refuses_append(each)]
        self._respond_to_append(message, known)

    # Elections.

    def _handle_vote_request(self, message: Message) -> None:
        """Source: paper 5.2, 5.4.1; thesis 9.6 for pre-votes.

        A learner votes when asked, because a change that it has not applied yet may have made it a voter.
        """
        pre_vote = message.kind is MessageKind.PRE_VOTE
        free = (
            self.vote == message.sender
            or (self.vote == 0 and self.leader == 0)
            or (pre_vote and message.term > self.term)
        )
        granted = free and self._log.has_all_of(message.index, message.log_term)
        if pre_vote:
            self._respond_to_vote(message, MessageKind.PRE_VOTE_RESPONSE, granted=granted)
            if free and not granted:
                self._campaign_at_next_tick()
            return
        self._respond_to_vote(message, MessageKind.VOTE_RESPONSE, granted=granted)
        if granted:
            self._elapsed_ticks = 0
            self.vote = message.sender

    def _campaign_at_next_tick(self) -> None:
        """A member with a shorter log has timed out first. If the leader is silent here too, do not wait any longer.

        A spare follower usually lacks the last entries of a leader that dies. Without this, only the timeouts of the
        other followers could end the outage. Not immediately, because several of them would split the vote.
        """
        if self.role is Role.FOLLOWER and self._elapsed_ticks >= self._config.election_ticks:
            self._timeout_ticks = self._elapsed_ticks

    def _respond_to_vote(self, message: Message, kind: MessageKind, *, granted: bool) -> None:
        """A granted vote has the term of the request; a refusal has this member's own term."""
        if granted:
            self._send_durably(Message(kind, to=message.sender, sender=self.id, term=message.term))
            return
        commit = self._log.commit
        self._send_durably(
            Message(
                kind,
                to=message.sender,
                sender=self.id,
                term=self.term,
                commit=commit,
                log_term=self._log.term(commit),
                reject=True,
            )
        )

    def _may_campaign(self) -> bool:
        log = self._log
        return (
            self._leadership is None
            and self.promotable
            and not (log.applied < log.commit and log.has_config(log.applied + 1, log.commit))
        )

    def _campaign(self, role: Role, *, transfer: bool) -> None:
        self._become(role)
        if role is Role.CANDIDATE:
            self.term += 1
            self.vote = self.id  # counted when it is durable
        kind, term = MessageKind.VOTE, self.term
        if role is Role.PRE_CANDIDATE:
            kind, term = MessageKind.PRE_VOTE, self.term + 1
        send = self._send if role is Role.PRE_CANDIDATE else self._send_durably
        for member in self._membership.conf.members():
            if member != self.id and self._membership.conf.votes(member):
                send(
                    Message(
                        kind,
                        to=member,
                        sender=self.id,
                        term=term,
                        index=self._log.last_index,
                        log_term=self._log.last_term,
                        transfer=transfer,
                    )
                )
        if role is Role.PRE_CANDIDATE:
            self._count_vote(self.id, granted=True)

    def _count_vote(self, voter: int, *, granted: bool) -> None:
        self._votes.setdefault(voter, granted)
        result = conf_vote(self._membership.conf, self._votes)
        if result is VoteResult.LOST:
            self._become_follower(self.term, 0)
        elif result is VoteResult.WON:
            if self.role is Role.PRE_CANDIDATE:
                self._campaign(Role.CANDIDATE, transfer=False)
            else:
                self._become_leader()

    # Roles.

    def _become(self, role: Role) -> None:
        if self._leadership is not None:
            for sender, context in self._leadership.abandon_reads():
                if sender == self.id:
                    self._reads_dropped.append(context)
                else:
                    self._refuse_read(sender, context)
            self._leadership = None
        self.role = role
        self.leader = 0
        self._vouched = 0
        self._votes = {}
        self._reset_timer()

    def _become_follower(self, term: int, leader: int) -> None:
        if term != self.term:
            self.term = term
            self.vote = 0
        self._become(Role.FOLLOWER)
        self.leader = leader

    def _become_leader(self) -> None:
        self._become(Role.LEADER)
        self.leader = self.id
        self._leadership = LeaderState(self._config, self.term, self._log, self._membership, self._messages)
        self._leadership.entries_durable()
        self._take_postponed()

    def _reset_timer(self) -> None:
        self._elapsed_ticks = 0
        self._heartbeat_elapsed_ticks = 0
        ticks = self._config.election_ticks
        self._timeout_ticks = ticks + self._random.randrange(ticks)


def _refuses_append(message: Message) -> bool:
    return message.reject and message.kind is MessageKind.APPEND_RESPONSE
