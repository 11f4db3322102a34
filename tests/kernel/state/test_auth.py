"""Users, roles and permissions: the rules for changes, and their effect on the auth revision."""

from __future__ import annotations

import random
from base64 import b64encode
from typing import Any

import pytest

from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.api.policy import Action, Verb
from trimaran.mvcc.batch import WriteBatch
from trimaran.state.auth import BUCKET, MEMBER, NOBODY, ROLES_BUCKET, USERS_BUCKET, AuthState, Who
from trimaran.state.entry import Kind, encode_entry
from trimaran.state.machine import ApplyResult, Machine
from trimaran_memory.state import MemoryState

READ, WRITE, READWRITE = pb.Permission.READ, pb.Permission.WRITE, pb.Permission.READWRITE


class Bench:
    """A machine to which entries are applied."""

    def __init__(self) -> None:
        self.state = MemoryState()
        self.machine = loaded(self.state)

    @property
    def auth(self) -> AuthState:
        return self.machine.auth

    def outcome(self, kind: Kind, request: Any, who: Who = MEMBER) -> ApplyResult:
        payload = encode_entry(kind, 1, request.SerializeToString(), user=who.user.encode(), auth_revision=who.revision)
        return self.machine.apply(self.machine.applied_index + 1, 1, payload)

    def do(self, kind: Kind, request: Any, who: Who = MEMBER) -> None:
        error = self.outcome(kind, request, who).error
        assert error is None, error

    def refused(self, kind: Kind, request: Any, who: Who = MEMBER) -> type:
        """Return the error's type; a refused request must change nothing."""
        before = self.content(), self.auth.revision
        error = self.outcome(kind, request, who).error
        assert error is not None, f"{kind.name} was done"
        assert (self.content(), self.auth.revision) == before
        return type(error)

    def content(self) -> dict[str, list[tuple[bytes, bytes]]]:
        """All auth data in the store."""
        batch = self.machine.take_batch()
        self.state.commit(batch)
        self.machine.store.committed(batch)
        return {bucket: list(self.state.scan(bucket)) for bucket in (BUCKET, USERS_BUCKET, ROLES_BUCKET)}

    def user(self, name: str, *roles: str, hashed: bytes = b"h") -> None:
        self.do(Kind.USER_ADD, pb.AuthUserAddRequest(name=name, hashedPassword=b64encode(hashed).decode()))
        for role in roles:
            self.do(Kind.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user=name, role=role))

    def role(self, name: str, *permissions: pb.Permission) -> None:
        self.do(Kind.ROLE_ADD, pb.AuthRoleAddRequest(name=name))
        for permission in permissions:
            self.do(Kind.ROLE_GRANT_PERMISSION, pb.AuthRoleGrantPermissionRequest(name=name, perm=permission))

    def enable(self) -> None:
        self.user("root", "root")
        self.do(Kind.AUTH_ENABLE, pb.AuthEnableRequest())

    def who(self, user: str) -> Who:
        return Who(user, self.auth.revision)


def loaded(state: MemoryState) -> Machine:
    machine = Machine(state)
    for _ in machine.load_slices():
        pass
    return machine


@pytest.fixture
def bench() -> Bench:
    return Bench()


def permission(kind: int, key: bytes, end: bytes = b"") -> pb.Permission:
    return pb.Permission(permType=kind, key=key, range_end=end)


