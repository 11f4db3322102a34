"""Chains, failures, admission, events and watches, on members in a plain loop."""

from __future__ import annotations

import random
from functools import partial

import pytest

from tests.kernel.member.auth_fakes import FakePort, Guarded
from tests.kernel.member.plain import serve
from tests.kernel.member.plain_cluster import PlainCluster
from tests.lib.server.pipeline.calls import (
    AUTH,
    DENIED,
    KV,
    LEASE,
    LOCK,
    OK,
    PUT,
    everything,
    put,
    puts,
    story,
    under,
    watch,
)
from tests.lib.server.pipeline.gated import abstain, install
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.api.keyrange import KeyRange, prefix_range
from trimaran.api.needs import Needs
from trimaran.api.put import PutFields
from trimaran.hooks.policy import (
    Action,
    AdmissionCheck,
    Authorizer,
    Decision,
    Delay,
    Outcome,
    Principal,
    Put,
    Request,
    Verb,
    allow,
    deny,
)
from trimaran.member.access.agreement import COMPARE_S, Agreement
from trimaran.member.parts.peer_rpc_codec import PeerMethod
from trimaran.state.auth import MEMBER
from trimaran.state.entry import decode_entry
from trimaran_server.pipeline.admission import Check


@pytest.fixture
def guarded():
    return Guarded()


def test_within_and_touches_agree_with_the_keys_of_the_range():
    chance = random.Random(1)
    letters = (b"\0", b"a", b"b", b"\xff", b"\1", b"c")
    universe = [b""]
    for _ in range(3):
        universe = sorted({key + letter for key in universe for letter in (b"", *letters)})
    short = [key for key in universe if len(key) <= 2 and not set(key) & set(b"\1c")]
    for _ in range(3000):
        prefix, key, end = chance.choice(short), chance.choice(short[1:]), chance.choice(short)
        action = Action(Verb.READ, PUT, key, end)
        keys = [each for each in universe if each in KeyRange(key, end)]
        assert action.touches(prefix) == any(each.startswith(prefix) for each in keys), action
        if keys:
            assert action.within(prefix) == all(each.startswith(prefix) for each in keys), (action, prefix)
    assert not Action(Verb.ADMIN, PUT).within(b"")
    assert not Action(Verb.CALL, PUT).touches(b"")


# Chains.


def test_first_opinion_wins_for_each_action(guarded):
    port = install(
        guarded.plain, lambda _, action: deny("no") if action.touches(b"a/x") else None, under(b"a/"), under(b"b/")
    )
    assert guarded.call(KV + "Txn", puts(b"a/1", b"b/1"), "idle").status == OK
    assert guarded.call(KV + "Txn", puts(b"b/2", b"a/x"), "idle").status == DENIED
    assert guarded.call(KV + "Txn", puts(b"b/2", b"c"), "idle").status == DENIED
    assert [(event.plugin, event.reason) for event in port.events] == [
        ("a2", "b/"),
        ("a0", "no"),
        ("", "no authorizer has an opinion"),
    ]
    assert guarded.plain.member.store.revision == 2


def test_only_what_the_stored_roles_allowed_is_checked_again_at_apply(guarded):
    guarded.enable()
    plain = guarded.plain
    install(plain, under(b"p/"), "rbac")
    plain.disk = False
    plain.start(
        AUTH + "UserRevokeRole", pb.AuthUserRevokeRoleRequest(name="writer", role="write"), guarded.metadata("root")
    )
    by_role = plain.start(PUT, pb.PutRequest(key=b"k"), guarded.metadata("writer"))
    by_plugin = plain.start(PUT, pb.PutRequest(key=b"p/1"), guarded.metadata("writer"))
    plain.disk = True
    plain.settle()
    assert (by_role.status, by_plugin.status) == ((3, errors.AuthOldRevision.text), OK)
    logged = [decode_entry(entry.data) for entry in plain.logged[-2:]]
    assert [(each.user, each.auth_revision == MEMBER.revision) for each in logged] == [(b"writer", False), (b"", True)]


