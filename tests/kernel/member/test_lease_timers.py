"""The primary's timers of leases. Source: etcd server/lease/lessor.go."""

from __future__ import annotations

import random

import pytest

from trimaran.api import messages as pb
from trimaran.api.errors import LeaseNotFound
from trimaran.member.parts.lease_timers import EXPIRED_RETRY_S, LeaseExpiringError, LeaseTimers, NotPrimaryError
from trimaran.mvcc.batch import WriteBatch
from trimaran.state.leases import (
    Checkpoint,
    Lessor,
)


def primary(*leases: tuple[int, int], now: float = 100.0) -> LeaseTimers:
    timers = LeaseTimers(Lessor())
    timers.now = now
    timers.promote(0.0)
    for lease, ttl in leases:
        timers.lessor.grant(lease, ttl, WriteBatch())
    return timers


def ttl(timers: LeaseTimers, lease: int) -> int:
    body = timers.time_to_live_body(pb.LeaseTimeToLiveRequest(ID=lease), timers.left_s)
    return pb.LeaseTimeToLiveResponse.FromString(body).TTL


def test_only_the_primary_keeps_time() -> None:
    timers = LeaseTimers(Lessor())
    timers.lessor.grant(1, 1, WriteBatch())
    timers.now = 1000.0
    assert (timers.expired(10), timers.due_checkpoints(10), timers.checkpoint_all()) == ([], [], [])
    with pytest.raises(NotPrimaryError):
        timers.renew(1)
    with pytest.raises(NotPrimaryError):
        ttl(timers, 1)


def test_lease_expires_at_its_ttl_and_not_before() -> None:
    timers = primary((1, 10), (2, 20))
    timers.now = 109.999
    assert timers.expired(10) == []
    timers.now = 110.0
    assert timers.expired(10) == [1]
    timers.now = 120.0
    assert 2 in timers.expired(10)


def test_expired_leases_come_soonest_first_and_in_bounded_number() -> None:
    timers = primary(*((lease, 100 - lease) for lease in range(1, 50)))
    timers.now = 1000.0
    assert timers.expired(3) == [49, 48, 47]
    assert len(timers.expired(100)) == 46


def test_expired_lease_is_handed_out_again_if_its_revocation_was_lost() -> None:
    """defaultExpiredleaseRetryInterval is 3 s."""
    timers = primary((1, 10))
    timers.now = 110.0
    assert timers.expired(10) == [1]
    assert timers.expired(10) == []
    timers.now += EXPIRED_RETRY_S
    assert timers.expired(10) == [1]
    timers.lessor.drop(1, WriteBatch())
    timers.now += EXPIRED_RETRY_S
    assert timers.expired(10) == []


def test_renewed_lease_lasts_its_ttl_again() -> None:
    timers = primary((1, 10))
    for _ in range(20):
        timers.now += 4.0
        assert timers.renew(1) == 10
        assert (timers.expired(10), timers.due_checkpoints(10)) == ([], [])
    timers.now += 10.0
    assert timers.expired(10) == [1]


def test_renewal_of_an_expired_lease_waits_for_the_revocation() -> None:
    """No keep-alive may succeed once the lease is being revoked (etcd issue 20813)."""
    timers = primary((1, 10))
    timers.now = 110.0
    assert timers.expired(1) == [1]
    with pytest.raises(LeaseExpiringError):
        timers.renew(1)
    timers.lessor.drop(1, WriteBatch())
    with pytest.raises(LeaseNotFound):
        timers.renew(1)


def test_kept_alive_lease_costs_no_log_entry_and_no_heap_growth() -> None:
    timers = primary(*((lease, 12) for lease in range(1, 101)))
    for tick in range(400):
        timers.now += 1.0
        assert timers.expired(1000) == []
        assert timers.due_checkpoints(1000) == []
        if tick % 4 == 3:
            assert all(timers.renew(lease) == 12 for lease in range(1, 101))
    assert len(timers._expiries) == 100
    assert len(timers._checkpoints) == 100