def test_only_effective_changes_raise_the_auth_revision(bench: Bench) -> None:
    add_user = pb.AuthUserAddRequest(name="u")
    grant = pb.AuthUserGrantRoleRequest(user="u", role="r")
    perm = pb.AuthRoleGrantPermissionRequest(name="r", perm=permission(READ, b"k"))
    steps: list[tuple[Kind, Any, int]] = [
        (Kind.USER_ADD, add_user, 2),
        (Kind.ROLE_ADD, pb.AuthRoleAddRequest(name="r"), 3),
        (Kind.USER_GRANT_ROLE, grant, 4),
        (Kind.USER_GRANT_ROLE, grant, 4),
        (Kind.ROLE_GRANT_PERMISSION, perm, 5),
        (Kind.ROLE_GRANT_PERMISSION, perm, 6),
        (Kind.USER_CHANGE_PASSWORD, pb.AuthUserChangePasswordRequest(name="u", hashedPassword="aGg="), 7),
        (Kind.ROLE_REVOKE_PERMISSION, pb.AuthRoleRevokePermissionRequest(role="r", key=b"k"), 8),
        (Kind.USER_REVOKE_ROLE, pb.AuthUserRevokeRoleRequest(name="u", role="r"), 9),
        (Kind.ROLE_DELETE, pb.AuthRoleDeleteRequest(role="r"), 10),
        (Kind.USER_DELETE, pb.AuthUserDeleteRequest(name="u"), 11),
        (Kind.USER_ADD, pb.AuthUserAddRequest(name="root"), 12),
        (Kind.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user="root", role="root"), 13),
        (Kind.AUTH_ENABLE, pb.AuthEnableRequest(), 13),
        (Kind.AUTH_ENABLE, pb.AuthEnableRequest(), 13),
        (Kind.AUTH_DISABLE, pb.AuthDisableRequest(), 14),
        (Kind.AUTH_DISABLE, pb.AuthDisableRequest(), 14),
    ]
    for kind, request, revision in steps:
        bench.do(kind, request)
        assert bench.auth.revision == revision, kind.name


def test_invalid_change_is_refused_with_etcds_error(bench: Bench) -> None:
    bench.user("u")
    bench.role("r")
    cases: list[tuple[Kind, Any, type]] = [
        (Kind.AUTH_ENABLE, pb.AuthEnableRequest(), errors.RootUserNotExist),
        (Kind.USER_ADD, pb.AuthUserAddRequest(), errors.UserEmpty),
        (Kind.USER_ADD, pb.AuthUserAddRequest(name="u"), errors.UserAlreadyExist),
        (Kind.USER_ADD, pb.AuthUserAddRequest(name="v", hashedPassword="no base64!"), errors.NoPasswordUser),
        (Kind.USER_DELETE, pb.AuthUserDeleteRequest(name="x"), errors.UserNotFound),
        (Kind.USER_CHANGE_PASSWORD, pb.AuthUserChangePasswordRequest(name="x"), errors.UserNotFound),
        (Kind.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user="x", role="r"), errors.UserNotFound),
        (Kind.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user="u", role="x"), errors.RoleNotFound),
        (Kind.USER_REVOKE_ROLE, pb.AuthUserRevokeRoleRequest(name="x", role="r"), errors.UserNotFound),
        (Kind.USER_REVOKE_ROLE, pb.AuthUserRevokeRoleRequest(name="u", role="r"), errors.RoleNotGranted),
        (Kind.ROLE_ADD, pb.AuthRoleAddRequest(), errors.RoleEmpty),
        (Kind.ROLE_ADD, pb.AuthRoleAddRequest(name="r"), errors.RoleAlreadyExist),
        (Kind.ROLE_DELETE, pb.AuthRoleDeleteRequest(role="x"), errors.RoleNotFound),
        (Kind.ROLE_GRANT_PERMISSION, pb.AuthRoleGrantPermissionRequest(name="r"), errors.PermissionNotGiven),
        (Kind.ROLE_GRANT_PERMISSION, granting("r", b""), errors.InvalidAuthMgmt),
        (Kind.ROLE_GRANT_PERMISSION, granting("r", b"b", b"a"), errors.InvalidAuthMgmt),
        (Kind.ROLE_GRANT_PERMISSION, granting("x", b"k"), errors.RoleNotFound),
        (Kind.ROLE_REVOKE_PERMISSION, pb.AuthRoleRevokePermissionRequest(role="x", key=b"k"), errors.RoleNotFound),
        (
            Kind.ROLE_REVOKE_PERMISSION,
            pb.AuthRoleRevokePermissionRequest(role="r", key=b"k"),
            errors.PermissionNotGranted,
        ),
    ]
    for kind, request, expected in cases:
        assert bench.refused(kind, request) is expected, (kind.name, request)
    bench.user("root")
    assert bench.refused(Kind.AUTH_ENABLE, pb.AuthEnableRequest()) is errors.RootRoleNotExist