@pytest.mark.parametrize("is_revoked", [True, False])
def test_write_that_needs_a_role_and_a_plugin_does_not_outlive_the_role(guarded, is_revoked):
    guarded.enable()
    plain, root = guarded.plain, guarded.metadata("root")
    install(plain, under(b"p/"), "rbac")
    plain.disk = False
    if is_revoked:
        plain.start(AUTH + "UserRevokeRole", pb.AuthUserRevokeRoleRequest(name="writer", role="write"), root)
    else:
        plain.start(AUTH + "RoleAdd", pb.AuthRoleAddRequest(name="unrelated"), root)
    write = plain.start(KV + "Txn", puts(b"p/1", b"k"), guarded.metadata("writer"))
    plain.disk = True
    plain.settle()
    assert (write.status, plain.member.store.revision) == ((DENIED, 1) if is_revoked else (OK, 2))


@pytest.mark.parametrize("change", ["role", "rule"])
def test_queued_write_is_authorized_again_after_permissions_have_changed(guarded, change):
    guarded.enable()
    plain, keys, admitted = guarded.plain, {b"p/kept", b"p/lost"}, []
    check = AdmissionCheck(admitted.append, inline=True)
    port = install(plain, lambda _, action: allow() if action.key in keys else None, "rbac", checks=[check])
    writer, root = guarded.metadata("writer"), guarded.metadata("root")
    request = puts(b"p/lost", b"k")
    request.success[0].request_put.value = value = bytes(1_200_000)
    kept = [plain.start(PUT, pb.PutRequest(key=b"p/kept", value=value), writer) for _ in range(3)]
    lost = plain.start(KV + "Txn", request, writer)
    assert plain.member.proposals.queued == 2
    if change == "role":
        plain.start(AUTH + "UserRevokeRole", pb.AuthUserRevokeRoleRequest(name="writer", role="write"), root)
    else:
        keys.remove(b"p/lost")
        plain.pipeline.access.chain.rules_changed()
    plain.settle()
    assert [call.status for call in (*kept, lost)] == [OK, OK, OK, DENIED]
    assert sum(each.rpc == PUT for each in admitted) == sum(each.request.rpc == PUT for each in port.events) == 3


def test_users_sign_in_without_auth_enable_if_another_authorizer_is_configured(guarded):
    install(guarded.plain, lambda principal, _: allow() if principal.name == "idle" else None)
    token = guarded.ask("Authenticate", pb.AuthenticateRequest(name="idle", password="idle")).token
    call = guarded.plain.start(PUT, pb.PutRequest(key=b"k"), {"token": token})
    guarded.plain.settle()
    assert call.status == OK
    assert put(guarded, b"k", "").status == (3, errors.UserEmpty.text)


def test_token_is_refused_once_it_has_expired_or_been_revoked(guarded):
    install(guarded.plain, everything)
    plain, put_k = guarded.plain, pb.PutRequest(key=b"k")

    def status(metadata):
        call = plain.start(PUT, put_k, metadata)
        plain.settle()
        return call.status

    expiring, revoked = guarded.metadata("idle"), guarded.metadata("both")
    assert status(expiring) == OK
    del guarded.port.given[expiring["token"]]
    plain.run(0.1)
    assert (status(expiring)[0], status(revoked)) == (16, OK)
    guarded.ask("UserDelete", pb.AuthUserDeleteRequest(name="both"), "both")
    assert status(revoked)[0] == 16


def raising(error):
    def function(*_):
        raise error

    return function


NONSENSE = [True, False, 1, (True, ""), [], object(), Decision(1, ""), Decision("no", ""), Decision(True, None)]


@pytest.mark.parametrize("inline", [True, False])
@pytest.mark.parametrize(
    "function",
    [
        *(lambda *_, value=value: value for value in [*NONSENSE, ""]),
        raising(KeyError("bug")),
        raising(SystemExit(1)),
        raising(BaseException("panic")),
    ],
)
def test_failing_plugin_denies(function, inline):
    for kind in ("authorizer", "admission"):
        guarded = Guarded()
        if kind == "authorizer":
            port = install(guarded.plain, Authorizer(function, inline=inline), everything)
        else:
            port = install(guarded.plain, "rbac", checks=[AdmissionCheck(function, inline=inline)])
        call = put(guarded, b"k")
        port.work()
        guarded.plain.settle()
        assert call.status[0] == errors.StatusCode.PERMISSION_DENIED
        assert len(port.failures) == 1
        assert guarded.plain.member.store.revision == 1


