"""The lessor: all leases, and the keys attached to them. member/parts/lease_timers.py decides when they expire.

A lease's ID, generation, granted TTL, checkpoint, deadline and keys are replicated, and changed only by apply. They are stored
in the bucket "leases", except the keys, which are restored from the KeyValues.
Source: etcd server/lease/lessor.go (behaviour).
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Callable, Iterable, Iterator, Sequence
from hashlib import sha256
from struct import Struct
from typing import Final, NamedTuple

from trimaran.api import messages as pb
from trimaran.api.errors import LeaseExist, LeaseNotFound, LeaseTTLTooLarge
from trimaran.api.ttl_lease import is_ttl_lease
from trimaran.mvcc.batch import WriteBatch
from trimaran.order.types import Entry, EntryKind
from trimaran.state.deadline import DEADLINE_BYTES, Deadline, decode_deadline, encode_deadline
from trimaran.state.entry import Kind, decided_at, decode_entry, decode_expiry, decode_leader_only, kind_of
from trimaran.state.expiring_entry import ExpiringEntry
from trimaran.state.lease import Lease as Lease
from trimaran.state.version import Version

BUCKET: Final = "leases"
DIGEST_BYTES: Final = 32
GENERATIONS_SINCE: Final = Version(3, 7, 5)

#: Seconds; etcd's bound, about 285 years.
MAX_TTL_S: Final = 9_000_000_000

_KEY: Final = Struct(">Q")  # the id as an unsigned number; clients may use negative ids
_VALUE: Final = Struct(">qq")  # granted TTL, remaining TTL (0: not checkpointed), seconds
_GENERATION: Final = Struct(">Q")  # follows in the value, unless it is 0 and there is no deadline
_DEADLINE_AT: Final = _VALUE.size + _GENERATION.size
#: The valid lengths of a value in the bucket.
VALUE_SIZES: Final[tuple[int, ...]] = (_VALUE.size, _DEADLINE_AT, _DEADLINE_AT + DEADLINE_BYTES)
_ID_MASK: Final = (1 << 64) - 1
_POSITIVE_MASK: Final = (1 << 63) - 1
_CHANGING_KINDS: Final = frozenset(
    map(
        int,
        (
            Kind.LEASE_GRANT,
            Kind.LEASE_REVOKE,
            Kind.LEASE_REVOKE_IF,
            Kind.LEASE_EXPIRE,
            Kind.LEADER_ONLY,
            Kind.EXPIRING_PUT,
        ),
    )
)


class Checkpoint(NamedTuple):
    """A remaining TTL in whole seconds, for the log; 0 clears an earlier checkpoint."""

    lease: int
    remaining_s: int
    deadline: Deadline | None = None


def digest(keys: Iterable[bytes]) -> bytes:
    """Identifies a set of keys, in DIGEST_BYTES."""
    return sha256(b"".join([_KEY.pack(len(key)) + key for key in sorted(keys)])).digest()


def changed_by(entries: Iterable[Entry], lessor: Lessor) -> set[int]:
    """The leases that these entries may grant, revoke or expire. `lessor` has the state before them."""
    changed: set[int] = set()
    for entry in entries:
        if entry.kind is not EntryKind.NORMAL or kind_of(entry.data) not in _CHANGING_KINDS:
            continue
        logged = decode_entry(entry.data)
        kind, body = logged.kind, logged.body
        if kind is Kind.LEADER_ONLY:
            _, _, kind, body = decode_leader_only(body)
        if kind is Kind.LEASE_EXPIRE:
            changed.update(decode_expiry(body)[1])
        elif kind is Kind.LEASE_GRANT:
            changed.add(pb.LeaseGrantRequest.FromString(body).ID)
        elif kind is Kind.EXPIRING_PUT:
            expiring = ExpiringEntry(body)
            put = expiring.request.put
            changed.update(filter(is_ttl_lease, (put.lease, expiring.earlier_lease, lessor.lease_of(put.key))))
        elif kind in (Kind.LEASE_REVOKE, Kind.LEASE_REVOKE_IF):
            changed.add(pb.LeaseRevokeRequest.FromString(body if kind is Kind.LEASE_REVOKE else body[DIGEST_BYTES:]).ID)
    return changed


def without_generations(pairs: Iterable[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
    """The bucket's pairs for a new cluster, whose log has other indexes."""
    return [(key, restored_value(value, stored_deadline(value))) for key, value in pairs]


