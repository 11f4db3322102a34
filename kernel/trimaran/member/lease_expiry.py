"""The leader's regular work on leases: revoking expired ones, and saving the remaining time of long ones.

Checkpoints are saved only where the cluster's version can reject a stale one (leader_requests.py). Without them, a
lease gets its whole TTL again from a new leader.
Source: etcd server/lease/lessor.go, server/etcdserver/server.go (revokeExpiredLeases; behaviour).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from trimaran.member.leader_requests import LeaderRequests
from trimaran.state.entry import Kind, encode_expiry
from trimaran.state.leases import checkpoint_request
from trimaran.state.machine import ApplyResult

#: Expired leases revoked by one entry, with one entry per tick; etcd's leaseRevokeRate is 1,000 a second.
EXPIRIES_PER_TICK: Final = 100
#: Checkpoints in one entry; etcd's maxLeaseCheckpointBatchSize.
CHECKPOINTS_PER_TICK: Final = 1_000


def take_over_leases(requests: LeaderRequests) -> bool:
    """Let a leader start the lease timers as soon as that is safe. Returns whether they are running.

    It is safe once no older checkpoint or expiry can still take effect: neither one of an earlier term, nor its own
    from before it lost contact with a shared log.
    """
    member = requests.member
    machine = member.machine
    if not machine.lessor.primary and machine.applied_term == member.order.term and requests.settled:
        # Each lease gets an extra election timeout: its client could not renew it during the election.
        machine.lessor.promote(member.config.election_s)
    return machine.lessor.primary


def expire_leases(requests: LeaderRequests, expired_done: Callable[[ApplyResult], None]) -> None:
    """Revoke expired leases and save checkpoints. Call it at every tick of a leader."""
    member = requests.member
    lessor = member.machine.lessor
    if not take_over_leases(requests):
        requests.settle()
        return
    expired = lessor.expired(EXPIRIES_PER_TICK)
    if expired:
        member.metrics.leases_expired += len(expired)
        requests.propose(Kind.LEASE_EXPIRE, encode_expiry(member.order.term, expired), expired_done)
    checkpoints = lessor.due_checkpoints(CHECKPOINTS_PER_TICK, requests.next_sequence) if requests.fenced else []
    if checkpoints:
        requests.propose(Kind.LEASE_CHECKPOINT, checkpoint_request(checkpoints), _ignore_outcome)


def checkpoint_leases(requests: LeaderRequests, done: Callable[[ApplyResult], None]) -> None:
    """Save the remaining time of every lease before a planned stop. Calls `done` with the outcome of the last entry."""
    member = requests.member
    saves = member.is_leader and requests.fenced
    checkpoints = member.machine.lessor.checkpoint_all(requests.next_sequence) if saves else []
    if not checkpoints:
        done(ApplyResult(member.store.revision, b"", None))
    # Split: one entry with a hundred thousand leases would exceed the request limit.
    for start in range(0, len(checkpoints), CHECKPOINTS_PER_TICK):
        part = checkpoints[start : start + CHECKPOINTS_PER_TICK]
        last = start + len(part) == len(checkpoints)
        requests.propose(Kind.LEASE_CHECKPOINT, checkpoint_request(part), done if last else _ignore_outcome)


def _ignore_outcome(_: ApplyResult) -> None:
    """Ignored: a later checkpoint replaces one that has failed."""