def test_opinions_are_cached_until_they_expire_or_the_rules_change(guarded):
    plain = guarded.plain
    port = install(plain, Authorizer(everything, cache_s=1.0))

    def is_asked(key=b"k", user="idle"):
        put(guarded, key, user)
        waiting = bool(port.jobs)
        port.work()
        return waiting

    assert [is_asked(), is_asked(), is_asked(b"other"), is_asked(user="both")] == [True, False, True, True]
    plain.run(1.1)
    assert [is_asked(), is_asked()] == [True, False]
    plain.pipeline.access.chain.rules_changed()
    assert is_asked()


def test_decision_under_rules_that_have_changed_meanwhile_is_made_again(guarded):
    rules = [allow()]
    port = install(guarded.plain, Authorizer(lambda *_: rules[0], cache_s=60))
    call = put(guarded, b"k")
    deliver = port.step()
    rules[0] = deny()
    guarded.plain.pipeline.access.chain.rules_changed()
    deliver()
    port.work()
    assert call.status == DENIED


def test_write_whose_client_leaves_during_authorization_is_dropped(guarded):
    port = install(guarded.plain, Authorizer(everything))
    put(guarded, b"k").cancel()
    port.work()
    guarded.plain.settle()
    assert [event.outcome for event in port.events] == [Outcome.CANCELLED]
    assert guarded.plain.member.store.revision == 1


def test_lease_with_many_keys_costs_a_few_questions_for_each_prefix(guarded):
    plain, seen = guarded.plain, []
    plain.call(LEASE + "LeaseGrant", pb.LeaseGrantRequest(ID=1, TTL=100))
    for number in range(100):
        put(guarded, b"a/%d" % number, lease=1)
    install(plain, lambda _, action: seen.append(action), under(b"a/"), under(b"c/"))
    assert put(guarded, b"c/1", lease=1).status == OK
    assert len(seen) == 5
    assert put(guarded, b"a/x", lease=1).status == OK, "its keys are not under one prefix now"
    assert len(seen) == 5 + 9
    install(plain, under(b"a/"))
    assert guarded.call(LEASE + "LeaseRevoke", pb.LeaseRevokeRequest(ID=1), "idle").status == DENIED


@pytest.mark.parametrize(("key", "status"), [(b"theirs", DENIED), (b"mine/2", OK)])
def test_key_that_is_attached_while_a_revocation_is_in_flight_is_authorized_too(guarded, key, status):
    plain = guarded.plain
    plain.call(LEASE + "LeaseGrant", pb.LeaseGrantRequest(ID=1, TTL=100))
    port = install(plain, lambda principal, _: allow() if principal.name == "root" else None, under(b"mine/"))
    plain.start(PUT, pb.PutRequest(key=key, lease=1), guarded.metadata("root"))
    call = guarded.call(LEASE + "LeaseRevoke", pb.LeaseRevokeRequest(ID=1), "idle")
    assert call.status == status
    assert (plain.member.store.get(key) is None) == (status == OK)
    assert list(port.events[-1].request.deletes) == ([KeyRange(key)] if status == OK else [])


def test_changes_of_stored_roles_do_not_restart_other_decisions(guarded):
    port = install(guarded.plain, Authorizer(everything), "rbac")
    call = put(guarded, b"k")
    deliver = port.step()
    guarded.plain.pipeline.callers.notify()
    deliver()
    guarded.plain.settle()
    assert call.status == OK


def test_describing_a_transaction_compares_no_lease_with_another():
    class Lease(int):
        __hash__ = int.__hash__

        def __eq__(self, other):
            raise AssertionError("that takes quadratic time")

    found = Needs(KV + "Txn")
    for number in range(1, 100):
        found.add_operation(PutFields(b"k", b"", Lease(number)))
    assert len(found.leases) == 99


# Members that lag behind.


@pytest.fixture
def cluster():
    cluster = PlainCluster(3)
    cluster.run(3)
    serve(cluster.followers[0], auth=FakePort(given={"t": ("alice", 1)}))
    return cluster


