"""A lease belongs to those who may write all its keys, also under concurrency, and checking that is cheap."""

import random

import pytest

from tests.kernel.member.auth_fakes import FakePort, Guarded
from tests.kernel.member.plain import serve
from tests.kernel.member.plain_cluster import PlainCluster
from tests.lib.server.pipeline.calls import DENIED, KV, LEASE, OK, PUT, put, under
from tests.lib.server.pipeline.gated import install
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.api.keyrange import prefix_range
from trimaran.api.spans import Spans
from trimaran.hooks.policy import AdmissionCheck, Authorizer, Verb, allow
from trimaran.member.access.lease_keys import FEW_KEYS
from trimaran.state.entry import EntryError, Kind
from trimaran.state.lease_condition import LeaseCondition, decode_conditional, digest_outside
from trimaran.state.leases import digest

GRANT = (LEASE + "LeaseGrant", pb.LeaseGrantRequest(ID=1, TTL=100))


def own_prefix(principal, action):
    return under(principal.name.encode() + b"/")(principal, action)


def single_keys(principal, action):
    return None if action.range_end else own_prefix(principal, action)


def leased(key, in_txn=False):
    request = pb.PutRequest(key=key, lease=1)
    return (KV + "Txn", pb.TxnRequest(success=[pb.RequestOp(request_put=request)])) if in_txn else (PUT, request)


@pytest.fixture
def cluster():
    cluster = PlainCluster(3)
    cluster.run(3)
    cluster.call(cluster.leader, *GRANT)
    cluster.run(0.5)
    for peer in cluster.alive:
        serve(peer, auth=FakePort(given={name: (name, 1) for name in "ab"}))
    return cluster


@pytest.mark.parametrize("in_txn", [False, True], ids=["put", "transaction"])
@pytest.mark.parametrize("members", [(0, 0), (0, 1)], ids=["one member", "two members"])
def test_two_teams_cannot_both_attach_a_key_to_one_lease(cluster, members, in_txn):
    for peer in cluster.alive:
        install(peer, own_prefix)
    calls = [
        cluster.followers[number].start(*leased(name.encode() + b"/k", in_txn), {"token": name})
        for number, name in zip(members, "ab", strict=True)
    ]
    cluster.finish(calls)
    assert sorted(call.status for call in calls) == [OK, DENIED]
    assert len(cluster.leader.member.machine.lessor.keys_of(1)) == 1


@pytest.mark.parametrize("authorizer", [own_prefix, single_keys])
def test_concurrent_puts_of_one_team_all_succeed_and_are_admitted_and_observed_once(cluster, authorizer):
    admitted, before = [], cluster.leader.member.order.last_index
    check = AdmissionCheck(admitted.append, inline=True)
    ports = [install(peer, authorizer, checks=[check]) for peer in cluster.alive]
    calls = [cluster.alive[n % 3].start(*leased(b"a/%d" % n), {"token": "a"}) for n in range(30)]
    cluster.finish(calls)
    assert {call.status for call in calls} == {OK}
    assert len(admitted) == sum(len(port.events) for port in ports) == 30
    assert authorizer is single_keys or cluster.leader.member.order.last_index - before < 60


def test_key_that_is_attached_while_a_thread_decides_is_authorized_too():
    guarded = Guarded()
    guarded.plain.call(*GRANT)
    port = install(guarded.plain, Authorizer(own_prefix))
    put(guarded, b"idle/1", "idle", lease=1)
    port.work()
    guarded.plain.settle()
    revoking = guarded.call(LEASE + "LeaseRevoke", pb.LeaseRevokeRequest(ID=1), "idle")
    decide = port.step()
    guarded.plain.member.propose(Kind.PUT, leased(b"both/1")[1].SerializeToString(), lambda _: None)
    guarded.plain.settle()
    decide()
    guarded.plain.settle()
    port.work()
    assert revoking.status == DENIED


