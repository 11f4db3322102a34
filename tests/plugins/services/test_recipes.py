"""The Lock and Election services: queues of keys with leases, which the member itself manages."""

from __future__ import annotations

import pytest

from tests.kernel.member.auth_fakes import Guarded
from tests.kernel.member.plain import PlainCall, PlainMember
from trimaran.api import errors
from trimaran.api.messages import (
    AuthUserRevokeRoleRequest,
    CampaignRequest,
    CompactionRequest,
    LeaderKey,
    LeaderRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    LockRequest,
    ProclaimRequest,
    PutRequest,
    RangeRequest,
    ResignRequest,
    UnlockRequest,
)

LOCK = "/v3lockpb.Lock/Lock"
UNLOCK = "/v3lockpb.Lock/Unlock"
ELECTION = "/v3electionpb.Election/"


def lease(plain: PlainMember, ttl: int = 60) -> int:
    made: int = plain.call("/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest(TTL=ttl)).ID
    return made


def queued(plain: PlainMember, path: str, request: LockRequest | CampaignRequest | RangeRequest) -> PlainCall:
    call = plain.start(path, request)
    plain.settle()
    return call


def test_a_lock_goes_from_one_holder_to_the_next_in_the_order_they_asked() -> None:
    plain = PlainMember()
    first, second, third = (queued(plain, LOCK, LockRequest(name=b"l", lease=lease(plain))) for _ in range(3))
    assert first.answer.key.startswith(b"l/")
    assert second.status is None
    plain.call(UNLOCK, UnlockRequest(key=first.answer.key))
    assert second.answer.key != first.answer.key
    assert third.status is None
    plain.call(UNLOCK, UnlockRequest(key=second.answer.key))
    assert third.status == (0, "")


def test_a_lock_without_a_lease_gets_one_of_a_minute() -> None:
    plain = PlainMember()
    held = queued(plain, LOCK, LockRequest(name=b"l"))
    waiting = queued(plain, LOCK, LockRequest(name=b"l", lease=lease(plain, 600)))
    plain.run(59)
    assert waiting.status is None
    plain.run(3)
    assert held.status == (0, "")
    assert waiting.status == (0, "")


def test_lock_is_reentrant_for_the_same_lease() -> None:
    plain = PlainMember()
    owner = lease(plain)
    first = queued(plain, LOCK, LockRequest(name=b"l", lease=owner))
    assert queued(plain, LOCK, LockRequest(name=b"l", lease=owner)).answer.key == first.answer.key


def test_a_waiter_that_goes_away_leaves_the_queue() -> None:
    plain = PlainMember()
    first = queued(plain, LOCK, LockRequest(name=b"l", lease=lease(plain)))
    second = queued(plain, LOCK, LockRequest(name=b"l", lease=lease(plain)))
    third = queued(plain, LOCK, LockRequest(name=b"l", lease=lease(plain)))
    second.cancel()
    plain.settle()
    keys = plain.call("/etcdserverpb.KV/Range", RangeRequest(key=b"l/", range_end=b"l0")).count
    assert keys == 2
    plain.call(UNLOCK, UnlockRequest(key=first.answer.key))
    assert third.status == (0, "")


def test_waiter_whose_lease_expired_does_not_get_the_lock() -> None:
    """Jepsen, etcd 3.4.3: the waiter must check that its own key is still there when its turn comes."""
    plain = PlainMember()
    first = queued(plain, LOCK, LockRequest(name=b"l", lease=lease(plain)))
    lost = lease(plain)
    second = queued(plain, LOCK, LockRequest(name=b"l", lease=lost))
    plain.call("/etcdserverpb.Lease/LeaseRevoke", LeaseRevokeRequest(ID=lost))
    plain.call(UNLOCK, UnlockRequest(key=first.answer.key))
    assert second.status == (int(errors.SessionExpired.code), errors.SessionExpired.text)


def test_a_lock_under_a_lease_that_does_not_exist_is_refused() -> None:
    plain = PlainMember()
    assert plain.fails(LOCK, LockRequest(name=b"l", lease=99))[1] == errors.LeaseNotFound.text


def test_leadership_is_won_proclaimed_observed_and_resigned() -> None:
    plain = PlainMember()
    assert plain.fails(ELECTION + "Leader", LeaderRequest(name=b"e"))[1] == errors.ElectionNoLeader.text
    observed = plain.start(ELECTION + "Observe", LeaderRequest(name=b"e"))
    first = queued(plain, ELECTION + "Campaign", CampaignRequest(name=b"e", lease=lease(plain), value=b"one"))
    second = queued(plain, ELECTION + "Campaign", CampaignRequest(name=b"e", lease=lease(plain), value=b"two"))
    leader = first.answer.leader
    assert second.status is None
    assert plain.call(ELECTION + "Leader", LeaderRequest(name=b"e")).kv.value == b"one"
    plain.call(ELECTION + "Proclaim", ProclaimRequest(leader=leader, value=b"uno"))
    plain.call(ELECTION + "Resign", ResignRequest(leader=leader))
    assert second.answer.leader.name == b"e"
    assert [message.kv.value for message in observed.messages] == [b"one", b"uno", b"two"]
    assert plain.fails(ELECTION + "Proclaim", ProclaimRequest(leader=leader))[1] == errors.ElectionNotLeader.text


def test_cancelled_campaign_is_withdrawn() -> None:
    plain = PlainMember()
    queued(plain, ELECTION + "Campaign", CampaignRequest(name=b"e", lease=lease(plain), value=b"one"))
    second = queued(plain, ELECTION + "Campaign", CampaignRequest(name=b"e", lease=lease(plain), value=b"two"))
    second.cancel()
    plain.settle()
    assert plain.call("/etcdserverpb.KV/Range", RangeRequest(key=b"e/", range_end=b"e0")).count == 1


def test_candidate_with_an_expired_lease_gets_an_error() -> None:
    """etcd reports that the candidate won, though its key is gone."""
    plain = PlainMember()
    first, second = lease(plain), lease(plain)
    queued(plain, ELECTION + "Campaign", CampaignRequest(name=b"e", lease=first, value=b"one"))
    waiting = queued(plain, ELECTION + "Campaign", CampaignRequest(name=b"e", lease=second, value=b"two"))
    for each in (second, first):
        plain.call("/etcdserverpb.Lease/LeaseRevoke", LeaseRevokeRequest(ID=each))
    plain.settle()
    assert waiting.status is not None
    assert waiting.status[1] == errors.SessionExpired.text


def test_a_range_stream_by_value_is_in_the_order_of_a_range() -> None:
    plain = PlainMember()
    for key, value in ((b"k1", b"c"), (b"k2", b"a"), (b"k3", b"b")):
        plain.call("/etcdserverpb.KV/Put", PutRequest(key=key, value=value))
    request = RangeRequest(key=b"k", range_end=b"l", sort_target=RangeRequest.VALUE)
    whole = plain.call("/etcdserverpb.KV/Range", request)
    assert [kv.key for kv in whole.kvs] == [b"k2", b"k3", b"k1"]
    stream = queued(plain, "/etcdserverpb.KV/RangeStream", request)
    assert [message.range_response for message in stream.messages] == [whole]


def test_proclaim_and_resign_need_a_leader_key() -> None:
    plain = PlainMember()
    assert plain.fails(ELECTION + "Proclaim", ProclaimRequest())[1] == errors.MissingLeaderKey.text
    assert plain.fails(ELECTION + "Resign", ResignRequest())[1] == errors.MissingLeaderKey.text
    stranger = LeaderKey(name=b"e", key=b"e/1", rev=5)
    assert plain.call(ELECTION + "Resign", ResignRequest(leader=stranger)).header.revision == 1


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_waiter_neither_takes_nor_deletes_a_later_key_of_its_lease(is_cancelled: bool) -> None:
    plain = PlainMember()
    holder = queued(plain, LOCK, LockRequest(name=b"l", lease=lease(plain)))
    request = LockRequest(name=b"l", lease=lease(plain))
    early = queued(plain, LOCK, request)
    plain.call(UNLOCK, UnlockRequest(key=b"l/%x" % request.lease))
    other = queued(plain, LOCK, LockRequest(name=b"l", lease=lease(plain)))
    late = queued(plain, LOCK, request)
    if is_cancelled:
        early.cancel()
    plain.call(UNLOCK, UnlockRequest(key=holder.answer.key))
    assert other.status == (0, "")
    assert is_cancelled or early.status == (int(errors.SessionExpired.code), errors.SessionExpired.text)
    plain.call(UNLOCK, UnlockRequest(key=other.answer.key))
    assert late.status == (0, "")


def proclaim(plain, leader, *values):
    """All in one turn."""
    calls = [plain.start(ELECTION + "Proclaim", ProclaimRequest(leader=leader, value=value)) for value in values]
    plain.settle()
    return calls[-1].answer.header.revision


def campaign(plain, value):
    return queued(plain, ELECTION + "Campaign", CampaignRequest(name=b"e", lease=lease(plain), value=value))


def observing(plain, room=1_000):
    observed = queued(plain, ELECTION + "Observe", LeaderRequest(name=b"e"))
    observed.room = room
    return observed


def values(observed):
    return [message.kv.value for message in observed.messages]


@pytest.mark.parametrize("is_slow", [False, True])
def test_observer_gets_every_value_of_every_leader(is_slow):
    plain = PlainMember()
    observed = observing(plain, room=1 if is_slow else 1_000)
    first, proclaimed = campaign(plain, b"first").answer.leader, [b"%d" % (number // 2) for number in range(100)]
    brief, withdrawn = lease(plain), campaign(plain, b"never leads")
    queued(plain, ELECTION + "Campaign", CampaignRequest(name=b"e", lease=brief, value=b"brief"))
    withdrawn.cancel()
    campaign(plain, b"last")
    proclaim(plain, first, *proclaimed)
    for each in (first.lease, brief):
        plain.start("/etcdserverpb.Lease/LeaseRevoke", LeaseRevokeRequest(ID=each))
    plain.settle()
    observed.drain()
    plain.settle()
    assert values(observed) == [b"first", *proclaimed, b"brief", b"last"]


@pytest.mark.parametrize("unread", [[], [b"2"], [b"2", b"3"]])
def test_compaction_ends_a_slow_observer_only_if_it_has_lost_a_value(unread):
    plain = PlainMember()
    leader = campaign(plain, b"0").answer.leader
    observed = observing(plain, room=1)
    for value in (b"1", *unread):
        proclaim(plain, leader, value)
    for _ in range(2):
        revision = plain.call("/etcdserverpb.KV/Put", PutRequest(key=b"other")).header.revision
    plain.call("/etcdserverpb.KV/Compact", CompactionRequest(revision=revision))
    observed.drain()
    plain.settle()
    if len(unread) > 1:
        assert (values(observed), observed.status[1]) == ([b"0", b"1"], errors.Compacted.text)
    else:
        proclaim(plain, leader, b"later")
        assert values(observed) == [b"0", b"1", *unread, b"later"]


def test_observer_that_keeps_up_loses_nothing_to_compactions():
    plain = PlainMember()
    leader = campaign(plain, b"first").answer.leader
    observed = observing(plain)
    for _ in range(50):
        plain.call("/etcdserverpb.KV/Compact", CompactionRequest(revision=proclaim(plain, leader, b"a", b"b", b"c")))
    assert values(observed) == [b"first", *[b"a", b"b", b"c"] * 50]


def test_observer_gets_no_value_after_it_has_lost_its_permission():
    guarded = Guarded()
    guarded.enable()
    request = CampaignRequest(name=b"k", value=b"public")
    leader = guarded.call(ELECTION + "Campaign", request, "root").answer.leader
    observed = guarded.call(ELECTION + "Observe", LeaderRequest(name=b"k"), "reader")
    guarded.ask("UserRevokeRole", AuthUserRevokeRoleRequest(name="reader", role="read"), "root")
    guarded.call(ELECTION + "Proclaim", ProclaimRequest(leader=leader, value=b"secret"), "root")
    assert (values(observed), observed.status[1]) == ([b"public"], errors.PermissionDenied.text)


def test_key_of_a_cancelled_call_is_deleted_although_its_token_has_expired():
    guarded = Guarded()
    guarded.enable()
    call = guarded.plain.start(LOCK, LockRequest(name=b"k", lease=lease_of(guarded)), guarded.metadata("both"))
    call.cancel()
    guarded.port.given.clear()
    guarded.plain.settle()
    found = guarded.call("/etcdserverpb.KV/Range", RangeRequest(key=b"k/", range_end=b"k0"), "root").answer
    assert (found.count, found.header.revision) == (0, 3)


def lease_of(guarded):
    return guarded.call("/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest(TTL=60), "both").answer.ID