def while_cut_off(cluster, peer, requests):
    cluster.lost = lambda sender, to, _: peer.id in (sender, to)
    for path, request in requests:
        cluster.call(cluster.leader, path, request)
    cluster.lost = lambda *_: False
    assert peer.member.machine.applied_index < cluster.leader.member.machine.applied_index


def test_lagging_member_does_not_revoke_a_lease_whose_keys_it_has_not_seen(cluster):
    follower = cluster.followers[0]
    install(follower, under(b"mine/"))
    grant = (LEASE + "LeaseGrant", pb.LeaseGrantRequest(ID=1, TTL=100))
    while_cut_off(cluster, follower, [grant, (PUT, pb.PutRequest(key=b"theirs", lease=1))])
    call = follower.start(LEASE + "LeaseRevoke", pb.LeaseRevokeRequest(ID=1), {"token": "t"})
    cluster.finish([call])
    assert call.status == DENIED


def test_admission_sees_the_keys_of_a_revoked_lease_on_a_lagging_member(cluster):
    follower = cluster.followers[0]
    install(follower, "rbac", checks=[AdmissionCheck(lambda request: "kept" if request.deletes else None, inline=True)])
    grant = (LEASE + "LeaseGrant", pb.LeaseGrantRequest(ID=1, TTL=100))
    while_cut_off(cluster, follower, [grant, (PUT, pb.PutRequest(key=b"k", lease=1))])
    assert cluster.fails(follower, LEASE + "LeaseRevoke", pb.LeaseRevokeRequest(ID=1))[1].endswith("kept")


def test_lagging_member_honours_a_new_role_in_a_chain(cluster):
    follower = cluster.followers[0]
    install(follower, abstain, "rbac")
    setup = [
        (AUTH + "UserAdd", pb.AuthUserAddRequest(name=name, options=pb.UserAddOptions(no_password=True)))
        for name in ("root", "alice")
    ]
    setup += [
        (AUTH + "UserGrantRole", pb.AuthUserGrantRoleRequest(user=name, role="root")) for name in ("root", "alice")
    ]
    follower.pipeline.callers.port.forget_all = lambda: None
    while_cut_off(cluster, follower, [*setup, (AUTH + "AuthEnable", pb.AuthEnableRequest())])
    call = follower.start(PUT, pb.PutRequest(key=b"k"), {"token": "t"})
    cluster.finish([call])
    assert call.status == OK


def test_write_whose_token_arrives_while_the_member_catches_up_is_observed_with_its_user(cluster):
    follower = cluster.followers[0]
    for path, request in (
        ("UserAdd", pb.AuthUserAddRequest(name="root", options=pb.UserAddOptions(no_password=True))),
        ("UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root")),
        ("AuthEnable", pb.AuthEnableRequest()),
    ):
        cluster.call(follower, AUTH + path, request)
    port = install(follower, "rbac")
    calls = [follower.start(PUT, pb.PutRequest(key=b"k"), {"token": token}) for token in ("new", "unknown")]
    calls[1].cancel()
    follower.pipeline.callers.port.given["new"] = ("root", 1)
    cluster.finish(calls[:1])
    found = [(event.outcome, event.request.principal.name, event.handled) for event in port.events]
    assert found == [(Outcome.CANCELLED, "", False), (Outcome.OK, "root", True)]


def test_member_with_a_chain_and_no_leader_asks_to_retry_an_unknown_token(cluster):
    follower = cluster.followers[0]
    install(follower, under(b"k"))
    cluster.lost = lambda *_: True
    cluster.run(3.0)
    assert follower.start(PUT, pb.PutRequest(key=b"k"), {"token": "new"}).status == (14, errors.TokenPending.text)


