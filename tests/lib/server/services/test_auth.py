"""Auth at one member: signing in, tokens, watches whose permission ends, and calls that need no permission."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from tests.kernel.member.auth_fakes import AUTH, Guarded
from tests.kernel.member.plain import PlainCall
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.api.call import InProcess
from trimaran.runtime.access.passwords import PasswordChecks
from trimaran.state.entry import Kind, decode_entry
from trimaran_server.services.auth.attempts import FREE_FAILURES, LONGEST_WAIT_S, REMEMBERED_MAX, WAITING_MAX, Attempts

KV, LEASE, WATCH = "/etcdserverpb.KV/", "/etcdserverpb.Lease/", "/etcdserverpb.Watch/Watch"
LOCK = "/v3lockpb.Lock/Lock"


@pytest.fixture
def guarded() -> Guarded:
    made = Guarded()
    made.enable()
    return made


def status(error: type[errors.ApiError]) -> tuple[int, str]:
    return int(error.code), error.text


def sign_in(guarded: Guarded, name: str, password: str, peer: str = "10.0.0.1:5000") -> PlainCall:
    call = PlainCall(AUTH + "Authenticate", {}, peer)
    request = pb.AuthenticateRequest(name=name, password=password)
    guarded.plain.methods[call.path].start(call, request.SerializeToString())
    guarded.plain.settle()
    return call


def finish(guarded: Guarded, call: PlainCall) -> PlainCall:
    """Run the jobs that wait for a thread, until the call has ended."""
    while call.status is None:
        guarded.port.work()
        guarded.plain.settle()
    return call


def put(guarded: Guarded, key: bytes, user: str = "", **metadata: str) -> tuple[int, str] | None:
    call = guarded.plain.start(KV + "Put", pb.PutRequest(key=key), metadata or guarded.metadata(user))
    guarded.plain.settle()
    return call.status


# Signing in.


def test_password_yields_a_token_that_identifies_the_user(guarded: Guarded) -> None:
    token = sign_in(guarded, "writer", "writer").answer.token
    for metadata in ({"token": token}, {"authorization": token}, {"authorization": f"Bearer {token}"}):
        assert put(guarded, b"k1", **metadata) == (0, "")
    assert put(guarded, b"x", token=token) == status(errors.PermissionDenied)


def test_a_wrong_password_and_an_unknown_user_are_refused_alike_after_the_same_work(guarded: Guarded) -> None:
    assert sign_in(guarded, "writer", "wrong").status == status(errors.AuthFailed)
    assert sign_in(guarded, "nobody", "wrong").status == status(errors.AuthFailed)
    assert guarded.port.verified == [b"retirw", None], "the port does as much work without a hash as with any"


def test_sign_in_of_a_passwordless_user_is_refused(guarded: Guarded) -> None:
    options = pb.UserAddOptions(no_password=True)
    guarded.ask("UserAdd", pb.AuthUserAddRequest(name="cert", options=options), "root")
    assert sign_in(guarded, "cert", "").status == status(errors.NoPasswordUser)


def test_passwordless_user_can_use_an_external_password(guarded: Guarded) -> None:
    guarded.port.passwords_elsewhere = True
    options = pb.UserAddOptions(no_password=True)
    guarded.ask("UserAdd", pb.AuthUserAddRequest(name="ann", options=options), "root")
    guarded.ask("UserGrantRole", pb.AuthUserGrantRoleRequest(user="ann", role="write"), "root")
    assert put(guarded, b"k1", token=sign_in(guarded, "ann", "ANN").answer.token) == (0, "")
    assert sign_in(guarded, "ann", "ann").status == status(errors.AuthFailed)
    assert sign_in(guarded, "writer", "writer").status == (0, ""), "stored hashes are checked as ever"
    for name in ("nobody", "writer"):
        assert sign_in(guarded, name, name.upper()).status == status(errors.AuthFailed), name


def test_user_whose_hash_was_removed_cannot_use_an_external_password(guarded: Guarded) -> None:
    guarded.port.passwords_elsewhere = True
    guarded.ask("UserChangePassword", pb.AuthUserChangePasswordRequest(name="writer"), "root")
    assert sign_in(guarded, "writer", "WRITER").status == status(errors.AuthFailed)


def test_sign_in_with_auth_disabled_returns_etcds_error() -> None:
    assert sign_in(Guarded(), "root", "root").status == status(errors.AuthNotEnabled)


def test_a_password_that_changes_while_it_is_checked_is_checked_again(guarded: Guarded) -> None:
    guarded.port.slow = True
    call = sign_in(guarded, "writer", "writer")
    guarded.port.slow = False
    guarded.ask("UserChangePassword", pb.AuthUserChangePasswordRequest(name="writer", password="new"), "root")
    assert finish(guarded, call).status == status(errors.AuthFailed)
    assert guarded.port.verified == [b"retirw", b"wen"]


def test_unrelated_auth_change_does_not_repeat_the_password_check(guarded: Guarded) -> None:
    guarded.port.slow = True
    call = sign_in(guarded, "writer", "writer")
    guarded.ask("RoleAdd", pb.AuthRoleAddRequest(name="other"), "root")
    token = finish(guarded, call).answer.token
    assert guarded.port.verified == [b"retirw"]
    assert put(guarded, b"k1", token=token) == (0, "")


def test_a_user_that_is_deleted_while_its_password_is_checked_gets_no_token(guarded: Guarded) -> None:
    guarded.port.slow = True
    call = sign_in(guarded, "writer", "writer")
    guarded.ask("UserDelete", pb.AuthUserDeleteRequest(name="writer"), "root")
    assert finish(guarded, call).status == status(errors.AuthFailed)


def test_a_password_is_never_in_the_log(guarded: Guarded) -> None:
    guarded.ask("UserAdd", pb.AuthUserAddRequest(name="new", password="hunter2"), "root")
    guarded.ask("UserChangePassword", pb.AuthUserChangePasswordRequest(name="new", password="hunter3"), "root")
    sign_in(guarded, "new", "hunter3")
    logged = [entry.data for entry in guarded.plain.logged if entry.data]
    kinds = [decode_entry(data).kind for data in logged]
    assert Kind.USER_CHANGE_PASSWORD in kinds
    assert not any(b"hunter" in data for data in logged)


def test_imported_hash_is_stored_unchanged(guarded: Guarded) -> None:
    """The fake auth port stores "password" as `drowssap`."""
    guarded.ask("UserAdd", pb.AuthUserAddRequest(name="moved", hashedPassword="ZHJvd3NzYXA="), "root")
    assert sign_in(guarded, "moved", "password").status == (0, "")


# Tokens that expire.


def test_a_password_change_voids_the_users_tokens_and_no_others(guarded: Guarded) -> None:
    writer, both = (sign_in(guarded, name, name).answer.token for name in ("writer", "both"))
    guarded.ask("UserChangePassword", pb.AuthUserChangePasswordRequest(name="writer", password="new"), "root")
    assert put(guarded, b"k1", token=writer) == status(errors.InvalidAuthToken)
    assert put(guarded, b"k1", token=both) == (0, "")


def test_turning_auth_off_voids_all_tokens(guarded: Guarded) -> None:
    token = sign_in(guarded, "writer", "writer").answer.token
    guarded.ask("AuthDisable", pb.AuthDisableRequest(), "root")
    assert put(guarded, b"k1", token="whatever") == (0, ""), "not looked at while auth is off"
    guarded.enable()
    assert put(guarded, b"k1", token=token) == status(errors.InvalidAuthToken)


def test_irrevocable_token_is_invalidated_by_any_auth_change() -> None:
    guarded = Guarded(survive=False)
    guarded.enable()
    root, writer = (sign_in(guarded, name, name).answer.token for name in ("root", "writer"))
    assert put(guarded, b"k1", token=writer) == (0, "")
    guarded.ask("UserChangePassword", pb.AuthUserChangePasswordRequest(name="root", password="new"), "root")
    assert put(guarded, b"k1", token=writer) == status(errors.AuthOldRevision)
    call = guarded.plain.start(AUTH + "UserList", pb.AuthUserListRequest(), {"token": root})
    guarded.plain.settle()
    assert call.status == status(errors.AuthOldRevision), "root's old password is no good for administration either"
    assert put(guarded, b"k1", token=sign_in(guarded, "writer", "writer").answer.token) == (0, "")


def test_empty_and_overlong_user_names_are_refused(guarded: Guarded) -> None:
    guarded.port.given["x"] = ("", 2**64 - 1)
    assert put(guarded, b"k1", token="x") == status(errors.InvalidAuthToken)
    guarded.port.given["y"] = ("n" * 70_000, 1)
    assert put(guarded, b"k1", token="y") == status(errors.PermissionDenied)


def test_certificate_identifies_a_caller_without_a_token(guarded: Guarded) -> None:
    guarded.port.certificates["client-7"] = "writer"
    call = PlainCall(KV + "Put", {}, common_name="client-7")
    guarded.plain.methods[call.path].start(call, pb.PutRequest(key=b"k1").SerializeToString())
    guarded.plain.settle()
    assert call.status == (0, "")
    bad = PlainCall(KV + "Put", {"token": "forged"}, common_name="client-7")
    guarded.plain.methods[bad.path].start(bad, pb.PutRequest(key=b"k1").SerializeToString())
    guarded.plain.settle()
    assert bad.status == status(errors.InvalidAuthToken)


# Requests and changes in flight.


def test_a_write_ordered_after_the_change_that_forbids_it_is_refused(guarded: Guarded) -> None:
    """Both requests are accepted before either is written; their order in the log decides."""
    plain = guarded.plain
    plain.disk = False
    revoke = plain.start(
        AUTH + "UserRevokeRole", pb.AuthUserRevokeRoleRequest(name="writer", role="write"), guarded.metadata("root")
    )
    write = plain.start(KV + "Put", pb.PutRequest(key=b"k1"), guarded.metadata("writer"))
    plain.settle()
    assert write.status is None
    plain.disk = True
    plain.settle()
    assert revoke.status == (0, "")
    assert write.status == status(errors.AuthOldRevision)
    assert put(guarded, b"k1", "writer") == status(errors.PermissionDenied)


def test_long_read_fails_after_an_auth_change(guarded: Guarded) -> None:
    for n in range(3_000):
        guarded.plain.start(KV + "Put", pb.PutRequest(key=b"k%05d" % n), guarded.metadata("writer"))
    guarded.plain.settle()
    call = guarded.plain.start(KV + "Range", pb.RangeRequest(key=b"k", range_end=b"l"), guarded.metadata("reader"))
    assert call.status is None, "it takes more than a turn"
    revoke = pb.AuthUserRevokeRoleRequest(name="reader", role="read")
    guarded.plain.start(AUTH + "UserRevokeRole", revoke, guarded.metadata("root"))
    guarded.plain.settle()
    assert call.status == status(errors.AuthOldRevision)


# Watches.


def watch(guarded: Guarded, user: str, key: bytes, end: bytes = b"") -> PlainCall:
    call, handler = guarded.stream(WATCH, user)
    create = pb.WatchCreateRequest(key=key, range_end=end)
    handler.on_message(pb.WatchRequest(create_request=create).SerializeToString())
    guarded.plain.settle()
    return call


def seen(call: PlainCall) -> list[bytes]:
    return [event.kv.key for message in call.messages for event in message.events]


def last(call: PlainCall) -> Any:
    return call.messages[-1]


def test_watch_needs_permission_for_its_whole_range(guarded: Guarded) -> None:
    assert not last(watch(guarded, "reader", b"k", b"l")).canceled
    for key, end in ((b"k", b"m"), (b"a", b"l"), (b"", b"\0"), (b"k", b"\0"), (b"x", b"")):
        refused = last(watch(guarded, "reader", key, end))
        assert (refused.created, refused.canceled, refused.watch_id) == (True, True, -1)
        assert refused.cancel_reason == errors.PermissionDenied().go_text
    assert last(watch(guarded, "", b"k1")).cancel_reason == errors.UserEmpty().go_text


def test_a_watch_ends_with_its_permission_before_any_later_event(guarded: Guarded) -> None:
    """In one batch: an event before the change, the change, an event after it."""
    plain = guarded.plain
    call = watch(guarded, "reader", b"k", b"l")
    other = watch(guarded, "both", b"k", b"l")
    plain.disk = False
    plain.start(KV + "Put", pb.PutRequest(key=b"k-before"), guarded.metadata("root"))
    revoke = pb.AuthRoleRevokePermissionRequest(role="read", key=b"k", range_end=b"l")
    plain.start(AUTH + "RoleRevokePermission", revoke, guarded.metadata("root"))
    granted = pb.Permission(permType=pb.Permission.READ, key=b"k", range_end=b"l")
    grant_again = pb.AuthRoleGrantPermissionRequest(name="write", perm=granted)
    plain.start(AUTH + "RoleGrantPermission", grant_again, guarded.metadata("root"))
    # A request by root, accepted before the change too: root's own permissions decide.
    plain.start(LEASE + "LeaseGrant", pb.LeaseGrantRequest(ID=5, TTL=100), guarded.metadata("root"))
    plain.settle()
    plain.disk = True
    plain.settle()
    assert put(guarded, b"k-after", "root") == (0, "")
    assert seen(call) == [b"k-before"]
    assert (last(call).canceled, last(call).cancel_reason) == (True, errors.PermissionDenied().go_text)
    assert last(other).canceled, "it could not be read for a moment"
    assert guarded.plain.member.hub.counts == (0, 0, 0)


def test_other_watches_continue_when_one_loses_permission(guarded: Guarded) -> None:
    narrow = pb.Permission(permType=pb.Permission.READ, key=b"n")
    guarded.ask("RoleAdd", pb.AuthRoleAddRequest(name="narrow"), "root")
    guarded.ask("RoleGrantPermission", pb.AuthRoleGrantPermissionRequest(name="narrow", perm=narrow), "root")
    guarded.ask("UserGrantRole", pb.AuthUserGrantRoleRequest(user="reader", role="narrow"), "root")
    call, handler = guarded.stream(WATCH, "reader")
    for key in (b"k1", b"n"):
        create = pb.WatchCreateRequest(key=key)
        handler.on_message(pb.WatchRequest(create_request=create).SerializeToString())
    guarded.plain.settle()
    both = watch(guarded, "both", b"k1")
    guarded.ask("UserRevokeRole", pb.AuthUserRevokeRoleRequest(name="reader", role="read"), "root")
    for key in (b"k1", b"n"):
        assert put(guarded, key, "root") == (0, "")
    assert seen(call) == [b"n"]
    assert [message.watch_id for message in call.messages if message.canceled] == [0]
    assert seen(both) == [b"k1"]


def test_lagging_or_paused_watch_gets_no_events_after_losing_permission(guarded: Guarded) -> None:
    call, handler = guarded.stream(WATCH, "reader")
    call.room = 1
    create = pb.WatchCreateRequest(key=b"k", range_end=b"l", start_revision=1)
    handler.on_message(pb.WatchRequest(create_request=create).SerializeToString())
    guarded.plain.settle()
    assert put(guarded, b"k1", "root") == (0, "")
    guarded.ask("UserRevokeRole", pb.AuthUserRevokeRoleRequest(name="reader", role="read"), "root")
    assert put(guarded, b"k2", "root") == (0, "")
    call.drain()
    guarded.plain.settle()
    assert seen(call) == []
    assert last(call).canceled


def test_a_watch_ends_with_its_user(guarded: Guarded) -> None:
    call = watch(guarded, "reader", b"k1")
    guarded.ask("UserDelete", pb.AuthUserDeleteRequest(name="reader"), "root")
    assert last(call).cancel_reason == errors.PermissionDenied().go_text


def test_watch_of_an_identified_client_survives_enabling_auth() -> None:
    guarded = Guarded()
    anonymous, known = watch(guarded, "", b"k1"), PlainCall(WATCH, {}, common_name="client-7")
    handler = guarded.plain.methods[WATCH].start(known)
    handler.on_message(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k1")).SerializeToString())
    guarded.port.certificates["client-7"] = "reader"
    guarded.enable()
    assert last(anonymous).cancel_reason == errors.UserEmpty().go_text
    assert put(guarded, b"k1", "root") == (0, "")
    assert seen(known) == [b"k1"]


# Calls that need no permission, and calls that run with their caller's permissions.


def test_leases_expire_while_auth_is_enabled(guarded: Guarded) -> None:
    plain = guarded.plain
    guarded.call(LEASE + "LeaseGrant", pb.LeaseGrantRequest(ID=9, TTL=2), "writer").answer  # noqa: B018
    guarded.call(KV + "Put", pb.PutRequest(key=b"k1", lease=9), "writer").answer  # noqa: B018
    plain.run(10)
    assert plain.member.store.get(b"k1") is None


class OwnCall(PlainCall, InProcess):
    """A call by the program that embeds the member."""


def test_embedded_calls_have_root_permissions(guarded: Guarded) -> None:
    for path, request in ((KV + "Put", pb.PutRequest(key=b"x")), (AUTH + "UserList", pb.AuthUserListRequest())):
        call = OwnCall(path)
        guarded.plain.methods[path].start(call, request.SerializeToString())
        guarded.plain.settle()
        assert call.status == (0, "")


def test_a_lock_is_taken_as_its_caller_and_waits_through_changes(guarded: Guarded) -> None:
    first = guarded.call(LOCK, pb.LockRequest(name=b"kl"), "both").answer
    second = guarded.call(LOCK, pb.LockRequest(name=b"kl"), "both")
    assert second.status is None
    guarded.ask("RoleAdd", pb.AuthRoleAddRequest(name="other"), "root")
    guarded.call(KV + "DeleteRange", pb.DeleteRangeRequest(key=first.key), "both").answer  # noqa: B018
    guarded.plain.settle()
    assert second.status == (0, "")


def test_a_waiter_who_may_no_longer_read_the_queue_leaves_it(guarded: Guarded) -> None:
    first = guarded.call(LOCK, pb.LockRequest(name=b"kl"), "both").answer
    second = guarded.call(LOCK, pb.LockRequest(name=b"kl"), "both")
    guarded.ask("UserRevokeRole", pb.AuthUserRevokeRoleRequest(name="both", role="read"), "root")
    guarded.call(KV + "DeleteRange", pb.DeleteRangeRequest(key=first.key), "both").answer  # noqa: B018
    guarded.plain.settle()
    assert second.status is not None
    assert second.status[1] == errors.PermissionDenied.text
    left = guarded.call(KV + "Range", pb.RangeRequest(key=b"kl/", range_end=b"kl0"), "root").answer
    assert left.count == 0


def test_observer_gets_no_updates_after_losing_permission(guarded: Guarded) -> None:
    observe = guarded.plain.start(
        "/v3electionpb.Election/Observe", pb.LeaderRequest(name=b"k"), guarded.metadata("reader")
    )
    guarded.plain.settle()
    guarded.ask("UserRevokeRole", pb.AuthUserRevokeRoleRequest(name="reader", role="read"), "root")
    assert put(guarded, b"k/1", "root") == (0, "")
    assert observe.sent == []
    assert observe.status is not None
    assert observe.status[1] == errors.PermissionDenied.text


# Guessing passwords.


def test_repeated_failures_increase_the_delay_up_to_a_limit() -> None:
    attempts, now = Attempts(), 0.0
    waits = []
    for _ in range(FREE_FAILURES + 20):
        wait = attempts.wait_s("u", "10.0.0.1:1", now)
        waits.append(round(wait, 3))
        now += wait
        attempts.failed("u", "10.0.0.1:1", now)
    assert waits[:FREE_FAILURES] == [0] * FREE_FAILURES
    assert waits[FREE_FAILURES : FREE_FAILURES + 4] == [0.1, 0.2, 0.4, 0.8]
    assert waits[-1] == LONGEST_WAIT_S
    assert attempts.wait_s("other", "10.0.0.1:9", now) > 0, "the same peer, from another port"
    assert attempts.wait_s("other", "10.0.0.2:1", now) == 0
    assert attempts.wait_s("u", "10.0.0.2:1", now) > 0, "the same user, from elsewhere"
    assert attempts.wait_s("u", "10.0.0.1:1", now + 10_000) == 0


def test_concurrent_attempts_are_delayed_in_sequence() -> None:
    attempts = Attempts()
    for _ in range(FREE_FAILURES + 1):
        attempts.failed("u", "p", 0.0)
    assert [round(attempts.wait_s("u", "p", 0.0), 3) for _ in range(3)] == [0.2, 0.4, 0.6]


def test_delay_is_bounded_for_any_number_of_attempts(guarded: Guarded) -> None:
    """A user under attack, or all users behind one proxy, must wait but can sign in; further calls are refused."""
    for _ in range(FREE_FAILURES + 20):
        sign_in(guarded, "writer", "wrong")
        guarded.plain.run(LONGEST_WAIT_S)
    guarded.plain.run(0.2)  # the last one has ended too
    calls = [sign_in(guarded, "writer", "writer", f"10.1.{n}.1:1") for n in range(WAITING_MAX + 3)]
    refused = [call for call in calls if call.status == status(errors.RequestTooManyRequests)]
    assert len(refused) == 3
    guarded.plain.run(LONGEST_WAIT_S + 0.2)
    assert [call.status for call in calls if call not in refused] == [(0, "")] * WAITING_MAX
    assert sign_in(guarded, "writer", "writer", "10.2.2.2:1").status == (0, "")


def test_correct_password_resets_the_user_but_not_the_address() -> None:
    attempts = Attempts()
    for _ in range(FREE_FAILURES):
        attempts.failed("u", "p", 0.0)
    attempts.succeeded("u", "p:1")
    assert attempts.wait_s("u", "elsewhere", 0.0) == 0
    assert attempts.wait_s("other", "p:2", 0.0) > 0


def test_repeated_failures_are_logged_once_without_secrets(guarded: Guarded) -> None:
    logged: list[tuple[str, object, object]] = []
    guarded.plain.member.host.warn = lambda event, **shown: logged.append((event, shown["user"], shown["client"]))
    for name, peer in (("writer", "10.0.0.1:1"), ("secret", "10.0.0.2:2")):
        for _ in range(FREE_FAILURES + 1):
            sign_in(guarded, name, "wrong", peer)
        guarded.plain.run(LONGEST_WAIT_S)
    assert logged == [("sign_ins_delayed", "writer", "10.0.0.1:1"), ("sign_ins_delayed", "unknown", "10.0.0.2:2")]


@pytest.mark.parametrize("passwords_elsewhere", [False, True])
def test_refused_check_counts_as_a_failure_only_if_it_may_have_tested_a_guess(guarded, passwords_elsewhere):
    logged = []
    guarded.plain.member.host.warn = lambda event, **_: logged.append(event)
    guarded.port.passwords_elsewhere = passwords_elsewhere
    guarded.port.verify = lambda _user, _kept, _password, done, _is_cancelled: done(errors.RequestTooManyRequests())
    for _ in range(FREE_FAILURES):
        sign_in(guarded, "writer", "writer", "10.0.0.1:1")
    assert logged == ["sign_ins_delayed"] * passwords_elsewhere


def test_login_that_a_full_queue_refuses_is_no_failure_with_external_passwords(guarded, monkeypatch):
    monkeypatch.setattr("trimaran.runtime.access.passwords.WAITING_MAX", 0)
    guarded.port.passwords_elsewhere = True
    guarded.port.verify = PasswordChecks(SimpleNamespace(passwords=None, elsewhere=object()), None, None, None).verify
    for _ in range(FREE_FAILURES + 1):  # a delayed one would have no status yet
        assert sign_in(guarded, "writer", "writer", "10.0.0.1:1").status == status(errors.RequestTooManyRequests)


def test_known_user_is_not_delayed_by_others_at_the_same_address(guarded: Guarded) -> None:
    """Their host or proxy may have a program with an old password."""
    assert sign_in(guarded, "writer", "writer", "10.0.0.1:1").status == (0, "")
    for _ in range(FREE_FAILURES + 20):
        sign_in(guarded, "reader", "old", "10.0.0.1:2")
        guarded.plain.run(LONGEST_WAIT_S)
    guarded.plain.run(0.2)  # the last one has ended too
    waiting = [sign_in(guarded, "reader", "old", "10.0.0.1:3") for _ in range(WAITING_MAX)]
    assert [call.status for call in waiting] == [None] * WAITING_MAX
    assert sign_in(guarded, "writer", "writer", "10.0.0.1:4").status == (0, "")


def test_failure_records_are_bounded() -> None:
    attempts = Attempts()
    for n in range(REMEMBERED_MAX + 100):
        attempts.failed(f"u{n}", f"10.0.{n}:1", 0.0)
        attempts.succeeded(f"other{n}", f"10.0.{n}:1")
    assert len(attempts._users) == len(attempts._peers) == len(attempts._at_home) == REMEMBERED_MAX


def test_delayed_sign_in_is_not_checked_early(guarded: Guarded) -> None:
    for _ in range(FREE_FAILURES):
        assert sign_in(guarded, "writer", "wrong").status == status(errors.AuthFailed)
    looked_at = len(guarded.port.verified)
    call = sign_in(guarded, "writer", "writer", "10.9.9.9:1")
    assert call.status is None
    assert len(guarded.port.verified) == looked_at
    guarded.plain.run(0.3)
    assert call.status == (0, "")
