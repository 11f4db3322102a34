"""etcd's Auth service: manages users, roles and permissions, and signs users in. The kernel enforces the permissions.

Changes go through the log. Passwords are hashed first, and only the hash is logged. A password is checked outside the
log and the loop, so the result counts only if the user's hash is still the same afterwards: the password may have
changed during the check, or be newer on another member (etcd's design document calls it time-of-check to time-of-use).
Source: etcd server/etcdserver/v3_server.go, api/v3rpc/auth.go (behaviour).
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable, Generator, Mapping
from functools import partial
from typing import Any

from trimaran.api import errors
from trimaran.api.errors import ApiError
from trimaran.api.messages import (
    AuthDisableRequest,
    AuthEnableRequest,
    AuthenticateRequest,
    AuthenticateResponse,
    AuthRoleAddRequest,
    AuthRoleDeleteRequest,
    AuthRoleGetRequest,
    AuthRoleGrantPermissionRequest,
    AuthRoleListRequest,
    AuthRoleRevokePermissionRequest,
    AuthStatusRequest,
    AuthStatusResponse,
    AuthUserAddRequest,
    AuthUserChangePasswordRequest,
    AuthUserDeleteRequest,
    AuthUserGetRequest,
    AuthUserGrantRoleRequest,
    AuthUserListRequest,
    AuthUserRevokeRoleRequest,
)
from trimaran.member.access.auth_port import NotChecked
from trimaran.member.base.steps import Resume, Steps, Wait
from trimaran.member.waits import become_current, later
from trimaran.state.auth import HASH_BYTES_MAX, NAME_BYTES_MAX, AuthState
from trimaran.state.entry import Kind
from trimaran_server.pipeline.call import ServedCall
from trimaran_server.pipeline.long_calls import reply_now, run_for, when_current
from trimaran_server.pipeline.pipeline import Handler, Pipeline
from trimaran_server.services.auth.attempts import Attempts
from trimaran_server.services.auth.token_lookup import TokenLookup
from trimaran_server.services.auth.token_revocation import REVOKE_PATH, TokenRevocation
from trimaran_server.services.auth.token_sharing import TokenSharing

SERVICE = "/etcdserverpb.Auth/"
#: Sign-ins in progress at a time, including waiting ones; each holds a name and a password.
SIGN_INS_MAX = 1_000

#: Requests that are proposed unchanged.
_PLAIN: Mapping[str, Kind] = {
    "AuthEnable": Kind.AUTH_ENABLE,
    "AuthDisable": Kind.AUTH_DISABLE,
    "UserDelete": Kind.USER_DELETE,
    "UserGrantRole": Kind.USER_GRANT_ROLE,
    "UserRevokeRole": Kind.USER_REVOKE_ROLE,
    "RoleAdd": Kind.ROLE_ADD,
    "RoleDelete": Kind.ROLE_DELETE,
    "RoleGrantPermission": Kind.ROLE_GRANT_PERMISSION,
    "RoleRevokePermission": Kind.ROLE_REVOKE_PERMISSION,
}
_Plain = (
    AuthEnableRequest
    | AuthDisableRequest
    | AuthUserDeleteRequest
    | AuthUserGrantRoleRequest
    | AuthUserRevokeRoleRequest
    | AuthRoleAddRequest
    | AuthRoleDeleteRequest
    | AuthRoleGrantPermissionRequest
    | AuthRoleRevokePermissionRequest
)


def handlers(pipeline: Pipeline) -> Mapping[str, Handler]:
    service = AuthService(pipeline)
    named: dict[str, Handler] = {
        "AuthStatus": service.status,
        "Authenticate": service.authenticate,
        "UserAdd": service.user_add,
        "UserChangePassword": service.user_change_password,
        "UserGet": service.user_get,
        "UserList": service.user_list,
        "RoleGet": service.role_get,
        "RoleList": service.role_list,
        **{name: partial(service.change, kind) for name, kind in _PLAIN.items()},
    }
    revocation = TokenRevocation(pipeline.access)
    return {SERVICE + name: handle for name, handle in named.items()} | {REVOKE_PATH: revocation.revoke}


class AuthService:
    def __init__(self, pipeline: Pipeline) -> None:
        self._member = pipeline.member
        self._callers = pipeline.callers
        self._port = pipeline.callers.port
        self._attempts = Attempts()
        self._sharing = TokenSharing(pipeline.access)
        pipeline.access.find_token = TokenLookup(pipeline.access).find
        self._signing_in = 0

    # Changes.

    def change(self, kind: Kind, call: ServedCall, request: _Plain) -> None:
        if isinstance(request, AuthRoleAddRequest):
            _check_name(request.name)
        call.propose(kind, request.SerializeToString())

    def user_add(self, call: ServedCall, request: AuthUserAddRequest) -> None:
        _check_name(request.name)
        decided = AuthUserAddRequest(name=request.name, options=request.options)
        hashing = not request.options.no_password
        # A request with a hash instead of a password imports a user from another cluster.
        if hashing and not request.password and request.hashedPassword:
            decided.hashedPassword = _hash_from_elsewhere(request.hashedPassword)
            hashing = False
        password = request.password if hashing else None
        run_for(call, self._decide(call, Kind.USER_ADD, decided, password))

    def user_change_password(self, call: ServedCall, request: AuthUserChangePasswordRequest) -> None:
        """A user with neither password nor hash cannot sign in, as in etcd."""
        decided = AuthUserChangePasswordRequest(name=request.name)
        if not request.password:
            decided.hashedPassword = _hash_from_elsewhere(request.hashedPassword)
        run_for(call, self._decide(call, Kind.USER_CHANGE_PASSWORD, decided, request.password or None))

    def _decide(
        self,
        call: ServedCall,
        kind: Kind,
        decided: AuthUserAddRequest | AuthUserChangePasswordRequest,
        password: str | None,
    ) -> Steps:
        """Hash the password, then propose, so that every member stores the same hash."""
        if password is not None:
            kept: bytes | ApiError = yield partial(self._port.hash, password.encode())
            if isinstance(kept, ApiError):
                raise kept
            decided.hashedPassword = b64encode(kept).decode()
        call.propose(kind, decided.SerializeToString())

    # Reads.

    def status(self, call: ServedCall, _request: AuthStatusRequest) -> None:
        def read() -> None:
            auth = self._member.machine.auth
            reply_now(call, AuthStatusResponse(enabled=auth.enabled, authRevision=auth.revision))

        when_current(call, read)

    def user_get(self, call: ServedCall, request: AuthUserGetRequest) -> None:
        self._read(call, lambda auth: auth.user_body(request.name))

    def role_get(self, call: ServedCall, request: AuthRoleGetRequest) -> None:
        self._read(call, lambda auth: auth.role_body(request.role))

    def user_list(self, call: ServedCall, _request: AuthUserListRequest) -> None:
        self._read(call, AuthState.users_body)

    def role_list(self, call: ServedCall, _request: AuthRoleListRequest) -> None:
        self._read(call, AuthState.roles_body)

    def _read(self, call: ServedCall, body: Callable[[AuthState], bytes]) -> None:
        member = self._member
        when_current(call, lambda: call.reply(member.header(member.store.revision) + body(member.machine.auth)))

    # Signing in.

    def authenticate(self, call: ServedCall, request: AuthenticateRequest) -> None:
        if self._signing_in >= SIGN_INS_MAX:
            raise errors.RequestTooManyRequests
        run_for(call, self._authenticate(call, request.name, request.password.encode()))

    def _authenticate(self, call: ServedCall, name: str, password: bytes) -> Steps:
        member = self._member
        self._signing_in += 1
        try:
            yield from become_current(member)
            if member.machine.auth.user(name) is not None:  # an unknown name may be a password
                call.note("name", name)
            if not call.is_identified:
                raise errors.AuthNotEnabled
            if self._is_own_token(name, password):
                self._log_in(call, name, password.decode())
                return
            wait_s = self._attempts.wait_s(name, call.peer, member.timers.now)
            if wait_s > 0:
                with self._attempts.waiting(name, call.peer):
                    yield later(member, wait_s)
            yield from self._check_password(call, name, password)
            revision = member.machine.auth.revision
            token = self._port.issue(name, revision)
            yield from self._sharing.share(token, name, revision)
            self._log_in(call, name, token)
        finally:
            self._signing_in -= 1

    def _log_in(self, call: ServedCall, name: str, token: str) -> None:
        call.note("name", name)
        call.logged_in(token)
        reply_now(call, AuthenticateResponse(token=token))

    def _is_own_token(self, name: str, password: bytes) -> bool:
        """Whether the password is that user's valid JWT (e.g. from OIDC): most etcd clients can only send a password.

        The client gets the same token back: it keeps its groups, and does not live longer.
        """
        if not password.startswith(b"eyJ") or password.count(b".") != 2:
            return False
        token = password.decode()
        bearer = None if self._callers.is_revoked(token) else self._port.resolve(token)
        return bearer is not None and bearer[0] == name

    def _check_password(self, call: ServedCall, name: str, password: bytes) -> Generator[Wait, Any, None]:
        """Returns if the password is correct and was not changed during the check. Raises ApiError."""
        while True:
            kept = self._kept(name)
            good: bool | ApiError = yield partial(self._verify, call, name, kept, password)
            if isinstance(good, NotChecked):
                raise good.error
            if isinstance(good, ApiError):
                if self._port.passwords_elsewhere:  # it may have been a guess at a stored one, which is checked first
                    self._note_failure(name, call)
                raise good
            if not call.is_identified:
                raise errors.AuthNotEnabled
            if not good or kept is None:
                self._note_failure(name, call)
                raise errors.AuthFailed
            # Changes other than of the hash do not matter to this check.
            if self._kept(name) == kept:
                self._attempts.succeeded(name, call.peer)
                return

    def _verify(self, call: ServedCall, name: str, kept: bytes | None, password: bytes, resume: Resume) -> None:
        self._port.verify(name, kept, password, resume, lambda: call.cancelled)

    def _note_failure(self, name: str, call: ServedCall) -> None:
        member = self._member
        if self._attempts.failed(name, call.peer, member.timers.now):
            member.host.warn(
                "sign_ins_delayed",
                user=name if member.machine.auth.user(name) else "unknown",  # what is unknown may be a password
                client=call.peer,
                reason="many failed",
                next_step="check that client for a program with an outdated password",
            )

    def _kept(self, name: str) -> bytes | None:
        """The stored hash; empty if the password is elsewhere; None for an unknown user, whose check takes as long.

        Raises NoPasswordUser.
        """
        user = self._member.machine.auth.user(name)
        if user is None:
            return None
        if user.options.no_password:
            if not self._port.passwords_elsewhere:
                raise errors.NoPasswordUser
            return b""
        return user.password or None


def _check_name(name: str) -> None:
    if len(name.encode()) > NAME_BYTES_MAX:
        raise errors.InvalidAuthMgmt


def _hash_from_elsewhere(hashed: str) -> str:
    """The hash from its base64 form. Invalid base64 is refused when the entry is applied, as in etcd."""
    if len(hashed) > 2 * HASH_BYTES_MAX:
        raise errors.InvalidAuthMgmt
    return hashed