@pytest.mark.parametrize("arrives", [True, False])
def test_member_with_a_chain_catches_up_before_it_refuses_a_token(cluster, arrives):
    follower = cluster.followers[0]
    port = install(follower, under(b"k"))
    stream, handler = follower.stream("/etcdserverpb.Watch/Watch", {"token": "new"})
    handler.on_message(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k")).SerializeToString())
    write = follower.start(PUT, pb.PutRequest(key=b"k"), {"token": "new"})
    if arrives:
        follower.pipeline.callers.port.given["new"] = ("alice", 1)
    cluster.finish([write])
    assert write.status == (OK if arrives else (16, errors.InvalidAuthToken.text))
    assert stream.messages[0].canceled is not arrives
    assert [event.request.principal.name for event in port.events] == ["alice" if arrives else ""] * 2


def test_members_log_once_that_their_plugins_differ(cluster):
    logged = []
    odd, leader = cluster.followers[0], cluster.leader
    agreements = [
        Agreement(peer.member, PeerMethod.POLICY, partial(str, "b" if peer is odd else "a")) for peer in cluster.alive
    ]
    for peer, agreement in zip(cluster.alive, agreements, strict=True):
        peer.member.host.warn = lambda event, peer=None, own="", **_: logged.append((event, own, peer))
        agreement.compare()
    cluster.run(COMPARE_S + 1)
    assert logged == [("policy_differs", "a", f"{odd.id:x}"), ("policy_differs", "b", f"{leader.id:x}")]


# Admission.


def test_admission_sees_every_branch_and_its_reason_reaches_the_client(guarded):
    seen = []
    check = AdmissionCheck(lambda request: seen.append(request) or "x" * 5000, inline=True)
    port = install(guarded.plain, "rbac", checks=[check])
    inner = pb.TxnRequest(
        success=[pb.RequestOp(request_put=pb.PutRequest(key=b"a", value=b"1"))],
        failure=[
            pb.RequestOp(request_put=pb.PutRequest(key=b"b", ignore_value=True)),
            pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"c", range_end=b"d")),
        ],
    )
    code, text = guarded.call(KV + "Txn", pb.TxnRequest(failure=[pb.RequestOp(request_txn=inner)])).status
    assert (code, text[:30], len(text)) == (3, "trimaran: rejected by c0: xxxx", 2000)
    assert (seen[0].puts, seen[0].deletes) == ([Put(b"a", b"1"), Put(b"b", None)], [KeyRange(b"c", b"d")])
    assert (port.events[0].outcome, port.events[0].plugin) == (Outcome.REJECTED, "c0")
    assert guarded.call(KV + "Range", pb.RangeRequest(key=b"a")).status == OK
    assert len(seen) == 1


@pytest.mark.parametrize("chain", [["rbac"], [abstain, "rbac"]])
def test_admission_does_not_see_unauthorized_requests(guarded, chain):
    guarded.enable()
    install(guarded.plain, *chain, checks=[AdmissionCheck(lambda _: errors.NoSpace(), inline=True)])
    assert put(guarded, b"k", "reader").status == DENIED
    assert put(guarded, b"k", "writer").status == (8, errors.NoSpace.text)


def test_each_check_that_accepted_a_request_is_told_of_its_end_once(guarded):
    ended = []
    first = AdmissionCheck(lambda _: None, inline=True, finished=lambda request: ended.append(request.puts[0].key))
    second = AdmissionCheck(lambda request: "no" if request.puts[0].key == b"rejected" else None)
    port = install(guarded.plain, "rbac", checks=[first, second])
    calls = [put(guarded, key) for key in (b"stored", b"rejected", b"cancelled")]
    calls[2].cancel()
    port.work()
    assert ended == [b"rejected", b"cancelled"]
    guarded.plain.settle()
    assert ended == [b"rejected", b"cancelled", b"stored"]


@pytest.mark.parametrize("settings", [{"prefixes": b"/a/"}, {"prefixes": ["/a/"]}, {"prefixes": []}, {"timeout_s": -1}])
def test_settings_that_would_disable_a_check_are_refused(settings):
    with pytest.raises(ValueError, match="must be"):
        AdmissionCheck(print, **settings)


def test_check_that_delays_a_request_is_asked_again_unless_the_client_has_left(guarded):
    asked = []

    def admit(request):
        asked.append(request.actions[0].key)
        return Delay(1.0) if len(asked) <= 3 else None

    install(guarded.plain, "rbac", checks=[AdmissionCheck(admit, inline=True, every_request=True)])
    delayed, gone = put(guarded, b"delayed"), put(guarded, b"gone")
    watching, _ = watch(guarded, b"a", b"b")
    gone.cancel()
    guarded.plain.run(0.5)
    assert (delayed.status, story(watching)) == (None, [])
    guarded.plain.run(0.7)
    assert (delayed.status, story(watching)) == (OK, ["created", "created"])
    assert asked == [b"delayed", b"gone", b"a", b"delayed", b"a", b"b"]