def granting(role: str, key: bytes, end: bytes = b"") -> pb.AuthRoleGrantPermissionRequest:
    return pb.AuthRoleGrantPermissionRequest(name=role, perm=permission(READ, key, end))


def test_root_stays_root_while_auth_is_on(bench: Bench) -> None:
    bench.role("root")
    bench.enable()
    takes_root_away: list[tuple[Kind, Any]] = [
        (Kind.USER_DELETE, pb.AuthUserDeleteRequest(name="root")),
        (Kind.USER_REVOKE_ROLE, pb.AuthUserRevokeRoleRequest(name="root", role="root")),
        (Kind.ROLE_DELETE, pb.AuthRoleDeleteRequest(role="root")),
    ]
    for kind, request in takes_root_away:
        assert bench.refused(kind, request, bench.who("root")) is errors.InvalidAuthMgmt
    bench.do(Kind.AUTH_DISABLE, pb.AuthDisableRequest(), bench.who("root"))
    for kind, request in reversed(takes_root_away):
        if kind is not Kind.USER_REVOKE_ROLE:  # deleting the role has already revoked it
            bench.do(kind, request)


def test_deleted_role_is_revoked_from_its_users(bench: Bench) -> None:
    for role in ("a", "b"):
        bench.role(role)
    bench.user("u", "b", "a")
    assert pb.AuthUserGetResponse.FromString(bench.auth.user_body("u")).roles == ["a", "b"]
    bench.do(Kind.ROLE_DELETE, pb.AuthRoleDeleteRequest(role="a"))
    assert pb.AuthUserGetResponse.FromString(bench.auth.user_body("u")).roles == ["b"]
    bench.role("a")
    assert not bench.auth.has_role("u", "a")


def test_deleted_role_is_revoked_from_exactly_its_present_users_after_a_restart(bench: Bench) -> None:
    bench.role("a")
    for user in ("kept", "revoked", "deleted"):
        bench.user(user, "a")
    bench.content()
    bench.machine = loaded(bench.state)
    bench.do(Kind.USER_REVOKE_ROLE, pb.AuthUserRevokeRoleRequest(name="revoked", role="a"))
    bench.do(Kind.USER_DELETE, pb.AuthUserDeleteRequest(name="deleted"))
    bench.do(Kind.ROLE_DELETE, pb.AuthRoleDeleteRequest(role="a"))
    users = [pb.User.FromString(value) for _, value in bench.content()[USERS_BUCKET]]
    assert {user.name: list(user.roles) for user in users} == {b"kept": [], b"revoked": []}


def test_a_permission_on_the_same_range_takes_the_place_of_the_first(bench: Bench) -> None:
    """Permissions with the same start key are listed in the order of their grants, as by etcd."""
    bench.role("r", permission(READ, b"k", b"l"), permission(READ, b"k"), permission(WRITE, b"k", b"l"))
    kept = pb.AuthRoleGetResponse.FromString(bench.auth.role_body("r")).perm
    assert [(each.key, each.range_end, each.permType) for each in kept] == [(b"k", b"l", WRITE), (b"k", b"", READ)]


@pytest.mark.parametrize("seed", range(5))
def test_changes_of_a_loaded_role_in_any_order_store_it_sorted(seed: int) -> None:
    """Members of earlier releases sort the whole role at each change, and must store the same bytes."""
    chance = random.Random(seed)
    ranges = [(b"%d" % key, end) for key in range(6) for end in (b"", b"y", b"z")]
    expected = [permission(READ, *each) for each in chance.choices(ranges, k=12)]
    auth, batch = AuthState(), WriteBatch()
    auth.load([], [], [(b"r", pb.Role(name=b"r", keyPermission=expected).SerializeToString())])
    for _ in range(100):
        key, end = chance.choice(ranges)
        same = [each for each in expected if (each.key, each.range_end) == (key, end)]
        if same and chance.random() < 0.5:
            revocation = pb.AuthRoleRevokePermissionRequest(role="r", key=key, range_end=end)
            auth.apply(Kind.ROLE_REVOKE_PERMISSION, revocation.SerializeToString(), batch)
            expected = [each for each in expected if each not in same]
        else:
            granted = permission(chance.choice([READ, WRITE]), key, end)
            grant = pb.AuthRoleGrantPermissionRequest(name="r", perm=granted)
            auth.apply(Kind.ROLE_GRANT_PERMISSION, grant.SerializeToString(), batch)
            if same:
                same[0].permType = granted.permType
            else:
                expected.append(granted)
        expected.sort(key=lambda each: each.key)
        assert batch.pairs["authRoles"][b"r"] == pb.Role(name=b"r", keyPermission=expected).SerializeToString()


