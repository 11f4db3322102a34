"""Open watches follow changes of rules and users."""

from __future__ import annotations

from unittest.mock import ANY

import pytest

from tests.kernel.member.auth_fakes import Guarded
from tests.lib.server.pipeline.calls import AUTH, OK, PUT, everything, put, story, watch
from tests.lib.server.pipeline.gated import abstain, install
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.hooks.policy import (
    AdmissionCheck,
    Authorizer,
    Delay,
    Outcome,
    Verb,
    allow,
)
from trimaran.member.base.config import MemberConfig
from trimaran_server.pipeline.watch_guard import RECHECK_S


@pytest.fixture
def guarded():
    return Guarded()


def switchable(guarded, *, inline):
    readable = {b"a", b"b"}
    authorize = lambda _, action: allow() if action.verb is Verb.WRITE or action.key in readable else None  # noqa: E731
    return readable, install(guarded.plain, Authorizer(authorize, inline=inline))


@pytest.mark.parametrize("inline", [True, False])
def test_watch_delivers_nothing_after_its_rule_is_gone(guarded, inline):
    readable, port = switchable(guarded, inline=inline)
    call, _ = watch(guarded, b"a", b"c", b"b")
    port.work()
    writes = [guarded.plain.start(PUT, pb.PutRequest(key=key)) for key in (b"a", b"b")]
    port.work()
    readable.remove(b"a")
    guarded.plain.pipeline.access.chain.rules_changed()
    guarded.plain.settle()
    assert [each.status for each in writes] == [OK, OK]
    port.work()
    guarded.plain.settle()
    assert story(call) == ["created", "refused", "created", "ended", b"b"]
    denials = [event.request.actions[0].key for event in port.events if event.outcome is Outcome.DENIED]
    assert denials == [b"c", b"a"]


def test_watch_is_checked_periodically_if_its_authorizer_does_not_signal_changes(guarded):
    readable, port = switchable(guarded, inline=False)
    call, _ = watch(guarded, b"a")
    port.work()
    readable.clear()
    guarded.plain.run(RECHECK_S + 0.2)
    port.work()
    assert story(call) == ["created", "ended"]
    call.cancel()
    guarded.plain.run(RECHECK_S + 0.2)
    assert not port.jobs


def test_messages_of_a_watch_stream_stay_in_order_while_one_waits(guarded):
    _, port = switchable(guarded, inline=False)
    call, handler = watch(guarded, b"a")
    handler.on_message(pb.WatchRequest(cancel_request=pb.WatchCancelRequest(watch_id=0)).SerializeToString())
    assert not call.sent
    port.work()
    assert story(call) == ["created", "ended"]


def test_full_send_buffer_and_a_check_both_hold_a_watch(guarded):
    _, port = switchable(guarded, inline=False)
    call, _ = watch(guarded, b"a")
    call.room = 1
    port.work()
    put(guarded, b"a")
    port.work()
    guarded.plain.pipeline.access.chain.rules_changed()
    call.drain()
    guarded.plain.settle()
    assert story(call) == ["created"]
    port.work()
    guarded.plain.settle()
    assert story(call) == ["created", b"a"]


@pytest.mark.parametrize("chain", [["rbac"], [abstain, "rbac"]])
def test_watch_ends_between_two_entries_when_its_role_is_revoked(guarded, chain):
    guarded.enable()
    plain, root = guarded.plain, guarded.metadata("root")
    port = install(plain, *chain)
    call, _ = watch(guarded, b"k", user="reader")
    plain.start(PUT, pb.PutRequest(key=b"k"), root)
    plain.start(AUTH + "UserRevokeRole", pb.AuthUserRevokeRoleRequest(name="reader", role="read"), root)
    plain.settle()
    put(guarded, b"k", "root")
    assert story(call) == ["created", b"k", "ended"]
    assert [event.request.principal.name for event in port.events if event.outcome is Outcome.DENIED] == ["reader"]


def delete_user(guarded, port, name):
    guarded.call(AUTH + "UserDelete", pb.AuthUserDeleteRequest(name=name), "root")
    port.work()
    guarded.plain.settle()


@pytest.mark.parametrize("enabled", [True, False], ids=["auth on", "auth off"])
@pytest.mark.parametrize("chain", [[everything], [everything, "rbac"], [Authorizer(everything)]])
def test_watch_ends_with_its_user_whoever_has_granted_it(guarded, chain, enabled):
    if enabled:
        guarded.enable()
    port = install(guarded.plain, *chain)
    calls = [watch(guarded, b"k", user=name)[0] for name in ("idle", "both", "only at the identity provider")]
    port.work()
    delete_user(guarded, port, "idle")
    put(guarded, b"k", "root")
    port.work()
    guarded.plain.settle()
    assert [story(call) for call in calls] == [["created", "ended"], ["created", b"k"], ["created", b"k"]]