def test_read_is_checked_again_if_its_role_was_revoked_during_admission(guarded):
    guarded.enable()
    port = install(guarded.plain, "rbac", checks=[AdmissionCheck(lambda _: None, every_request=True)])
    call = guarded.call(KV + "Range", pb.RangeRequest(key=b"k", serializable=True), "reader")
    admit = port.step()
    guarded.call(AUTH + "UserRevokeRole", pb.AuthUserRevokeRoleRequest(name="reader", role="read"), "root")
    port.work()
    guarded.plain.settle()
    admit()
    assert call.status == DENIED


def test_prefixes_of_a_check_select_the_requests_that_touch_them():
    chance = random.Random(1)
    keys = [bytes(chance.choices(b"ab\xff", k=chance.randrange(1, 4))) for _ in range(30)]
    for _ in range(2000):
        prefixes = chance.sample([b"", *keys], 3)
        deleted = KeyRange(chance.choice(keys), chance.choice([b"", b"\0", *keys]))
        check = Check("", AdmissionCheck(print, prefixes=prefixes))
        expected = any(deleted.intersects(prefix_range(prefix)) for prefix in prefixes)
        assert check.wants(Request(Principal(), PUT, deletes=[deleted])) == expected
        assert check.wants(Request(Principal(), PUT, puts=[Put(deleted.start, b"")])) == deleted.start.startswith(
            tuple(prefixes)
        )


# Events.


def test_event_has_the_duration_the_sizes_and_the_keys_of_its_call(guarded):
    port, plain = install(guarded.plain, "rbac"), guarded.plain
    port.stopwatch = lambda: plain.now
    plain.disk = False
    calls = [plain.start(KV + "Txn", puts(b"a", b"b", b"c"))]
    plain.run(0.5)
    plain.disk = True
    plain.settle()
    span = pb.RangeRequest(key=b"a", range_end=b"c")
    for name, request in (
        ("Range", pb.RangeRequest(key=b"a")),
        ("Range", pb.RangeRequest(key=b"absent")),
        ("Range", span),
        ("RangeStream", span),
        ("Txn", pb.TxnRequest(success=[pb.RequestOp(request_range=span)] * 2)),
        ("DeleteRange", pb.DeleteRangeRequest(key=b"b", range_end=b"z")),
    ):
        calls.append(guarded.call(KV + name, request))
    first, *_, last = port.events
    assert [event.key_count for event in port.events] == [3, 1, 0, 2, 2, 4, 2]
    assert [event.response_bytes for event in port.events] == [sum(map(len, call.sent)) for call in calls]
    assert (first.duration_s, first.request_bytes) == (pytest.approx(0.5), puts(b"a", b"b", b"c").ByteSize())
    assert (last.changes, len(last)) == ([(b"b", True), (b"c", True)], 8)


def test_login_is_observed_with_its_user(guarded):
    guarded.enable()
    port = install(guarded.plain, "rbac")
    guarded.ask("Authenticate", pb.AuthenticateRequest(name="idle", password="idle"))
    assert port.events[0].request.principal[::2] == ("idle", "token")


def test_expiry_of_a_lease_is_observed_with_its_keys(guarded):
    port = install(guarded.plain, "rbac")
    guarded.plain.call(LEASE + "LeaseGrant", pb.LeaseGrantRequest(ID=1, TTL=2))
    put(guarded, b"k", lease=1)
    guarded.plain.run(3)
    event = port.events[-1]
    assert (event.request.rpc, event.request.principal.method) == (LEASE + "LeaseRevoke", "member")
    assert (event.request.details, event.changes, event.revision) == ({"ID": "1", "expired": True}, [(b"k", True)], 3)