@pytest.mark.source
def test_grant_visits_few_permissions_of_a_large_role(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    bench.role("r", *[permission(READ, b"%d" % number) for number in range(500)])
    visited = []
    monkeypatch.setattr("trimaran.state.auth._key_of", lambda each: visited.append(each) or each.key)
    bench.do(Kind.ROLE_GRANT_PERMISSION, pb.AuthRoleGrantPermissionRequest(name="r", perm=permission(READ, b"25a")))
    assert 0 < len(visited) <= 30


def test_a_user_without_a_password_keeps_none(bench: Bench) -> None:
    options = pb.UserAddOptions(no_password=True)
    bench.do(Kind.USER_ADD, pb.AuthUserAddRequest(name="u", hashedPassword="aGg=", options=options))
    bench.do(Kind.USER_CHANGE_PASSWORD, pb.AuthUserChangePasswordRequest(name="u", hashedPassword="aGg="))
    user = bench.auth.user("u")
    assert user is not None
    assert user.password == b""
    assert user.options.no_password


def test_tokens_are_invalidated_with_their_credentials(bench: Bench) -> None:
    bench.user("u")
    bench.role("r")
    bench.do(Kind.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user="u", role="r"))
    assert bench.auth.take_dead_tokens() == []
    bench.do(Kind.USER_CHANGE_PASSWORD, pb.AuthUserChangePasswordRequest(name="u"))
    bench.do(Kind.USER_DELETE, pb.AuthUserDeleteRequest(name="u"))
    bench.enable()
    bench.do(Kind.AUTH_DISABLE, pb.AuthDisableRequest())
    assert bench.auth.take_dead_tokens() == ["u", "u", None, None]


def test_auth_state_survives_a_restart(bench: Bench) -> None:
    bench.role("r", permission(READWRITE, b"a", b"c"))
    bench.user("u", "r")
    bench.enable()
    content = bench.content()
    again = loaded(bench.state).auth
    assert (again.enabled, again.revision) == (True, bench.auth.revision)
    again.check(Who("u", again.revision), Action(Verb.WRITE, "", b"a", b"c"))
    with pytest.raises(errors.PermissionDenied):
        again.check(Who("u", again.revision), Action(Verb.READ, "", b"c"))
    assert content[USERS_BUCKET]
    assert content[ROLES_BUCKET]


def test_entry_is_authorized_at_its_log_position(bench: Bench) -> None:
    """A request that was accepted may still be refused: permissions are checked again when the entry is applied."""
    bench.role("r", permission(READWRITE, b"k"))
    bench.user("u", "r")
    bench.enable()
    admitted = bench.who("u")
    put = pb.PutRequest(key=b"k")
    bench.do(Kind.PUT, put, admitted)
    bench.role("other")
    assert bench.refused(Kind.PUT, put, admitted) is errors.AuthOldRevision
    bench.do(Kind.PUT, put, bench.who("u"))
    bench.do(Kind.ROLE_REVOKE_PERMISSION, pb.AuthRoleRevokePermissionRequest(role="r", key=b"k"))
    assert bench.refused(Kind.PUT, put, bench.who("u")) is errors.PermissionDenied
    bench.do(Kind.USER_DELETE, pb.AuthUserDeleteRequest(name="u"))
    assert bench.refused(Kind.PUT, put, bench.who("u")) is errors.PermissionDenied