def test_reused_lease_id_leaves_no_old_heap_entries() -> None:
    timers = primary((1, 10))
    for _ in range(50):
        timers.lessor.drop(1, WriteBatch())
        timers.now += 1.0
        timers.lessor.grant(1, 10, WriteBatch())
    for _ in range(12):
        timers.now += 4.0
        assert timers.renew(1) == 10
        assert (timers.expired(10), timers.due_checkpoints(10)) == ([], [])
    assert (len(timers._expiries), len(timers._checkpoints)) == (1, 1)


def test_lease_that_nobody_renews_is_checkpointed_at_half_its_ttl() -> None:
    timers = primary((1, 10), (2, 1200), (3, 1))
    timers.now = 104.9
    assert timers.due_checkpoints(10) == []
    timers.now = 105.0
    assert timers.due_checkpoints(10) == [Checkpoint(1, 5)]
    timers.now = 400.0
    assert timers.due_checkpoints(10) == [Checkpoint(2, 900)]
    assert timers.due_checkpoints(10) == []


def test_promotion_continues_from_the_checkpoint() -> None:
    """A lease expires after about its TTL, however many elections there are (etcd issue 14253)."""
    timers = primary((1, 60))
    timers.lessor.checkpoint(1, 20, WriteBatch())
    timers.demote()
    timers.now = 5000.0
    timers.promote(1.5)
    assert ttl(timers, 1) == 21
    timers.now = 5021.4
    assert timers.expired(10) == []
    timers.now = 5021.5
    assert timers.expired(10) == [1]


def test_lease_outlives_its_ttl_by_a_small_factor_across_elections() -> None:
    """Elections every 40 s, and no renewal: a checkpoint at half the TTL comes before each election."""
    timers = LeaseTimers(Lessor())
    timers.lessor.grant(1, 60, WriteBatch())
    start, seconds = 0.0, 0.0
    while not timers.expired(1):
        if seconds % 40 == 0:
            timers.demote()
            timers.promote(1.0)
        seconds += 1.0
        timers.now = start + seconds
        for lease, remaining, _ in timers.due_checkpoints(10):
            timers.lessor.checkpoint(lease, remaining, WriteBatch())
        assert seconds < 3 * 60, "the lease never dies"
    assert seconds >= 60


def test_renewal_clears_an_applied_checkpoint_through_the_log_first() -> None:
    """Lessor.Renew: the next leader would otherwise count from the checkpoint and revoke a renewed lease."""
    timers = primary((1, 10))
    timers.lessor.checkpoint(1, 5, WriteBatch())
    assert timers.renew(1) is None
    assert timers.due_checkpoints(10) == []
    timers.lessor.checkpoint(1, 0, WriteBatch())
    timers.now = 109.0
    assert timers.renew(1) == 10
    timers.now = 118.0
    assert timers.expired(10) == []


def test_renewal_is_ordered_behind_a_checkpoint_still_under_way() -> None:
    """Otherwise the checkpoint would be applied after the renewal, and the next leader would count from it."""
    timers = primary((1, 10))
    timers.now = 106.0
    assert timers.due_checkpoints(10) == [Checkpoint(1, 4)]
    timers.hold([1])
    assert timers.renew(1) is None
    timers.lessor.checkpoint(1, 4, WriteBatch())
    timers.now = 108.0
    assert (timers.renew(1), timers.checkpoint_all()) == (None, [])
    timers.lessor.checkpoint(1, 0, WriteBatch())
    assert timers.renew(1) == 10


def test_renewal_after_a_generous_promotion_shortens_the_lease_to_its_ttl() -> None:
    """The heap still has the later expiry time, but the lease must expire at the earlier one."""
    timers = LeaseTimers(Lessor())
    timers.lessor.grant(1, 10, WriteBatch())
    timers.promote(100.0)
    assert timers.renew(1) == 10
    timers.now = 10.0
    assert timers.expired(10) == [1]


def test_graceful_shutdown_checkpoints_what_has_been_used_up() -> None:
    timers = primary((1, 10), (2, 20), (3, 1))
    timers.now = 104.0
    assert timers.renew(2) == 20
    timers.now = 105.0
    assert timers.checkpoint_all() == [Checkpoint(1, 5), Checkpoint(2, 19)]


