"""Users, roles and permissions: `client.auth`.

The client keeps no password after the request: none appears in a result, an error or a log line. With auth enabled,
only root may use this API, except for `authenticate`, `status` and a user's queries about itself. An embedded node has
root's privileges.
"""

from __future__ import annotations

from trimaran.api import messages as pb
from trimaran_client.calls.backend import ServiceCalls
from trimaran_client.data.requests import KeyLike
from trimaran_client.data.values_auth import AuthStatus, Permission, PermissionKind, key_bounds


class Auth(ServiceCalls):
    _SERVICE = "/etcdserverpb.Auth/"

    # -- enabling and logging in

    async def enable(self) -> None:
        """Check the permissions of every request from now on.

        >>> store.auth.user_add("root", "change-me")
        >>> store.auth.user_grant_role("root", "root")
        >>> store.auth.enable()

        Raises RootUserNotExist or RootRoleNotExist unless the user `root` exists, and has the role `root`.
        """
        await self._call("AuthEnable", pb.AuthEnableRequest())

    async def disable(self) -> None:
        """Stop checking permissions. Users and roles are kept."""
        await self._call("AuthDisable", pb.AuthDisableRequest())

    async def status(self) -> AuthStatus:
        """Whether auth is enabled. Needs etcd 3.5; older servers raise StatusError with code UNIMPLEMENTED."""
        response = pb.AuthStatusResponse.FromString(await self._call("AuthStatus", pb.AuthStatusRequest()))
        return AuthStatus(response.enabled, response.authRevision)

    async def authenticate(self, name: str, password: str) -> str:
        """Log in; returns a token for the metadata of calls. Raises AuthFailed, AuthNotEnabled.

        Not needed with `trimaran.connect(user=...)`, which logs in automatically.
        """
        request = pb.AuthenticateRequest(name=name, password=_checked(name, password))
        response = await self._call("Authenticate", request)
        return pb.AuthenticateResponse.FromString(response).token

    # -- users

    async def user_add(self, name: str, password: str | None = None, *, no_password: bool = False) -> None:
        """Add a user without roles. Raises UserAlreadyExist if the name is taken.

        >>> store.auth.user_add("ada", "change-me")

        With `no_password`, the user logs in by certificate, or with a password that a server plugin
        verifies.
        """
        if (password is None) is not no_password:
            raise ValueError(f"user {name!r}: pass either a password or no_password=True")
        request = pb.AuthUserAddRequest(name=name, options=pb.UserAddOptions(no_password=no_password))
        if password is not None:
            request.password = _checked(name, password)
        await self._call("UserAdd", request)

    async def user_delete(self, name: str) -> None:
        await self._call("UserDelete", pb.AuthUserDeleteRequest(name=name))

    async def user_get(self, name: str) -> tuple[str, ...]:
        """The user's roles. Raises UserNotFound."""
        response = await self._call("UserGet", pb.AuthUserGetRequest(name=name))
        return tuple(pb.AuthUserGetResponse.FromString(response).roles)

    async def user_list(self) -> tuple[str, ...]:
        response = await self._call("UserList", pb.AuthUserListRequest())
        return tuple(pb.AuthUserListResponse.FromString(response).users)

    async def user_change_password(self, name: str, password: str) -> None:
        """Change the password. The user's current tokens become invalid."""
        request = pb.AuthUserChangePasswordRequest(name=name, password=_checked(name, password))
        await self._call("UserChangePassword", request)

    async def user_grant_role(self, name: str, role: str) -> None:
        """Give a user the permissions of a role. Raises UserNotFound or RoleNotFound.

        >>> store.auth.user_add("ada", "change-me")
        >>> store.auth.role_add("app")
        >>> store.auth.user_grant_role("ada", "app")
        """
        await self._call("UserGrantRole", pb.AuthUserGrantRoleRequest(user=name, role=role))

    async def user_revoke_role(self, name: str, role: str) -> None:
        """Raises RoleNotGranted."""
        await self._call("UserRevokeRole", pb.AuthUserRevokeRoleRequest(name=name, role=role))

    # -- roles

    async def role_add(self, role: str) -> None:
        """Add a role without permissions. Raises RoleAlreadyExist."""
        await self._call("RoleAdd", pb.AuthRoleAddRequest(name=role))

    async def role_delete(self, role: str) -> None:
        """Delete the role, and revoke it from all users that have it."""
        await self._call("RoleDelete", pb.AuthRoleDeleteRequest(role=role))

    async def role_get(self, role: str) -> tuple[Permission, ...]:
        """The role's permissions. Raises RoleNotFound."""
        response = await self._call("RoleGet", pb.AuthRoleGetRequest(role=role))
        return tuple([_permission(each) for each in pb.AuthRoleGetResponse.FromString(response).perm])

    async def role_list(self) -> tuple[str, ...]:
        response = await self._call("RoleList", pb.AuthRoleListRequest())
        return tuple(pb.AuthRoleListResponse.FromString(response).roles)

    async def role_grant_permission(self, role: str, permission: Permission) -> None:
        """Let a role use a key or range.

        >>> store.auth.role_add("app")
        >>> store.auth.role_grant_permission("app", trimaran.client.Permission.readwrite("app/", prefix=True))

        It replaces the permission for exactly that key or range. Others stay, even if their ranges overlap.
        Raises RoleNotFound.
        """
        granted = pb.Permission(
            permType=permission.kind.value,
            key=permission.key,
            range_end=permission.end or b"",
        )
        await self._call("RoleGrantPermission", pb.AuthRoleGrantPermissionRequest(name=role, perm=granted))

    async def role_revoke_permission(
        self, role: str, key: KeyLike, end: KeyLike | None = None, *, prefix: bool = False
    ) -> None:
        """Remove the permission for exactly this key or range. Raises PermissionNotGranted if there is none."""
        start, stop = key_bounds(key, end, prefix=prefix)
        request = pb.AuthRoleRevokePermissionRequest(role=role, key=start, range_end=stop or b"")
        await self._call("RoleRevokePermission", request)


def _checked(name: str, password: str) -> str:
    """Check the password here, because the encoder's own errors would show it."""
    if not isinstance(password, str):
        raise TypeError(f"the password of user {name!r} must be str, not {type(password).__name__}")
    try:
        password.encode()
    except UnicodeEncodeError:
        pass
    else:
        return password
    raise ValueError(f"the password of user {name!r} is not valid text: it contains a lone surrogate")


def _permission(permission: pb.Permission) -> Permission:
    return Permission(PermissionKind(permission.permType), permission.key, permission.range_end or None)