@pytest.mark.parametrize("chain", [["rbac"], [everything]])
def test_watch_that_waits_for_admission_ends_with_its_user(guarded, chain):
    guarded.enable()
    delays = [Delay(1.0)]
    check = AdmissionCheck(lambda _: delays.pop() if delays else None, inline=True, every_request=True)
    port = install(guarded.plain, *chain, checks=[check])
    call, _ = watch(guarded, b"k", user="reader")
    delete_user(guarded, port, "reader")
    guarded.plain.run(1.2)
    put(guarded, b"k", "root")
    assert story(call) == ["created", "ended"]


@pytest.mark.parametrize(("enabled", "status"), [(True, errors.StatusCode.UNAVAILABLE), (False, None)])
def test_stream_ends_at_its_maximum_age_if_callers_are_identified(enabled, status):
    guarded = Guarded(config=MemberConfig(stream_max_age_s=10))
    if enabled:
        guarded.enable()
    call, _ = watch(guarded, b"k", user="reader")
    guarded.plain.run(8.5)
    assert call.status is None
    guarded.plain.run(2)
    assert (call.status and call.status[0]) == status
    assert guarded.plain.member.watches.total == (not enabled)


def test_idle_watch_learns_the_current_revision_before_its_stream_ends():
    guarded = Guarded(config=MemberConfig(stream_max_age_s=10))
    guarded.enable()
    call, _ = watch(guarded, b"k", b"l", user="root")
    revision = put(guarded, b"other", "root").messages[0].header.revision
    guarded.plain.run(11)
    assert call.status[0] == errors.StatusCode.UNAVAILABLE
    assert [(each.watch_id, each.header.revision) for each in call.messages[2:]] == [(0, revision), (1, revision)]


def test_stream_does_not_expire_while_its_watches_are_being_admitted():
    guarded = Guarded(config=MemberConfig(stream_max_age_s=10))
    guarded.enable()
    delays = [None, Delay(3)] * 8
    check = AdmissionCheck(lambda _: delays.pop(), inline=True, every_request=True)
    install(guarded.plain, "rbac", checks=[check])
    call, _ = watch(guarded, *[b"k"] * 8, user="root")
    guarded.plain.run(26)
    assert (story(call), call.status) == (["created"] * 8, None)
    guarded.plain.run(10)
    assert call.status[0] == errors.StatusCode.UNAVAILABLE


def test_messages_that_wait_share_one_limit_and_a_small_stream_keeps_its_share(guarded):
    install(guarded.plain, "rbac", checks=[AdmissionCheck(lambda _: Delay(60), inline=True, every_request=True)])
    quota, large = guarded.plain.pipeline.waiting_bytes, [bytes(1_000_000)] * 3
    calls = [watch(guarded, *large)[0] for _ in range(30)]
    many, _ = watch(guarded, *[b"k"] * 12_000)
    assert {call.status for call in calls} == {None, (8, errors.RequestTooManyRequests.text)}
    assert many.status is None
    assert quota.total < 2 * quota.limit
    for call in (*calls, many):
        call.cancel()
    assert quota.total == 0


def test_new_watches_do_not_extend_a_stream_whose_caller_has_lost_a_group():
    guarded, groups = Guarded(config=MemberConfig(stream_max_age_s=10)), {"staff"}
    guarded.port.groups_of_token = lambda _: frozenset(groups)
    install(guarded.plain, lambda principal, action: allow() if principal.groups or action.key == b"public" else None)
    call, handler = watch(guarded, b"secret")
    groups.clear()
    for _ in range(3):
        guarded.plain.run(3)
        handler.on_message(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"public")).SerializeToString())
    guarded.plain.run(2)
    assert call.status == (errors.StatusCode.UNAVAILABLE, ANY)


def test_watches_of_a_certificate_user_survive_if_one_was_added_while_auth_was_off():
    guarded = Guarded()
    guarded.port.identify = lambda _: "reader"
    guarded.enable()
    call, handler = watch(guarded, b"k1", user="")
    guarded.ask("AuthDisable", pb.AuthDisableRequest(), "root")
    handler.on_message(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k2")).SerializeToString())
    guarded.enable()
    put(guarded, b"k1", "root")
    assert story(call) == ["created", "created", b"k1"]
