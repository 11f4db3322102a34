"""Lease renewals between members: each turn's renewals go to the leader in one batch, which it confirms once.

A renewal moves a deadline that only the leader keeps. The leader responds after confirming that it still leads, because a
newer leader may have revoked the lease. It does not wait for its disk, or for entries that cannot affect the lease. The few
renewals that do need the log are asked for again, in a batch of their own, so that they delay no others.
Invariant: a lease does not expire while a renewal of it waits at the leader, or at a member that the leader can ask.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from functools import partial
from math import inf
from typing import Any, Final

from trimaran.api import errors
from trimaran.api.errors import ApiError
from trimaran.member.base.condition import Use
from trimaran.member.base.steps import Resume, Steps, Wait, run
from trimaran.member.member import Member
from trimaran.member.parts.lease_entries import CHECKPOINTS_PER_TICK
from trimaran.member.parts.lease_expiry import LEASE_TICK_S
from trimaran.member.parts.lease_timers import LeaseExpiringError, NotPrimaryError
from trimaran.member.parts.peer_rpc_codec import PeerMethod, decode_numbers, encode_numbers
from trimaran.member.waits import ask_any_leader, current, later, serve_peers
from trimaran.state.entry import Kind
from trimaran.state.leases import Checkpoint, changed_by, checkpoint_request

#: Leases in one peer RPC.
BATCH_LEASES_MAX: Final = 10_000
#: In place of a TTL: the renewal has to wait for the log.
_NEEDS_LOG: Final = -1

#: Called with the new TTL, 0 if the lease does not exist, or the error.
Done = Callable[["int | ApiError"], None]
Batch = dict[int, list[Done]]


class Renewals:
    """The renewals that this member's clients wait for."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._new: Batch = {}
        self._sent: dict[int, Batch] = {}
        self._serial = 0
        serve_peers(member, PeerMethod.WAITING_RENEWALS, self._list)

    def add(self, lease_id: int, done: Done) -> None:
        if not self._new:
            self._member.in_this_turn(self._flush)
        waiting = self._new.get(lease_id)
        if waiting is None:
            self._new[lease_id] = [done]
        else:
            waiting.append(done)

    def _flush(self) -> None:
        new, self._new = self._new, {}
        leases = list(new)
        for first in range(0, len(leases), BATCH_LEASES_MAX):
            batch = {lease: new[lease] for lease in leases[first : first + BATCH_LEASES_MAX]}
            run(self._ask(PeerMethod.LEASE_RENEW_PROMPTLY, batch))

    def _ask(self, method: PeerMethod, batch: Batch) -> Steps:
        self._serial += 1
        serial = self._serial
        self._sent[serial] = batch
        results: Sequence[int | ApiError]
        try:
            results = decode_numbers((yield from ask_any_leader(self._member, method, encode_numbers(list(batch)))))
        except ApiError as error:
            results = [error] * len(batch)
        del self._sent[serial]
        again: Batch = {}
        for number, (lease, waiting) in enumerate(batch.items()):
            result = results[number]
            if result == _NEEDS_LOG:
                again[lease] = waiting
            else:
                for done in waiting:
                    done(result)
        if again:
            run(self._ask(PeerMethod.LEASE_RENEW, again))

    def _list(self, _body: bytes) -> Generator[Wait, Any, bytes]:
        yield self._member.next_turn  # the clients' sockets are read first
        return encode_numbers([lease for batch in (self._new, *self._sent.values()) for lease in batch])


class Primary:
    """The leader's side of renewals."""

    def __init__(self, member: Member) -> None:
        self._member = member
        serve_peers(member, PeerMethod.LEASE_RENEW, partial(self._serve, self._renew_all))
        serve_peers(member, PeerMethod.LEASE_RENEW_PROMPTLY, partial(self._serve, self._renew_promptly))

    def renew_at_once(self, lease_id: int) -> int | None:
        """The new TTL, if this member can respond without contacting others or waiting; otherwise None."""
        member = self._member
        if not (member.is_current and member.lease_timers.primary):
            return None
        ttl = self._renew(lease_id)
        return None if ttl == _NEEDS_LOG else ttl

    def _serve(
        self, renew: Callable[[list[int]], Generator[Wait, Any, list[int]]], body: bytes
    ) -> Generator[Wait, Any, bytes]:
        leases, timers = decode_numbers(body), self._member.lease_timers
        held = timers.hold(leases)
        try:
            ttls = yield from renew(leases)
        finally:
            timers.release(held)
        return encode_numbers(ttls)

    def _renew_promptly(self, leases: list[int]) -> Generator[Wait, Any, list[int]]:
        member = self._member
        yield from _confirm(member, member.confirm_leadership)
        index = member.leadership.confirmed_index
        if index <= member.machine.applied_index:
            return [self._renew(lease) for lease in leases]
        # Any of these entries may have been acknowledged by another member: a revocation, or the grant of an unknown lease.
        entries = member.unapplied(index)
        if entries is None:
            return [_NEEDS_LOG] * len(leases)
        changed = changed_by(entries, member.machine.lessor)
        return [_NEEDS_LOG if lease in changed else self._renew(lease) for lease in leases]

    def _renew_all(self, leases: list[int]) -> Generator[Wait, Any, list[int]]:
        """Renew the leases, and return as soon as one has a result. The caller asks again for the others."""
        member, deadline = self._member, inf
        while True:
            yield from lead(member)
            deadline = min(deadline, member.deadline())  # a large write before it does not count
            ttls = [self._renew(lease) for lease in leases]
            if not ttls or ttls.count(_NEEDS_LOG) < len(ttls):
                return ttls
            if member.timers.now >= deadline:
                raise errors.Timeout
            timers = member.lease_timers
            saved = [lease for lease in leases if timers.is_checkpointed(lease)]
            if not saved:  # an expiry is on its way, or this leader does not keep the time yet
                yield later(member, LEASE_TICK_S)
                continue
            cleared = [Checkpoint(lease, 0) for lease in saved[:CHECKPOINTS_PER_TICK]]
            clear = checkpoint_request(member.elapsed_time.with_deadlines(cleared))
            error: ApiError | None = yield partial(member.while_leading, partial(_propose_clearing, member, clear))
            if error is not None:
                raise error

    def _renew(self, lease_id: int) -> int:
        if self._member.gate.is_refusing:  # the holder must not rely on its lock
            return 0
        if self._member.overdue_leases.includes(lease_id):
            return _NEEDS_LOG
        try:
            ttl = self._member.lease_timers.renew(lease_id)
        except errors.LeaseNotFound:
            return 0
        except (NotPrimaryError, LeaseExpiringError):
            return _NEEDS_LOG
        if ttl is None:
            return _NEEDS_LOG
        self._member.metrics.leases_renewed += 1
        return ttl


def _propose_clearing(member: Member, body: bytes, resume: Resume) -> None:
    member.leader_requests.propose(Kind.LEASE_CHECKPOINT, body, lambda outcome: resume(outcome.error))


def lead(member: Member) -> Generator[Wait, Any, None]:
    """Confirm that this member leads and has applied every acknowledged write. Raises ApiError."""
    return _confirm(member, partial(member.while_leading, current(member)))


def _confirm(member: Member, confirmation: Wait) -> Generator[Wait, Any, None]:
    error = member.refusal(Use.RENEWAL)
    if error is None and member.is_leader:
        error = yield confirmation
    if error is not None:
        raise error
    if not member.is_leader:
        raise errors.LeaderChanged