def test_leases_that_expire_together_are_observed_with_their_own_revisions(guarded):
    port = install(guarded.plain, "rbac")
    for lease in (1, 2):
        guarded.plain.call(LEASE + "LeaseGrant", pb.LeaseGrantRequest(ID=lease, TTL=2))
        put(guarded, b"k%d" % lease, lease=lease)
    guarded.plain.run(3)
    assert [event.revision for event in port.events[-2:]] == [4, 5]


def test_write_is_acknowledged_when_it_is_recorded_or_times_out(guarded):
    port = install(guarded.plain, "rbac")
    port.before_response = True
    recorded, late = put(guarded, b"a"), put(guarded, b"b")
    assert guarded.call(KV + "Range", pb.RangeRequest(key=b"a")).status == OK
    assert (recorded.status, late.status) == (None, None)
    port.held[0]()
    guarded.plain.run(8)
    port.held[1]()
    assert (recorded.status, late.status) == (OK, (14, errors.Timeout.text))


def test_service_call_that_passes_a_rejection_on_is_rejected_too(guarded):
    """Observers omit the text of a rejection, which may quote a value."""
    port = install(guarded.plain, "rbac", checks=[AdmissionCheck(lambda _: "bad value", inline=True)])
    guarded.call("/v3electionpb.Election/Campaign", pb.CampaignRequest(name=b"e", value=b"v"))
    assert [event.outcome for event in port.events if "bad value" in event.error] == [Outcome.REJECTED] * 2


def test_write_is_observed_with_its_true_outcome_after_its_client_has_left(guarded):
    port = install(guarded.plain, everything)
    guarded.plain.start(PUT, pb.PutRequest(key=b"k"), guarded.metadata("idle")).cancel()
    guarded.plain.settle()
    [event] = port.events
    assert (event.outcome, event.revision, event.request.principal.name) == (Outcome.OK, 2, "idle")


def test_event_tells_which_branch_of_a_transaction_ran(guarded):
    port = install(guarded.plain, "rbac")
    for version in (0, 5):
        guarded.call(KV + "Txn", pb.TxnRequest(compare=[pb.Compare(key=b"k", version=version)]))
    assert [event.succeeded for event in port.events] == [True, False]


def test_events_have_no_passwords(guarded):
    guarded.enable()
    port = install(guarded.plain, "rbac")
    guarded.call(AUTH + "UserAdd", pb.AuthUserAddRequest(name="new", password="s3cret"), "root")
    guarded.call(
        AUTH + "UserChangePassword", pb.AuthUserChangePasswordRequest(name="new", hashedPassword="s3cret=="), "root"
    )
    guarded.call(AUTH + "Authenticate", pb.AuthenticateRequest(name="idle", password="s3cret"))
    guarded.call(AUTH + "Authenticate", pb.AuthenticateRequest(name="s3cret", password="idle"))
    assert [event.request.details for event in port.events] == [{"name": "new"}, {"name": "new"}, {"name": "idle"}, {}]
    assert [event.outcome for event in port.events[2:]] == [Outcome.DENIED] * 2
    assert "s3cret" not in repr(port.events)


def test_lock_cleans_up_as_its_caller_even_if_nothing_is_allowed_any_more(guarded):
    rules = [everything]
    port = install(guarded.plain, lambda *args: rules[0](*args))
    guarded.call(LOCK, pb.LockRequest(name=b"l"), "both")
    waiting = guarded.call(LOCK, pb.LockRequest(name=b"l"), "idle")
    rules[0] = abstain
    waiting.cancel()
    guarded.plain.settle()
    last = port.events[-1]
    assert (last.request.rpc, last.request.via, last.request.principal.name) == (KV + "Txn", LOCK, "idle")
    assert guarded.plain.member.store.range(*prefix_range(b"l/")).count == 1


def test_clean_up_for_an_anonymous_caller_is_not_attributed_to_the_embedding_program(guarded):
    port = install(guarded.plain, "rbac")
    guarded.call(LOCK, pb.LockRequest(name=b"l"))
    guarded.call(LOCK, pb.LockRequest(name=b"l")).cancel()
    guarded.plain.settle()
    last = port.events[-1].request
    assert (last.rpc, last.via, last.principal.method) == (KV + "Txn", LOCK, "none")
