"""The leader's entries about leases: expiries and checkpoints, split so that none delays other entries for long."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from trimaran.member.parts.leader_requests import LeaderRequests
from trimaran.state.entry import Kind, encode_expiry
from trimaran.state.leases import Checkpoint, checkpoint_request
from trimaran.state.machine import ApplyResult

#: Expired leases revoked by one entry. Each entry that is applied proposes the next, and so does a tick without any.
EXPIRIES_PER_TICK: Final = 100
#: A lease with more keys expires in an entry of its own, which can be applied in slices.
_SHARED_ENTRY_KEYS_MAX: Final = 100
#: Checkpoints in one entry; etcd's maxLeaseCheckpointBatchSize.
CHECKPOINTS_PER_TICK: Final = 1_000


def expiry_entries(requests: LeaderRequests, expired: list[int]) -> list[bytes]:
    """The bodies of the LEASE_EXPIRE entries for these leases. The caller must propose them immediately."""
    member = requests.member
    lessor = member.machine.lessor
    member.metrics.leases_expired += len(expired)
    small = [lease for lease in expired if lessor.key_count(lease) <= _SHARED_ENTRY_KEYS_MAX]
    large = [[lease] for lease in expired if lessor.key_count(lease) > _SHARED_ENTRY_KEYS_MAX]
    shared = [small[start : start + EXPIRIES_PER_TICK] for start in range(0, len(small), EXPIRIES_PER_TICK)]
    return [encode_expiry(member.order.term, leases) for leases in shared + large]


def ignore_outcome(_: ApplyResult) -> None:
    """Ignored: a later checkpoint replaces one that has failed."""


def propose_checkpoints(
    requests: LeaderRequests, checkpoints: list[Checkpoint], done: Callable[[ApplyResult], None] = ignore_outcome
) -> None:
    """Calls `done` with the outcome of the last entry, or immediately if there is none."""
    if not checkpoints:
        done(ApplyResult(requests.member.store.revision, b"", None))
    for start in range(0, len(checkpoints), CHECKPOINTS_PER_TICK):
        part = checkpoints[start : start + CHECKPOINTS_PER_TICK]
        is_last = start + len(part) == len(checkpoints)
        requests.propose(Kind.LEASE_CHECKPOINT, checkpoint_request(part), done if is_last else ignore_outcome)
