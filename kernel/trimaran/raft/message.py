"""Messages between members, and their binary form.

Owns the fields of each kind and their encoding. Knows nothing of how the core handles them. The format is trimaran's
own, and used only between members of a cluster. Entries have no index of their own: they are numbered from `index` + 1
on, so a decoded message cannot have gaps.
"""

from __future__ import annotations

from enum import IntEnum
from struct import Struct, error
from typing import Final

from trimaran.order.types import ConfState, Entry, EntryKind, SnapshotMeta

#: First byte of an encoded message. Other numbers are refused.
MESSAGE_VERSION: Final = 1

#: The highest accepted term or index. Above it, the next term would not fit the encoding.
NUMBER_MAX: Final = (1 << 63) - 1


class MessageKind(IntEnum):
    """The meaning of a message, and the fields it uses besides kind, to, sender and term.

    The numbers are part of the protocol and never change.
    """

    PROPOSE = 1  # entries (kind and data only; the leader sets term and index); term is 0
    APPEND = 2  # entries after (index, log_term); commit, no_ack, leader_durable; context in a probe after a snapshot
    APPEND_RESPONSE = 3  # index: the log matches up to here; or reject, requested index, reject_hint, log_term;
    # or reject, needs_snapshot; either refusal returns the append's context
    VOTE = 4  # index and log_term of the candidate's last entry; transfer
    VOTE_RESPONSE = 5  # or reject, with (commit, log_term) of the voter's last committed entry
    PRE_VOTE = 6  # like VOTE, for the term that the candidate would start; the receiver keeps its term
    PRE_VOTE_RESPONSE = 7  # like VOTE_RESPONSE
    HEARTBEAT = 8  # commit, at most the last entry known to be there; index: newest waiting read, 0 for none
    HEARTBEAT_RESPONSE = 9  # index of the heartbeat
    SNAPSHOT = 10  # snapshot; the state itself is sent separately
    TIMEOUT_NOW = 11  # campaign immediately: leadership is transferred to the receiver
    TRANSFER_LEADER = 12  # index: id of the new leader; term is 0
    READ_INDEX = 13  # context; term is the sender's, which proves that it follows this leader, or 0
    READ_INDEX_RESPONSE = 14  # context, index to wait for; or reject: ask again


#: Requests to the leader of any term. All other messages need a term.
TERMLESS: Final = (MessageKind.PROPOSE, MessageKind.TRANSFER_LEADER, MessageKind.READ_INDEX)

#: They keep or elect a leader, and depend on no append before them.
_VITAL: Final = frozenset(
    (
        *(MessageKind.HEARTBEAT, MessageKind.HEARTBEAT_RESPONSE, MessageKind.VOTE, MessageKind.VOTE_RESPONSE),
        *(MessageKind.PRE_VOTE, MessageKind.PRE_VOTE_RESPONSE),
    )
)

_REJECT: Final = 1
_FORCE: Final = 2
_SNAPSHOT: Final = 4
# version, kind, flags, to, sender, term, log_term, index, commit, reject_hint, bytes of context, number of entries
_HEAD: Final = Struct(">BBBQQQQQQQII")
_ENTRY: Final = Struct(">QBI")  # term, kind, bytes of data
_META: Final = Struct(">QQ?4I")  # index, term, auto_leave, lengths of the four id tuples
_KINDS: Final = {int(kind): kind for kind in MessageKind}
#: Fields of a message besides its entries. Listed, because a compiled class has no `__slots__`.
_COMPARED: Final = (
    *("kind", "to", "sender", "term", "log_term", "index", "commit"),
    *("reject", "reject_hint", "force", "context", "snapshot"),
)
_ENTRY_KINDS: Final = {int(kind): kind for kind in EntryKind}