@pytest.mark.parametrize(("user", "allowed"), [("idle", True), ("both", False)])
def test_questions_about_a_lease_do_not_grow_with_its_keys(user, allowed):
    guarded, asked = Guarded(), []
    guarded.plain.call(*GRANT)
    for n in range(1000):
        guarded.plain.start(*leased(b"%s/%d" % ((b"idle", b"workers/idle")[n % 2], n)))
    guarded.plain.settle()

    def authorize(principal, action):
        asked.append(action)
        own = [prefix + principal.name.encode() + b"/" for prefix in (b"", b"workers/")]
        return allow() if action.verb is Verb.CALL or any(map(action.within, own)) else None

    install(guarded.plain, authorize)
    renewing, handler = guarded.stream(LEASE + "LeaseKeepAlive", user)
    handler.on_message(pb.LeaseKeepAliveRequest(ID=1).SerializeToString())
    calls = [
        guarded.call(LEASE + "LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=1, keys=True), user),
        guarded.call(LEASE + "LeaseLeases", pb.LeaseLeasesRequest(), user),
        put(guarded, user.encode() + b"/new", user, lease=1),
        guarded.call(LEASE + "LeaseRevoke", pb.LeaseRevokeRequest(ID=1), user),
    ]
    assert [call.status for call in calls] == [OK if allowed else DENIED] * 4
    assert renewing.status == (None if allowed else DENIED)
    assert len(asked) < 100


@pytest.mark.parametrize("chain", [["rbac"], [own_prefix]])
def test_deleted_user_cannot_renew_by_reading_old_responses_late(chain):
    guarded = Guarded()
    guarded.plain.call(*GRANT)
    guarded.enable()
    install(guarded.plain, *chain)
    call, handler = guarded.stream(LEASE + "LeaseKeepAlive", "idle")
    call.room = 1
    for _ in range(5):
        handler.on_message(pb.LeaseKeepAliveRequest(ID=1).SerializeToString())
    guarded.plain.member.propose(Kind.USER_DELETE, pb.AuthUserDeleteRequest(name="idle").SerializeToString(), print)
    guarded.plain.settle()
    guarded.plain.run(1)
    expiry = guarded.plain.machine.lessor.get(1).expiry
    call.drain()
    handler.on_message(pb.LeaseKeepAliveRequest(ID=1).SerializeToString())
    guarded.plain.run(1)
    assert (guarded.plain.machine.lessor.get(1).expiry, call.status) == (expiry, (16, errors.InvalidAuthToken.text))


@pytest.mark.parametrize(
    ("chain", "user", "status"), [(["rbac"], "idle", DENIED), (["rbac"], "root", OK), ([own_prefix], "idle", DENIED)]
)
def test_listing_leases_sorts_no_more_keys_than_it_has_to_check(chain, user, status):
    guarded = Guarded()
    for lease in range(1, 100):
        guarded.plain.start(GRANT[0], pb.LeaseGrantRequest(ID=lease, TTL=100))
        guarded.plain.start(PUT, pb.PutRequest(key=b"%d" % lease, lease=lease))
    guarded.enable()
    install(guarded.plain, *chain)
    assert guarded.call(LEASE + "LeaseLeases", pb.LeaseLeasesRequest(), user).status == status
    assert sum(lease.sorted is not None for lease in guarded.plain.machine.lessor.all()) <= FEW_KEYS + 1


def test_prefixes_and_spans_cover_exactly_the_keys_under_them():
    chance = random.Random(1)
    universe = sorted({bytes(chance.choices(b"\0a\xff", k=chance.randrange(1, 4))) for _ in range(200)})
    for _ in range(2000):
        keys, prefixes = sorted(chance.sample(universe, chance.randrange(6))), chance.sample([b"", *universe], 4)
        outside = [key for key in keys if not key.startswith(tuple(prefixes))]
        assert digest_outside([keys], prefixes) == digest(outside)
        assert Spans(map(prefix_range, prefixes)).cover_keys(keys) == (not outside)


def test_condition_survives_its_encoding():
    condition = LeaseCondition([1, -(2**63)], [b"", b"a/"], digest([b"k"]))
    encoded = condition.encode(Kind.TXN)
    assert decode_conditional(encoded + b"request") == (condition, Kind.TXN, b"request")
    with pytest.raises(EntryError, match="malformed condition"):
        decode_conditional(encoded[:45])
