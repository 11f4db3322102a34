"""The lessor: all leases, the keys attached to them, and (only on the leader) their expiry times. lease.py has their phases.

It has two separate parts:
* replicated: id, generation, granted TTL, checkpointed remaining TTL, attached keys. Changed only by apply. Stored in bucket
  "leases", except the keys, which are restored from the KeyValues.
* local to the primary (the leader): expiry and checkpoint times, relative to `now`, which the member sets. They decide
  what is *proposed* but never affect apply. So members stay equal even if their clocks differ.

Invariants: a lease does not expire while it is held for a renewal; a lease has at most one valid entry in each heap, so
renewing costs O(1), and a heap has at most one entry per lease (outdated entries are skipped when they reach the top).
Source: etcd server/lease/lessor.go (behaviour). The checkpoint interval differs: a lease is checkpointed half its TTL
after its last renewal (etcd: 5 minutes after the grant). So a live lease usually costs no entries, yet a lease
shorter than 5 minutes that is never renewed still expires despite elections (etcd issue 14253).
"""

from __future__ import annotations

import math
from bisect import insort
from collections.abc import Iterable, Iterator, Sequence
from hashlib import sha256
from heapq import heapify, heappop, heappush, heapreplace
from struct import Struct
from typing import Final, NamedTuple

from trimaran.api import messages as pb
from trimaran.api.errors import LeaseExist, LeaseNotFound, LeaseTTLTooLarge
from trimaran.mvcc.batch import WriteBatch
from trimaran.order.types import Entry, EntryKind
from trimaran.state.deadline import Deadline, decode_deadline, encode_deadline
from trimaran.state.entry import Kind, decided_at, decode_entry, decode_expiry, decode_leader_only, kind_of
from trimaran.state.lease import Lease as Lease
from trimaran.state.lease import Phase
from trimaran.state.version import Version

BUCKET: Final = "leases"
DIGEST_BYTES: Final = 32
GENERATIONS_SINCE: Final = Version(3, 7, 5)

#: Seconds; etcd's bound, about 285 years.
MAX_TTL_S: Final = 9_000_000_000

#: Seconds until `expired` returns a lease again, in case its revocation was lost.
EXPIRED_RETRY_S: Final = 3.0

_CHECKPOINT_MIN_S: Final = 1.0
_CHECKPOINT_MAX_S: Final = 300.0

_KEY: Final = Struct(">Q")  # the id as an unsigned number; clients may use negative ids
_VALUE: Final = Struct(">qq")  # granted TTL, remaining TTL (0: not checkpointed), seconds
_GENERATION: Final = Struct(">Q")  # follows in the value, unless it is 0 and there is no deadline
_DEADLINE_AT: Final = _VALUE.size + _GENERATION.size
_ID_MASK: Final = (1 << 64) - 1
_POSITIVE_MASK: Final = (1 << 63) - 1
_CHANGING_KINDS: Final = frozenset(
    map(int, (Kind.LEASE_GRANT, Kind.LEASE_REVOKE, Kind.LEASE_REVOKE_IF, Kind.LEASE_EXPIRE, Kind.LEADER_ONLY))
)


class NotPrimaryError(Exception):
    """Only the leader's lessor keeps time: ask the leader."""


class LeaseExpiringError(Exception):
    """The lease has expired and is being revoked: respond when that is applied, or when leadership is lost."""


class Checkpoint(NamedTuple):
    """A remaining TTL in whole seconds, for the log; 0 clears an earlier checkpoint."""

    lease: int
    remaining_s: int
    deadline: Deadline | None = None


def digest(keys: Iterable[bytes]) -> bytes:
    """Identifies a set of keys, in DIGEST_BYTES."""
    return sha256(b"".join([_KEY.pack(len(key)) + key for key in sorted(keys)])).digest()


def changed_by(entries: Iterable[Entry]) -> set[int]:
    """The leases that these entries may grant, revoke or expire."""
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
        elif kind in (Kind.LEASE_REVOKE, Kind.LEASE_REVOKE_IF):
            changed.add(pb.LeaseRevokeRequest.FromString(body if kind is Kind.LEASE_REVOKE else body[DIGEST_BYTES:]).ID)
    return changed