class Message:
    """One message. Treat it as immutable once sent, because it is shared. Unused fields are 0, empty, False or None.

    `can_wait` is only used by the sender: the message is not urgent, and may be sent together with later ones.

    On the wire, `no_ack`, `needs_snapshot` and `transfer` share the field `force`, and `leader_durable` shares
    `reject_hint`. Each name is meaningful only for its kind of message.
    """

    __slots__ = (
        "can_wait",
        "commit",
        "context",
        "entries",
        "force",
        "index",
        "kind",
        "log_term",
        "reject",
        "reject_hint",
        "sender",
        "snapshot",
        "term",
        "to",
    )

    def __init__(
        self,
        kind: MessageKind,
        *,
        to: int,
        sender: int,
        term: int = 0,
        log_term: int = 0,
        index: int = 0,
        commit: int = 0,
        entries: list[Entry] | tuple[Entry, ...] = (),
        reject: bool = False,
        reject_hint: int = 0,
        force: bool = False,
        context: bytes = b"",
        snapshot: SnapshotMeta | None = None,
        can_wait: bool = False,
        no_ack: bool = False,
        leader_durable: int = 0,
        needs_snapshot: bool = False,
        transfer: bool = False,
    ) -> None:
        self.kind = kind
        self.to = to
        self.sender = sender
        self.term = term
        self.log_term = log_term
        self.index = index
        self.commit = commit
        self.entries = entries
        self.reject = reject
        self.reject_hint = reject_hint or leader_durable
        self.force = force or no_ack or needs_snapshot or transfer
        self.context = context
        self.snapshot = snapshot
        self.can_wait = can_wait

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Message):
            return NotImplemented
        return list(self.entries) == list(other.entries) and all(
            getattr(self, name) == getattr(other, name) for name in _COMPARED
        )

    __hash__ = None  # type: ignore[assignment]

    @property
    def no_ack(self) -> bool:
        """APPEND: only a refusal needs a response."""
        return self.force

    @property
    def leader_durable(self) -> int:
        """APPEND: entries up to this index are on the leader's disk; 0 if not stated."""
        return self.reject_hint

    @property
    def needs_snapshot(self) -> bool:
        """A rejecting APPEND_RESPONSE: the member has no configuration, so it cannot use entries."""
        return self.force

    @property
    def transfer(self) -> bool:
        """VOTE: the leader has asked for this election, so its lease does not prevent it."""
        return self.force

    @property
    def heartbeat(self) -> bool:
        return self.kind is MessageKind.HEARTBEAT

    @property
    def answers_heartbeat(self) -> bool:
        return self.kind is MessageKind.HEARTBEAT_RESPONSE

    @property
    def is_vital(self) -> bool:
        return self.kind in _VITAL

    def __repr__(self) -> str:
        fields = [f"{self.kind.name} {self.sender}->{self.to} term={self.term}"]
        fields += [f"{name}={getattr(self, name)}" for name in ("index", "log_term", "commit") if getattr(self, name)]
        fields += [f"reject hint={self.reject_hint}"] if self.reject else []
        fields += ["force"] if self.force else []
        fields += [f"context={self.context!r}"] if self.context else []
        fields += [f"snapshot={self.snapshot}"] if self.snapshot else []
        fields += [f"entries={list(self.entries)}"] if self.entries else []
        return f"Message({' '.join(fields)})"

    def encode(self) -> bytes:
        flags = _REJECT * self.reject | _FORCE * self.force | _SNAPSHOT * (self.snapshot is not None)
        parts = [
            _HEAD.pack(
                MESSAGE_VERSION,
                self.kind,
                flags,
                self.to,
                self.sender,
                self.term,
                self.log_term,
                self.index,
                self.commit,
                self.reject_hint,
                len(self.context),
                len(self.entries),
            ),
            self.context,
        ]
        if self.snapshot is not None:
            parts.append(_encode_meta(self.snapshot))
        pack = _ENTRY.pack
        for entry in self.entries:
            data = entry.data
            parts.append(pack(entry.term, entry.kind, len(data)))
            parts.append(data)
        return b"".join(parts)

    @classmethod
    def decode(cls, data: bytes) -> Message:
        """Raises ValueError for anything that `encode` cannot have written; never reads beyond `data`."""
        try:
            return _decode(data)
        except (error, KeyError) as exc:
            raise ValueError(f"malformed message of {len(data)} bytes: {exc}") from exc


def _decode(data: bytes) -> Message:
    version, kind, flags, to, sender, term, log_term, index, commit, hint, context_bytes, count = _HEAD.unpack_from(
        data
    )
    if version != MESSAGE_VERSION:
        raise ValueError(f"unsupported message version {version}; expected {MESSAGE_VERSION}")
    if flags & ~(_REJECT | _FORCE | _SNAPSHOT):
        raise ValueError(f"message with unknown flags {flags:#x}")
    # index is a member id in TRANSFER_LEADER, and ids use all 64 bits.
    if max(term, log_term, commit, hint) > NUMBER_MAX or (index > NUMBER_MAX and kind != MessageKind.TRANSFER_LEADER):
        raise ValueError("message with a term or index out of range")
    at = _HEAD.size + context_bytes
    context = data[_HEAD.size : at]
    snapshot = None
    if flags & _SNAPSHOT:
        snapshot, at = _decode_meta(data, at)
    entries, at = _decode_entries(data, at, index + 1, count)
    if at != len(data):
        raise ValueError(f"message of {len(data)} bytes; its lengths add up to {at}")
    return Message(
        _KINDS[kind],
        to=to,
        sender=sender,
        term=term,
        log_term=log_term,
        index=index,
        commit=commit,
        entries=entries,
        reject=bool(flags & _REJECT),
        reject_hint=hint,
        force=bool(flags & _FORCE),
        context=context,
        snapshot=snapshot,
    )


def _decode_entries(data: bytes, at: int, index: int, count: int) -> tuple[list[Entry], int]:
    entries: list[Entry] = []
    for number in range(index, index + count):  # a wrong count fails at the first missing entry
        term, kind, size = _ENTRY.unpack_from(data, at)
        if term > NUMBER_MAX:
            raise ValueError("entry with a term out of range")
        at += _ENTRY.size
        entries.append(Entry(term, number, _ENTRY_KINDS[kind], data[at : at + size]))
        at += size
    return entries, at


def _encode_meta(meta: SnapshotMeta) -> bytes:
    conf = meta.conf
    groups = (conf.voters, conf.learners, conf.voters_outgoing, conf.learners_next)
    ids = [member for group in groups for member in group]
    return _META.pack(meta.index, meta.term, conf.auto_leave, *map(len, groups)) + Struct(f">{len(ids)}Q").pack(*ids)


def _decode_meta(data: bytes, at: int) -> tuple[SnapshotMeta, int]:
    if len(data) < at + _META.size:
        raise ValueError("truncated snapshot metadata")
    if data[at + 16] > 1:
        raise ValueError(f"snapshot metadata with {data[at + 16]} as a boolean")
    index, term, auto_leave, *lengths = _META.unpack_from(data, at)
    if max(index, term) > NUMBER_MAX:
        raise ValueError("snapshot metadata with a term or index out of range")
    at += _META.size
    if len(data) < at + 8 * sum(lengths):
        raise ValueError("truncated snapshot metadata")
    groups: list[tuple[int, ...]] = []
    for length in lengths:
        groups.append(Struct(f">{length}Q").unpack_from(data, at))
        at += 8 * length
    voters, learners, voters_outgoing, learners_next = groups
    return SnapshotMeta(index, term, ConfState(voters, learners, voters_outgoing, learners_next, auto_leave)), at
