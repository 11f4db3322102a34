"""Users, roles, permissions and logging in, through the client's `auth` API."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from tests.lib.client.ends import End
from tests.lib.client.own_ends import OwnEnd
from trimaran.api import messages as pb
from trimaran_client import Auth, Client, Permission, PermissionKind, errors

pytestmark = pytest.mark.anyio

PASSWORD = "correct horse"


# -- users and roles, while auth is off


async def test_users_are_added_and_deleted(end: End) -> None:
    name, other = end.key("user"), end.key("other")
    async with end.connect() as client:
        await client.auth.user_add(name, PASSWORD)
        await client.auth.user_add(other, no_password=True)
        assert {name, other} <= set(await client.auth.user_list())
        assert await client.auth.user_get(name) == ()
        await client.auth.user_change_password(name, PASSWORD + " battery")
        with pytest.raises(errors.UserAlreadyExist):
            await client.auth.user_add(name, PASSWORD)
        with pytest.raises(errors.UserEmpty):
            await client.auth.user_add("", PASSWORD)
        await client.auth.user_delete(name)
        assert name not in await client.auth.user_list()
        for gone in (
            client.auth.user_get(name),
            client.auth.user_delete(name),
            client.auth.user_change_password(name, PASSWORD),
        ):
            with pytest.raises(errors.UserNotFound):
                await gone
        await client.auth.user_delete(other)


async def test_user_has_the_roles_it_was_granted(end: End) -> None:
    name, role = end.key("user"), end.key("role")
    async with end.connect() as client:
        await client.auth.user_add(name, PASSWORD)
        with pytest.raises(errors.RoleNotFound):
            await client.auth.user_grant_role(name, role)
        await client.auth.role_add(role)
        assert role in await client.auth.role_list()
        with pytest.raises(errors.RoleAlreadyExist):
            await client.auth.role_add(role)
        await client.auth.user_grant_role(name, role)
        assert await client.auth.user_get(name) == (role,)
        await client.auth.user_revoke_role(name, role)
        assert await client.auth.user_get(name) == ()
        with pytest.raises(errors.RoleNotGranted):
            await client.auth.user_revoke_role(name, role)
        await client.auth.user_grant_role(name, role)
        await client.auth.role_delete(role)
        assert await client.auth.user_get(name) == ()
        with pytest.raises(errors.RoleNotFound):
            await client.auth.role_get(role)
        await client.auth.user_delete(name)


async def test_role_has_the_permissions_it_was_granted(end: End) -> None:
    role = end.key("role")
    granted = [
        Permission.read("a"),
        Permission.write("b", "c"),
        Permission.readwrite("d/", prefix=True),
        Permission.read(b"e\xff", b"\0"),
    ]
    async with end.connect() as client:
        await client.auth.role_add(role)
        for permission in granted:
            await client.auth.role_grant_permission(role, permission)
        assert set(await client.auth.role_get(role)) == set(granted)
        await client.auth.role_grant_permission(role, Permission.readwrite("a"))
        assert set(await client.auth.role_get(role)) == {Permission.readwrite("a"), *granted[1:]}
        await client.auth.role_revoke_permission(role, "a")
        await client.auth.role_revoke_permission(role, "b", "c")
        await client.auth.role_revoke_permission(role, "d/", prefix=True)
        assert await client.auth.role_get(role) == (granted[3],)
        with pytest.raises(errors.PermissionNotGranted):
            await client.auth.role_revoke_permission(role, "a")
        for each in await client.auth.role_get(role):
            await client.auth.role_revoke_permission(role, each.key, each.end)
        assert await client.auth.role_get(role) == ()
        await client.auth.role_delete(role)


async def test_login_fails_if_auth_is_disabled(end: End) -> None:
    async with end.connect() as client:
        with pytest.raises(errors.AuthNotEnabled):
            await client.auth.authenticate("nobody", PASSWORD)
        with pytest.raises((errors.RootUserNotExist, errors.RootRoleNotExist)):
            await client.auth.enable()
        await no_status_before_3_5(end.is_etcd, client)


async def no_status_before_3_5(is_etcd: bool, client: Client, *, enabled: bool = False) -> None:
    if is_etcd:
        with pytest.raises(errors.StatusError, match="unknown method AuthStatus") as unknown:
            await client.auth.status()
        assert unknown.value.code is errors.StatusCode.UNIMPLEMENTED
    else:
        status = await client.auth.status()
        assert status.enabled is enabled
        assert status.revision > 0


# -- with auth on


@asynccontextmanager
async def as_root(own_end: OwnEnd, client: Client) -> AsyncIterator[Client]:
    """Auth is on in the block, with root, and alice who may read a/ and write b. An embedded node is root."""
    await client.auth.user_add("root", PASSWORD)
    await client.auth.role_add("root")
    await client.auth.user_grant_role("root", "root")
    await client.auth.user_add("alice", "her " + PASSWORD)
    await client.auth.role_add("reader")
    await client.auth.role_grant_permission("reader", Permission.read("a/", prefix=True))
    await client.auth.role_grant_permission("reader", Permission.write("b"))
    await client.auth.user_grant_role("alice", "reader")
    await client.auth.enable()
    if own_end.is_embedded:
        yield client
        await client.auth.disable()
        return
    async with own_end.connect(user="root", password=PASSWORD) as root:
        yield root
        await root.auth.disable()


async def test_user_has_the_permissions_of_its_roles(own_end: OwnEnd) -> None:
    async with own_end.open() as client:
        async with as_root(own_end, client) as root:
            await root.put("a/1", b"v")
            await no_status_before_3_5(own_end.is_etcd, root, enabled=True)
            token = await root.auth.authenticate("alice", "her " + PASSWORD)
            assert token
            with pytest.raises(errors.AuthFailed):
                await root.auth.authenticate("alice", PASSWORD)
            if not own_end.is_embedded:
                await alice_may(own_end)
        await client.put("b", b"everybody may, now that it is off")


async def alice_may(own_end: OwnEnd) -> None:
    async with own_end.connect(user="alice", password="her " + PASSWORD) as alice:
        assert await alice.get("a/1") is not None
        await alice.put("b", b"w")
        assert await alice.auth.user_get("alice") == ("reader",)
        assert len(await alice.auth.role_get("reader")) == 2
        for refused in (
            alice.put("a/1", b"w"),
            alice.get("b"),
            alice.auth.user_list(),
            alice.auth.user_get("root"),
            alice.auth.role_add("mine"),
            alice.auth.disable(),
        ):
            with pytest.raises(errors.PermissionDenied):
                await refused
        # etcd sends the text of its auth store here, which is not in its table of errors.
        with pytest.raises(
            errors.StatusError if own_end.is_etcd else errors.PermissionDenied, match="permission denied"
        ):
            await alice.maintenance.defragment()


async def test_anonymous_client_is_rejected_if_auth_is_enabled(own_end: OwnEnd) -> None:
    """Calls from the node's own process are allowed: it is trusted."""
    async with own_end.open() as client, as_root(own_end, client):
        if own_end.is_embedded:
            await client.put("k", b"v")
        else:
            with pytest.raises(errors.UserEmpty):
                await client.put("k", b"v")
            with pytest.raises(errors.UserEmpty):
                await client.auth.user_list()