def without_generations(pairs: Iterable[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
    """The bucket's pairs for a new cluster, whose log has other indexes."""
    return [(key, value[: _VALUE.size] + _suffix(0, value[_DEADLINE_AT:])) for key, value in pairs]


def prepare_grant(request: pb.LeaseGrantRequest, min_ttl_s: int, random_id: int) -> pb.LeaseGrantRequest:
    """The request as it is proposed: with the effective TTL, and with an id if the client gave none.

    `random_id` is any integer from the member's generator; its low 63 bits are used. Raises LeaseTTLTooLarge.
    """
    if request.TTL > MAX_TTL_S:
        raise LeaseTTLTooLarge
    lease = request.ID or (random_id & _POSITIVE_MASK) or 1
    return pb.LeaseGrantRequest(ID=lease, TTL=max(request.TTL, min_ttl_s))


class Lessor:
    """All leases of the store. `now` is in seconds of any monotonic clock; the member advances it with `tick`."""

    def __init__(self) -> None:
        self.now = self._promoted_at = 0.0
        self.primary = False
        self._leases: dict[int, Lease] = {}
        self._lease_of: dict[bytes, int] = {}
        self._expiries: list[tuple[float, int]] = []
        self._checkpoints: list[tuple[float, int]] = []
        #: Leases granted, renewed or taken over since the last tick.
        self._fresh: dict[int, Lease] = {}
        self._refreshes = 0
        #: How far `now` is behind the member's clock.
        self._stalled_s = 0.0

    def __len__(self) -> int:
        return len(self._leases)

    def __contains__(self, lease: int) -> bool:
        return lease in self._leases

    def get(self, lease: int) -> Lease | None:
        return self._leases.get(lease)

    def all(self) -> Iterable[Lease]:
        return self._leases.values()

    def keys_of(self, lease: int) -> Sequence[bytes]:
        """See `Lease.sorted_keys`. An unknown lease has none."""
        found = self._leases.get(lease)
        return () if found is None else found.sorted_keys()

    def key_count(self, lease: int) -> int:
        found = self._leases.get(lease)
        return 0 if found is None or found.keys is None else len(found.keys)

    def lease_of(self, key: bytes) -> int:
        """The lease of a key, 0 for none."""
        return self._lease_of.get(key, 0)

    # -- replicated: called by apply and load only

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
        """Raises LeaseNotFound (id 0, as in etcd), LeaseTTLTooLarge, LeaseExist; nothing changed."""
        if lease == 0:
            raise LeaseNotFound
        if ttl > MAX_TTL_S:
            raise LeaseTTLTooLarge
        if lease in self._leases:
            raise LeaseExist
        granted = self._leases[lease] = Lease(lease, ttl, 0, generation)
        granted.deadline = deadline
        _store(granted, batch)
        if self.primary:
            self._refresh(granted)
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
        """For a downgrade."""
        for lease in self._leases.values():
            if lease.generation:
                lease.generation = 0
                _store(lease, batch)

    def forget_deadlines(self, batch: WriteBatch) -> None:
        """For a downgrade."""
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
            assert found is not None, f"key {key!r} names lease {lease:x}, which does not exist"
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
        """Faster than `detach` for each of its keys."""
        found, lease_of = self._leases[lease], self._lease_of
        for key in found.keys or ():
            del lease_of[key]
        found.keys = found.sorted = None

    def _detach(self, key: bytes, lease: int) -> None:
        del self._lease_of[key]
        found = self._leases[lease]
        keys, found.sorted = found.keys, None
        assert keys is not None, f"lease {lease:x} has no keys, but {key!r} names it"
        keys.remove(key)

    # -- local to the primary

    def promote(self, extend_s: float, last_term_s: float = math.inf) -> None:
        """Start keeping time: every lease gets its remaining TTL from the next tick, plus `extend_s`.

        The extension replaces the time without a leader, in which clients could not renew. O(n) in leases.
        If the last term was too short for a checkpoint, this one may be too, so the first checkpoint comes early.
        """
        early_s = max(last_term_s / 2, extend_s + 2 * _CHECKPOINT_MIN_S)
        self.primary, self._promoted_at = True, self.now
        self._expiries = []
        self._checkpoints = []
        for lease in self._leases.values():
            lease.take_over()
            lease.expiry = lease.expiry_due = self.now + extend_s + (lease.remaining or lease.ttl)
            wait_s = _checkpoint_interval(lease)
            if last_term_s < wait_s + 2 * extend_s:  # a follower notices the end of a term late
                wait_s = min(wait_s, early_s)
            lease.checkpoint_at = lease.checkpoint_due = self.now + wait_s
            self._expiries.append((lease.expiry, lease.id))
            self._checkpoints.append((lease.checkpoint_at, lease.id))
        heapify(self._expiries)
        heapify(self._checkpoints)
        self._fresh = dict(self._leases)

    def demote(self) -> None:
        """Stop keeping time. Nothing expires until the next promotion."""
        self.primary = False
        self._expiries = []
        self._checkpoints = []
        self._fresh = {}

    def tick(self, now: float, stalled_s: float = 0.0) -> None:
        """Advance the time. The TTL of leases granted, renewed or taken over since the last tick starts at this tick.

        `now` does not change between ticks. If the TTL started at the previous tick, the lease would expire too early.
        `stalled_s` is the part of the time since then in which the member could not serve renewals; it does not count.
        """
        self._stalled_s += stalled_s
        now -= self._stalled_s
        passed_s = now - self.now
        self.now = now
        if self._fresh:
            for lease in self._fresh.values():
                lease.expiry += passed_s
            self._fresh = {}

    def renew(self, lease: int) -> int | None:
        """Renew the lease and return its TTL; None if the log must be used first.

        None means that the log has a checkpoint of the lease, or soon will, and a later leader would use it. Propose
        LEASE_CHECKPOINT(lease, 0), and call this again once that is applied.
        Raises LeaseNotFound, NotPrimaryError, LeaseExpiringError.
        """
        if not self.primary:
            raise NotPrimaryError
        found = self._leases.get(lease)
        if found is None:
            raise LeaseNotFound
        if found.phase is Phase.EXPIRING:
            raise LeaseExpiringError
        if found.phase is Phase.CHECKPOINTED:
            return None
        self._refresh(found)
        return found.ttl

    def is_checkpointed(self, lease: int) -> bool:
        """Whether a renewal must have its checkpoint cleared first."""
        found = self._leases.get(lease)
        return self.primary and found is not None and found.phase is Phase.CHECKPOINTED

    def hold(self, leases: Iterable[int]) -> list[Lease]:
        """Renewals of these leases have arrived: they do not expire until the result is passed to `release`."""
        held = [self._leases[lease] for lease in leases if lease in self._leases]
        for lease in held:
            lease.holds += 1
        return held

    def release(self, held: list[Lease]) -> None:
        """The leases get another TTL even if their renewals have failed, because those had arrived in time."""
        for lease in held:
            lease.holds -= 1
            lease.spared_until = self.now + lease.ttl

    def spare(self, leases: Iterable[int]) -> None:
        """Renewals of these leases wait at another member."""
        self.release(self.hold(leases))

    def has_expired(self) -> bool:
        """Whether `expired` would return a lease now."""
        return self._next_expired(self.now) is not None

    def expired(self, limit: int, until: float = math.inf) -> list[int]:
        """Up to `limit` leases that had expired by `until`, to be proposed as LEASE_EXPIRE. O(log n) each, O(1) for none.

        They cannot be renewed any more. One that still exists after EXPIRED_RETRY_S is returned again.
        """
        found: list[int] = []
        while len(found) < limit and (lease := self._next_expired(min(until, self.now))) is not None:
            found.append(lease.id)
            lease.expire()
            lease.expiry_due = self.now + EXPIRED_RETRY_S
            heapreplace(self._expiries, (lease.expiry_due, lease.id))
        return found

    def _next_expired(self, until: float) -> Lease | None:
        """It is left at the top of the heap."""
        while self._expiries and self._expiries[0][0] <= until:
            due, lease_id = self._expiries[0]
            lease = self._leases.get(lease_id)
            if lease is None or lease.expiry_due != due:
                heappop(self._expiries)
                continue
            ends_at = max(lease.expiry, lease.spared_until, self.now + lease.ttl if lease.holds else -math.inf)
            if lease.phase is Phase.EXPIRING or ends_at <= until:
                return lease
            lease.expiry_due = ends_at
            heapreplace(self._expiries, (ends_at, lease_id))
        return None

    def due_checkpoints(self, limit: int, sequence: int = 0) -> list[Checkpoint]:
        """Up to `limit` due checkpoints, to be proposed in one LEASE_CHECKPOINT with this sequence number. O(log n) each.

        Propose them before any proposal that results from a later call of `renew`.
        """
        found: list[Checkpoint] = []
        while self._checkpoints and self._checkpoints[0][0] <= self.now and len(found) < limit:
            due, lease_id = heappop(self._checkpoints)
            lease = self._leases.get(lease_id)
            if lease is None or lease.checkpoint_due != due:
                continue
            if lease.checkpoint_at <= self.now:
                checkpoint = self._take_checkpoint(lease, sequence)
                if checkpoint is not None:
                    found.append(checkpoint)
                interval_s = _checkpoint_interval(lease)
                was_early = self.now < self._promoted_at + interval_s  # it does not replace the regular one
                lease.checkpoint_at = (self._promoted_at if was_early else self.now) + interval_s
            lease.checkpoint_due = lease.checkpoint_at
            heappush(self._checkpoints, (lease.checkpoint_due, lease_id))
        return found

    def checkpoint_all(self, sequence: int = 0) -> list[Checkpoint]:
        """A checkpoint of every lease that has used some of its TTL: for a leader that is about to stop. O(n)."""
        if not self.primary:
            return []
        taken = (self._take_checkpoint(lease, sequence) for lease in self._leases.values())
        return [checkpoint for checkpoint in taken if checkpoint is not None]

    def next_due(self) -> float:
        """When `expired` or `due_checkpoints` may next return something; inf for never. May be too early."""
        expiry = self._expiries[0][0] if self._expiries else math.inf
        checkpoint = self._checkpoints[0][0] if self._checkpoints else math.inf
        return min(expiry, checkpoint)

    def _take_checkpoint(self, lease: Lease, sequence: int) -> Checkpoint | None:
        if lease.holds or lease.expiry <= self.now:
            return None
        remaining = math.ceil(lease.expiry - self.now)
        if remaining >= (lease.remaining or lease.ttl):
            return None
        lease.checkpointed(sequence)
        return Checkpoint(lease.id, remaining)

    def _refresh(self, lease: Lease) -> None:
        lease.expiry = self.now + lease.ttl
        self._fresh[lease.id] = lease
        lease.refreshed = self._refreshes = self._refreshes + 1
        # An entry that is too early is moved when it reaches the top. One that is too late needs a new entry
        # now.
        if lease.expiry < lease.expiry_due:
            lease.expiry_due = lease.expiry
            heappush(self._expiries, (lease.expiry, lease.id))
        lease.checkpoint_at = self.now + _checkpoint_interval(lease)
        if lease.checkpoint_at < lease.checkpoint_due:
            lease.checkpoint_due = lease.checkpoint_at
            heappush(self._checkpoints, (lease.checkpoint_at, lease.id))

    # -- responses

    def time_to_live_body(self, request: pb.LeaseTimeToLiveRequest) -> bytes:
        """LeaseTimeToLiveResponse without its header. For an unknown lease, the TTL is -1.

        Raises NotPrimaryError.
        """
        if not self.primary:
            raise NotPrimaryError
        lease = self._leases.get(request.ID)
        if lease is None:
            return pb.LeaseTimeToLiveResponse(ID=request.ID, TTL=-1).SerializeToString()
        keys = lease.sorted_keys() if request.keys else []
        # Some time has passed since the last tick, so a lease that was just granted for 60 s has 59 left, as in etcd.
        # One that is overdue has 0 until it is revoked, because clients take -1 for a lease that is gone.
        left = max(0, math.trunc(lease.expiry - self.now - 0.001))
        response = pb.LeaseTimeToLiveResponse(ID=lease.id, TTL=left, grantedTTL=lease.ttl, keys=keys)
        return response.SerializeToString()

    def leased_keys(self) -> Iterator[Sequence[bytes]]:
        """The sorted keys of each lease that exists now. They are sorted only as the iterator advances."""
        return map(Lease.sorted_keys, list(self._leases.values()))

    def leases_body(self) -> bytes:
        """LeaseLeasesResponse without its header. Sorted by expiry time on the primary, by id elsewhere."""
        leases = sorted(self._leases.values(), key=self._listing_order)
        return pb.LeaseLeasesResponse(leases=[pb.LeaseStatus(ID=lease.id) for lease in leases]).SerializeToString()

    def _listing_order(self, lease: Lease) -> tuple[float, int, int]:
        return (round(lease.expiry - self.now, 6), lease.refreshed, lease.id) if self.primary else (0.0, 0, lease.id)


def checkpoint_request(checkpoints: Sequence[Checkpoint]) -> bytes:
    """Body of LEASE_CHECKPOINT."""
    made = [
        pb.LeaseCheckpoint(ID=lease, remaining_TTL=remaining, deadline=_encoded(deadline))
        for lease, remaining, deadline in checkpoints
    ]
    return pb.LeaseCheckpointRequest(checkpoints=made).SerializeToString()


def _checkpoint_interval(lease: Lease) -> float:
    return min(max(_CHECKPOINT_MIN_S, lease.ttl / 2), _CHECKPOINT_MAX_S)


def _store(lease: Lease, batch: WriteBatch) -> None:
    suffix = _suffix(lease.generation, _encoded(lease.deadline))
    batch.put(BUCKET, _KEY.pack(lease.id & _ID_MASK), _VALUE.pack(lease.ttl, lease.remaining) + suffix)


def _suffix(generation: int, deadline: bytes) -> bytes:
    return _GENERATION.pack(generation) + deadline if generation or deadline else b""


def _encoded(deadline: Deadline | None) -> bytes:
    return b"" if deadline is None else encode_deadline(deadline)


def _signed(number: int) -> int:
    return number - (1 << 64) if number >> 63 else number