def test_time_to_live_counts_whole_seconds_left() -> None:
    """The remaining seconds, rounded down to an int64; -1 if there is no such lease."""
    timers = primary((1, 10))
    timers.lessor.attach(b"b", 1)
    timers.lessor.attach(b"a", 1)
    timers.now = 100.1
    assert (ttl(timers, 1), ttl(timers, 2)) == (9, -1)
    timers.now = 112.5
    assert ttl(timers, 1) == 0
    body = timers.time_to_live_body(pb.LeaseTimeToLiveRequest(ID=1, keys=True), timers.left_s)
    response = pb.LeaseTimeToLiveResponse.FromString(body)
    assert (response.ID, response.grantedTTL, list(response.keys)) == (1, 10, [b"a", b"b"])
    missing = pb.LeaseTimeToLiveResponse.FromString(
        timers.time_to_live_body(pb.LeaseTimeToLiveRequest(ID=2, keys=True), timers.left_s)
    )
    assert missing == pb.LeaseTimeToLiveResponse(ID=2, TTL=-1)


def test_leases_are_listed_soonest_to_expire_first() -> None:
    timers = primary((1, 30), (2, 10), (3, 20))
    listed = pb.LeaseLeasesResponse.FromString(timers.leases_body())
    assert [lease.ID for lease in listed.leases] == [2, 3, 1]
    timers.demote()
    listed = pb.LeaseLeasesResponse.FromString(timers.leases_body())
    assert [lease.ID for lease in listed.leases] == [1, 2, 3]


def test_leases_with_one_ttl_are_listed_in_the_order_of_their_last_renewal() -> None:
    timers = primary((3, 10), (2, 10), (4, 10))
    timers.renew(3)
    timers.tick(100.1)
    timers.lessor.grant(1, 10, WriteBatch())
    assert [lease.ID for lease in pb.LeaseLeasesResponse.FromString(timers.leases_body()).leases] == [2, 4, 3, 1]
    assert ttl(timers, 1) == 9


@pytest.mark.parametrize("seed", range(20))
def test_heaps_agree_with_a_scan_of_all_leases(seed: int) -> None:
    """Random grants, renewals, revocations and elections, compared with a plain list of expiry times."""
    rng = random.Random(seed)
    timers = LeaseTimers(Lessor())
    timers.promote(0.0)
    expiry: dict[int, float] = {}
    ttls: dict[int, int] = {}
    for _ in range(600):
        timers.now += rng.random()
        lease = rng.randrange(30)
        action = rng.randrange(5)
        if action == 0 and lease and lease not in expiry:
            ttls[lease] = rng.randint(1, 8)
            timers.lessor.grant(lease, ttls[lease], WriteBatch())
            expiry[lease] = timers.now + ttls[lease]
        elif action == 1 and expiry.get(lease, 0.0) > timers.now:
            assert timers.renew(lease) == ttls[lease]
            expiry[lease] = timers.now + ttls[lease]
        elif action == 2 and rng.random() < 0.1:
            timers.demote()
            extend = rng.random() * 5
            timers.promote(extend)
            expiry = {other: timers.now + extend + ttls[other] for other in expiry}
        for dead in timers.expired(100):
            assert expiry.pop(dead) <= timers.now
            timers.lessor.drop(dead, WriteBatch())
        assert all(at > timers.now for at in expiry.values())
        assert sum(lease in timers.lessor for lease in range(30)) == len(expiry)


def test_a_lease_granted_or_renewed_between_two_ticks_does_not_end_early() -> None:
    """The TTL counts from the next tick, because the client's request came up to one tick after the last."""
    timers = LeaseTimers(Lessor())
    timers.tick(100.0)
    timers.promote(0.0)
    timers.lessor.grant(7, 10, WriteBatch())
    timers.tick(100.1)
    timers.tick(110.0)
    assert timers.expired(10) == []
    assert timers.renew(7) == 10  # a second renewal between the same two ticks changes nothing
    assert timers.renew(7) == 10
    timers.tick(110.1)
    timers.tick(120.0)
    assert timers.expired(10) == []
    timers.tick(120.1)
    assert timers.expired(10) == [7]