def test_request_from_before_auth_was_enabled_is_anonymous(bench: Bench) -> None:
    bench.do(Kind.PUT, pb.PutRequest(key=b"k"), NOBODY)
    bench.enable()
    for kind, request in (
        (Kind.PUT, pb.PutRequest(key=b"k")),
        (Kind.DELETE_RANGE, pb.DeleteRangeRequest(key=b"k")),
        (Kind.TXN, pb.TxnRequest(success=[pb.RequestOp(request_put=pb.PutRequest(key=b"k"))])),
        (Kind.COMPACT, pb.CompactionRequest(revision=1)),
        (Kind.LEASE_GRANT, pb.LeaseGrantRequest(ID=1, TTL=10)),
        (Kind.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=1)),
        (Kind.ALARM, pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, alarm=pb.AlarmType.NOSPACE, memberID=1)),
        (Kind.MEMBER_UPDATE, pb.MemberUpdateRequest(ID=1)),
        (Kind.AUTH_DISABLE, pb.AuthDisableRequest()),
        (Kind.USER_ADD, pb.AuthUserAddRequest(name="me")),
    ):
        assert bench.refused(kind, request, NOBODY) is errors.UserEmpty, kind.name
        assert bench.outcome(kind, request).error is None or kind in (Kind.MEMBER_UPDATE, Kind.LEASE_REVOKE, Kind.PUT)
        if not bench.auth.enabled:
            bench.do(Kind.AUTH_ENABLE, pb.AuthEnableRequest())
        bench.do(Kind.ALARM, pb.AlarmRequest(action=pb.AlarmRequest.DEACTIVATE, alarm=1, memberID=1))


def test_every_auth_change_requires_root(bench: Bench) -> None:
    bench.role("r", permission(READWRITE, b"\0", b"\0"))
    bench.user("u", "r")
    bench.enable()
    for kind in [kind for kind in Kind if 64 <= kind < 128]:
        payload = encode_entry(kind, 1, b"", user=b"u", auth_revision=bench.auth.revision)
        outcome = bench.machine.apply(bench.machine.applied_index + 1, 1, payload)
        assert isinstance(outcome.error, errors.PermissionDenied), kind.name
    assert bench.refused(Kind.ROLE_ADD, pb.AuthRoleAddRequest(name="x"), bench.who("gone")) is errors.UserNotFound


def test_lease_operations_need_permission_for_its_keys(bench: Bench) -> None:
    bench.role("r", permission(READWRITE, b"mine"))
    bench.user("u", "r")
    bench.enable()
    bench.do(Kind.LEASE_GRANT, pb.LeaseGrantRequest(ID=7, TTL=60), bench.who("u"))
    mine = pb.PutRequest(key=b"mine", lease=7)
    bench.do(Kind.PUT, mine, bench.who("u"))
    bench.do(Kind.PUT, pb.PutRequest(key=b"theirs", lease=7), bench.who("root"))
    assert bench.refused(Kind.PUT, mine, bench.who("u")) is errors.PermissionDenied
    assert bench.refused(Kind.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=7), bench.who("u")) is errors.PermissionDenied
    in_a_txn = pb.TxnRequest(
        success=[pb.RequestOp(request_txn=pb.TxnRequest(failure=[pb.RequestOp(request_put=mine)]))]
    )
    assert bench.refused(Kind.TXN, in_a_txn, bench.who("u")) is errors.PermissionDenied
    bench.do(Kind.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=7), bench.who("root"))


def test_inconsistent_auth_state_is_reported(bench: Bench) -> None:
    bench.role("r")
    bench.user("u", "r", "root")
    bench.enable()
    assert list(bench.auth.faults()) == []
    damaged = AuthState()
    broken = [
        pb.User(name=b"root", roles=["gone"]),
        pb.User(name=b"u", roles=["root", "r"]),
    ]
    damaged.load([(b"authEnabled", b"\1")], [(user.name, user.SerializeToString()) for user in broken], [])
    assert list(damaged.faults()) == [
        "user 'root' has roles that do not exist: gone",
        "user 'u' has its roles out of order: root, r",
        "user 'u' has roles that do not exist: r",
        "auth is on, but root does not have the role root",
    ]