def ttl_left_s(key: bytes, value: bytes, unix_ms: int) -> int | None:
    """The time that a key with a TTL has left then, rounded up. None for any other pair of the bucket."""
    if not (is_ttl_lease(stored_id(key)) and (deadline := stored_deadline(value))):
        return None
    ttl, remaining = _VALUE.unpack_from(value)
    return min(-((unix_ms - decode_deadline(deadline).unix_ms) // 1000), remaining or ttl)


def checkpointed(value: bytes, remaining_s: int) -> bytes:
    """A value of the bucket with this remaining TTL."""
    assert remaining_s > 0, "0 would mean the whole TTL"
    ttl, _ = _VALUE.unpack_from(value)
    return _VALUE.pack(ttl, remaining_s) + value[_VALUE.size :]


def stored_id(key: bytes) -> int:
    """The lease's ID, from its key in the bucket."""
    return _signed(_KEY.unpack(key)[0])


def stored_deadline(value: bytes) -> bytes:
    """The encoded deadline in a value of the bucket; empty if it has none."""
    return value[_DEADLINE_AT:]


def restored_value(value: bytes, deadline: bytes) -> bytes:
    """A value of the bucket without its generation, and with this encoded deadline, which may be empty."""
    return value[: _VALUE.size] + _suffix(0, deadline)


def prepare_grant(request: pb.LeaseGrantRequest, min_ttl_s: int, random_id: int) -> pb.LeaseGrantRequest:
    """The request as it is proposed: with the effective TTL, and with an id if the client gave none.

    `random_id` is any integer from the member's generator; its low 63 bits are used. Raises LeaseTTLTooLarge.
    """
    if request.TTL > MAX_TTL_S:
        raise LeaseTTLTooLarge
    lease = request.ID or (random_id & _POSITIVE_MASK) or 1
    return pb.LeaseGrantRequest(ID=lease, TTL=max(request.TTL, min_ttl_s))


class Lessor:
    """All leases of the store."""

    def __init__(self) -> None:
        self._leases: dict[int, Lease] = {}
        self._lease_of: dict[bytes, int] = {}
        #: Starts the timer of a new lease at the leader. It must not change the replicated state.
        self.on_grant: Callable[[Lease], None] | None = None

    def __len__(self) -> int:
        return len(self._leases)

    def __contains__(self, lease: int) -> bool:
        return lease in self._leases

    def get(self, lease: int) -> Lease | None:
        return self._leases.get(lease)

    def all(self) -> Iterable[Lease]:
        return self._leases.values()

    def keys_of(self, lease: int) -> Sequence[bytes]:
        """The lease's keys, as in `Lease.sorted_keys`. An unknown lease has none."""
        found = self._leases.get(lease)
        return () if found is None else found.sorted_keys()

    def key_count(self, lease: int) -> int:
        found = self._leases.get(lease)
        return 0 if found is None or found.keys is None else len(found.keys)

    def lease_of(self, key: bytes) -> int:
        """The lease of a key, 0 for none."""
        return self._lease_of.get(key, 0)

    def leased_keys(self) -> Iterator[Sequence[bytes]]:
        """The sorted keys of each lease that exists now. They are sorted only as the iterator advances."""
        return map(Lease.sorted_keys, list(self._leases.values()))

    # -- called by apply and load only

    def load(self, pairs: Iterable[tuple[bytes, bytes]]) -> None:
        for key, value in pairs:
            lease = _signed(_KEY.unpack(key)[0])
            ttl, remaining = _VALUE.unpack_from(value)
            generation = _GENERATION.unpack_from(value, _VALUE.size)[0] if len(value) > _VALUE.size else 0
            loaded = self._leases[lease] = Lease(lease, ttl, remaining, generation)
            if len(value) > _DEADLINE_AT:
                loaded.deadline = decode_deadline(value[_DEADLINE_AT:])

    def grant(
        self, lease: int, ttl: int, batch: WriteBatch, generation: int = 0, deadline: Deadline | None = None
    ) -> Lease:
        """Create a lease. Raises LeaseNotFound (id 0, as in etcd), LeaseTTLTooLarge, LeaseExist; nothing changed."""
        if lease == 0:
            raise LeaseNotFound
        if ttl > MAX_TTL_S:
            raise LeaseTTLTooLarge
        if lease in self._leases:
            raise LeaseExist
        granted = self._leases[lease] = Lease(lease, ttl, 0, generation)
        granted.deadline = deadline
        _store(granted, batch)
        if self.on_grant is not None:
            self.on_grant(granted)
        return granted

    def drop(self, lease: int, batch: WriteBatch) -> None:
        """Delete a lease whose keys are already deleted (deleting a key detaches it)."""
        dropped = self._leases.pop(lease)
        assert not dropped.keys, f"lease {lease:x} dropped while {len(dropped.keys or ())} keys are attached to it"
        batch.delete(BUCKET, _KEY.pack(lease & _ID_MASK))

    def target_of(self, lease: int, sequence: int) -> Lease | None:
        """The lease with this ID, unless it was granted after the leader's request with this sequence number was made."""
        found = self._leases.get(lease)
        return None if found is None or 0 < decided_at(sequence) < found.generation else found

    def forget_generations(self, batch: WriteBatch) -> None:
        """Clear the generation of every lease, for a downgrade."""
        for lease in self._leases.values():
            if lease.generation:
                lease.generation = 0
                _store(lease, batch)

    def forget_deadlines(self, batch: WriteBatch) -> None:
        """Clear the deadline of every lease, for a downgrade."""
        for lease in self._leases.values():
            if lease.deadline is not None:
                lease.deadline = None
                _store(lease, batch)

    def checkpoint(
        self, lease: int, remaining: int, batch: WriteBatch, sequence: int = 0, deadline: Deadline | None = None
    ) -> None:
        """Store a remaining TTL, from the entry with this sequence number, if any. Ignored for an unknown lease."""
        found = self.target_of(lease, sequence)
        if found is None:
            return
        found.remaining, found.deadline = remaining, deadline
        if remaining:
            found.checkpointed(sequence)
        else:
            found.cleared(sequence)
        _store(found, batch)

    def attach(self, key: bytes, lease: int) -> None:
        """The key's newest KeyValue has `lease` (0: none). Detaches the key from its previous lease."""
        earlier = self._lease_of.get(key, 0)
        if earlier == lease:
            return
        if earlier:
            self._detach(key, earlier)
        if lease:
            found = self._leases.get(lease)
            assert found is not None, f"a key names lease {lease:x}, which does not exist"
            if found.keys is None:
                found.keys = set()
            found.keys.add(key)
            if found.sorted is not None:
                insort(found.sorted, key)
            self._lease_of[key] = lease

    def detach(self, key: bytes) -> None:
        earlier = self._lease_of.get(key, 0)
        if earlier:
            self._detach(key, earlier)

    def detach_all(self, lease: int) -> None:
        """Detach all keys of the lease; faster than `detach` for each."""
        found, lease_of = self._leases[lease], self._lease_of
        for key in found.keys or ():
            del lease_of[key]
        found.keys = found.sorted = None

    def _detach(self, key: bytes, lease: int) -> None:
        del self._lease_of[key]
        found = self._leases[lease]
        keys, found.sorted = found.keys, None
        assert keys is not None, f"lease {lease:x} has no keys, but a key names it"
        keys.remove(key)


def checkpoint_request(checkpoints: Sequence[Checkpoint]) -> bytes:
    """Body of LEASE_CHECKPOINT."""
    made = [
        pb.LeaseCheckpoint(ID=lease, remaining_TTL=remaining, deadline=_encoded(deadline))
        for lease, remaining, deadline in checkpoints
    ]
    return pb.LeaseCheckpointRequest(checkpoints=made).SerializeToString()


def _store(lease: Lease, batch: WriteBatch) -> None:
    suffix = _suffix(lease.generation, _encoded(lease.deadline))
    batch.put(BUCKET, _KEY.pack(lease.id & _ID_MASK), _VALUE.pack(lease.ttl, lease.remaining) + suffix)


def _suffix(generation: int, deadline: bytes) -> bytes:
    return _GENERATION.pack(generation) + deadline if generation or deadline else b""


def _encoded(deadline: Deadline | None) -> bytes:
    return b"" if deadline is None else encode_deadline(deadline)


def _signed(number: int) -> int:
    return number - (1 << 64) if number >> 63 else number
