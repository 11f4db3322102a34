"""Identifies the caller from its token or its connection, and notifies long-lived readers when permissions change.

The permissions themselves are replicated state (state/auth.py), and the pipeline checks them.
Source: etcd server/auth/store.go, AuthInfoFromCtx (behaviour).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from hashlib import sha256
from typing import Final, Protocol

from trimaran.api.call import AsTask, Call, InProcess
from trimaran.api.errors import ApiError, AuthOldRevision, InvalidAuthToken, PermissionDenied
from trimaran.api.policy import TASK_PREFIX, Principal
from trimaran.member.access.auth_port import AuthPort
from trimaran.member.member import Member
from trimaran.state.auth import MEMBER, NAME_BYTES_MAX, NOBODY, Who

#: Metadata fields that carry a token: the one of gRPC clients, then the one of HTTP.
TOKEN_FIELDS: Final = ("token", "authorization")
_BEARER: Final = "bearer "
#: A connection's token is verified once per this interval. So it may be accepted this long after its expiry.
TOKENS_KEPT_S: Final = 0.05
_NO_GROUPS: Final[frozenset[str]] = frozenset()


class Guarded(Protocol):
    """A long-lived reader, such as a watch stream. It is notified when users or permissions have changed."""

    def auth_changed(self) -> None: ...


class _Verified:
    """A token, its caller, and the auth revision at which it was issued."""

    def __init__(self, field: str, who: Who, principal: Principal, given_at: int) -> None:
        self.field = field
        self.who = who
        self.principal = principal
        self.given_at = given_at


class CallerResolver:
    """Attributes:
    port: the auth plugins.
    voided_at: the auth revision at which all tokens were invalidated.
    generation: increases whenever users, roles or an authorizer's rules change.
    voided_generation: the last generation before all tokens were invalidated.
    revoked: the user of each revoked token, or the expiry of a signed one, by digest. The token plugin may still accept it.
    """

    def __init__(self, member: Member, port: AuthPort, monotonic: Callable[[], float]) -> None:
        self.port = port
        self.voided_at = 0
        self.generation = 0
        self.voided_generation = -1
        self.revoked: dict[str, str] = {}
        self._member = member
        self._monotonic = monotonic
        self._guarded: dict[Guarded, None] = {}
        #: The last token of each connection.
        self._verified: dict[str, _Verified] = {}
        self._verified_until = 0.0
        member.on_auth_changed = self.auth_changed

    def who(self, call: Call) -> Who:
        """The user of a call. Raises InvalidAuthToken; AuthOldRevision for a token older than the last auth change."""
        if isinstance(call, InProcess):
            return MEMBER
        auth = self._member.machine.auth
        if not auth.enabled:
            return NOBODY
        field = _token_field(call)
        if field is not None:
            return self._verify(field, call.peer).who
        if isinstance(call, AsTask):
            return MEMBER if call.needs_no_role else Who(call.user, auth.revision)
        user = self.port.identify(call)
        return NOBODY if not user else Who(_checked(user), auth.revision)

    def principal(self, call: Call) -> Principal:
        """The caller as plugins see it, whether or not auth is on. Raises like `who`."""
        if isinstance(call, InProcess):
            return Principal("", _NO_GROUPS, "embedded", call.peer)
        field = _token_field(call)
        if field is not None:
            return self._verify(field, call.peer).principal
        if isinstance(call, AsTask):
            return Principal(call.user, _NO_GROUPS, "task", call.peer)
        user = self.port.identify(call)
        if not user:
            return Principal("", _NO_GROUPS, "none", call.peer)
        return Principal(_checked(user), self.port.groups_of_caller(call), "connection", call.peer)

    def principal_or_anonymous(self, call: Call) -> Principal:
        """A caller with invalid credentials is anonymous here. Its authorization reports the error."""
        try:
            return self.principal(call)
        except ApiError:
            return Principal(address=call.peer)

    def may_be_new(self, call: Call) -> bool:
        """Whether the call's token, or its user, may be newer than this member's state."""
        field, auth = _token_field(call), self._member.machine.auth
        if field is None:
            return False
        try:
            token = self._verify(field, call.peer)
        except ApiError as error:
            # A signed token looks outdated until its user's password has been applied here.
            return isinstance(error, (InvalidAuthToken, AuthOldRevision))
        return token.given_at > auth.revision or (auth.enabled and auth.user(token.who.user) is None)

    def unknown_token(self, call: Call) -> str:
        """The call's token if the token plugin does not know it, and it was not revoked; otherwise an empty string."""
        field = _token_field(call)
        if field is not None and not self.is_revoked(_token(field)):
            try:
                self._verify(field, call.peer)
            except ApiError as error:
                if isinstance(error, InvalidAuthToken):
                    return _token(field)
        return ""

    def token_principal(self, token: str, peer: str) -> Principal:
        """Raises like `who`."""
        return self._verify(token, peer).principal

    def _verify(self, field: str, peer: str) -> _Verified:
        now = self._monotonic()
        if now >= self._verified_until:
            self._verified.clear()
            self._verified_until = now + TOKENS_KEPT_S
        kept = self._verified.get(peer)
        if kept is None or kept.field != field:
            token = _token(field)
            bearer = None if self.is_revoked(token) else self.port.resolve(token)
            if bearer is None or not bearer[0]:
                raise InvalidAuthToken
            user, given_at = bearer
            who = self._bearer(user, given_at)
            kept = _Verified(field, who, Principal(who.user, self.port.groups_of_token(token), "token", peer), given_at)
            self._verified[peer] = kept
        return kept

    def _bearer(self, user: str, given_at: int) -> Who:
        revision = self._member.machine.auth.revision
        if self.port.tokens_survive:
            return Who(_checked(user), revision)
        # The plugin cannot revoke such a token. So any auth change invalidates it.
        if given_at < revision:
            raise AuthOldRevision
        return Who(_checked(user), given_at)

    # Changes of permissions.

    def guard(self, guarded: Guarded) -> None:
        self._guarded[guarded] = None

    def unguard(self, guarded: Guarded) -> None:
        self._guarded.pop(guarded, None)

    def auth_changed(self, dead_tokens: Sequence[str | None]) -> None:
        """Drop the tokens of these users, where None stands for all, and `notify`."""
        for user in dead_tokens:
            if user is None:
                self.voided_at = self._member.machine.auth.revision
                self.voided_generation = self.generation
                self.port.forget_all()
            else:
                self.port.forget(user)
        self.notify()

    def notify(self) -> None:
        """Permissions may have changed. Long-lived readers learn it before they get further events."""
        self.generation += 1
        self._check_again()

    def is_revoked(self, token: str) -> bool:
        return bool(self.revoked) and not self.revoked.keys().isdisjoint(token_digests(token))

    def revoke(self, revoked: Mapping[str, str]) -> None:
        """Refuse the tokens with these digests from now on. The values are their users."""
        self.revoked.update(revoked)
        self._check_again()

    def forget_revoked(self, user: str, digests: Sequence[str]) -> None:
        """Drop these revocations of a user. So that their tokens stay invalid, all tokens of that user are dropped."""
        self.port.forget(user)
        for digest in digests:
            del self.revoked[digest]

    def _check_again(self) -> None:
        self._verified.clear()
        for guarded in list(self._guarded):
            if guarded in self._guarded:  # an earlier one may have closed its connection
                guarded.auth_changed()


def token_of(call: Call) -> str:
    """An empty string if it has none."""
    return _token(_token_field(call) or "")


def token_digest(token: str) -> str:
    return sha256(token.encode(errors="replace")).hexdigest()


def token_digests(token: str) -> list[str]:
    """Of the token, and of a JSON Web Token's signed part: anyone can derive a second valid signature with ECDSA."""
    if token.count(".") != 2:
        return [token_digest(token)]
    return [token_digest(token), token_digest(token.rpartition(".")[0])]


def _token_field(call: Call) -> str | None:
    for name in TOKEN_FIELDS:
        field = call.metadata.get(name)
        if field is not None:
            return field
    return None


def _token(field: str) -> str:
    return field[len(_BEARER) :].strip() if field[: len(_BEARER)].lower() == _BEARER else field


def _checked(user: str) -> str:
    """Raises PermissionDenied for a task's name, and for one that is too long for a log entry."""
    if user.startswith(TASK_PREFIX):
        raise PermissionDenied
    if len(user) > NAME_BYTES_MAX // 4 and len(user.encode(errors="replace")) > NAME_BYTES_MAX:
        raise PermissionDenied
    return user