# -- passwords, and values


async def test_user_add_requires_a_password_or_no_password_explicitly(end: End) -> None:
    async with end.connect() as client:
        with pytest.raises(ValueError, match="either a password or no_password"):
            await client.auth.user_add("u")
        with pytest.raises(ValueError, match="either a password or no_password") as both:
            await client.auth.user_add("u", PASSWORD, no_password=True)
        assert PASSWORD not in str(both.value)


class Refusing:
    """A backend that keeps the bytes of a request, and then fails."""

    def __init__(self) -> None:
        self.request = b""

    async def call(self, path: str, request: bytes, *, endpoint: str | None = None) -> bytes:
        self.request = request
        raise errors.PermissionDenied


@pytest.mark.parametrize("password", [b"s3cret", 53, "s3cret\udc80", None])
async def test_invalid_password_is_rejected_without_being_shown(password: Any) -> None:
    backend = Refusing()
    auth = Auth(backend)  # type: ignore[arg-type]
    for call in (auth.user_change_password("u", password), auth.authenticate("u", password)):
        with pytest.raises((TypeError, ValueError), match="password of user 'u'") as refused:
            await call
        shown = repr(refused.value) + repr(refused.value.__context__) + repr(refused.value.__cause__)
        assert "s3cret" not in shown
        assert "53" not in shown
    assert backend.request == b""


async def test_password_appears_in_the_request_and_in_no_error(end: End) -> None:
    backend = Refusing()
    with pytest.raises(errors.PermissionDenied) as refused:
        await Auth(backend).user_add("u", "s3cret")  # type: ignore[arg-type]
    assert pb.AuthUserAddRequest.FromString(backend.request).password == "s3cret"
    assert "s3cret" not in repr(refused.value)
    async with end.connect() as client:
        with pytest.raises(errors.AuthNotEnabled) as off:
            await client.auth.authenticate("u", "s3cret")
        assert "s3cret" not in repr(off.value)


def test_permission_covers_a_key_a_range_or_a_prefix() -> None:
    assert Permission.read("k") == Permission(PermissionKind.READ, b"k", None)
    assert Permission.write(b"a", "b") == Permission(PermissionKind.WRITE, b"a", b"b")
    assert Permission.readwrite("a/", prefix=True) == Permission(PermissionKind.READWRITE, b"a/", b"a0")
    assert Permission.read("", prefix=True) == Permission(PermissionKind.READ, b"\0", b"\0")
    with pytest.raises(ValueError, match="end='b' with prefix=True"):
        Permission.read("a", "b", prefix=True)
