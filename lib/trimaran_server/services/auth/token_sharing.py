"""Shares tokens between members, so that a token issued by one member is valid at all of them.

etcd writes its simple tokens into the log. Here members send them to each other as peer RPCs. The client gets
its token once the other members have responded, or after WAIT_S if some do not. A member that has missed a token
asks for it when it is used (token_lookup.py).

Invariant: a member never accepts a token that is void by a change it has already applied. The message has the auth
revision and a digest of the password hash that was checked. The token is refused if the password has changed, the user
was deleted, or auth was off in between.
"""

from __future__ import annotations

from collections.abc import Generator
from functools import partial
from hashlib import sha256
from struct import Struct, error
from typing import Any

from trimaran.api.errors import ApiError, AuthOldRevision, InvalidAuthToken
from trimaran.member.access.authorization import AccessControl
from trimaran.member.base.steps import Wait
from trimaran.member.parts.peer_rpc_codec import PeerMethod
from trimaran.member.waits import current, serve_peers
from trimaran_server.broadcast import ask_each, linked_peers

#: How long a sign-in or a lookup waits for members that do not respond, in seconds.
WAIT_S = 0.5

_HEAD = Struct(">Q32sHH")  # auth revision, digest of the stored password hash, lengths of user and token


class TokenSharing:
    def __init__(self, access: AccessControl) -> None:
        self._access = access
        self._member = access.member
        self._port = access.callers.port
        #: The user, revision and digest of each token that waits for this member to catch up.
        self._early: dict[str, tuple[str, int, bytes]] = {}
        access.callers.guard(self)
        serve_peers(access.member, PeerMethod.TOKEN_GIVEN, self._learn)

    def share(self, token: str, user: str, revision: int) -> Generator[Wait, Any, None]:
        """Send a new token to the other members, and wait for their responses."""
        member = self._member
        others = linked_peers(member)
        if not others or not self._port.tokens_local:
            return
        name, text = user.encode(), token.encode()
        body = _HEAD.pack(revision, self._digest(user), len(name), len(text)) + name + text
        yield partial(ask_each, member, others, PeerMethod.TOKEN_GIVEN, body, WAIT_S)

    def _learn(self, body: bytes) -> Generator[Wait, Any, bytes]:
        """Accept a token from another member. Raises ApiError if it is void as far as this member knows."""
        member = self._member
        user, token, revision, digest = _read(body)
        if member.has_just_resumed:  # it may have expired meanwhile, so it is left to a lookup
            return b""
        if not self._holds(user, revision, digest):
            # This member may lag behind and not know the user yet.
            self._early[token] = user, revision, digest
            failure: ApiError | None = yield current(member)
            if self._early.pop(token, None) is None:  # adopted already
                return b""
            if failure is not None:
                raise failure
            if not self._holds(user, revision, digest):
                raise AuthOldRevision
        self._port.adopt(token, user, revision)
        return b""

    def auth_changed(self) -> None:
        """Adopt early tokens that are now valid: a request with one may catch up before `_learn` does."""
        for token, (user, revision, digest) in list(self._early.items()):
            if self._holds(user, revision, digest):
                del self._early[token]
                self._port.adopt(token, user, revision)

    def _holds(self, user: str, revision: int, digest: bytes) -> bool:
        access = self._access
        if self._member.has_just_resumed:  # it was paused while it caught up
            return False
        return access.identifies and revision >= access.callers.voided_at and self._digest(user) == digest

    def _digest(self, user: str) -> bytes:
        """Digest of the user's password hash; the hash itself is not sent. A deleted user has a different digest."""
        known = self._member.machine.auth.user(user)
        return sha256(b"\0" if known is None else b"\1" + known.password).digest()


def _read(body: bytes) -> tuple[str, str, int, bytes]:
    try:
        revision, digest, name_bytes, token_bytes = _HEAD.unpack_from(body)
        name, token = body[_HEAD.size : _HEAD.size + name_bytes], body[_HEAD.size + name_bytes :]
        if len(token) != token_bytes:
            raise InvalidAuthToken
        return name.decode(), token.decode(), revision, digest
    except (error, UnicodeDecodeError):
        raise InvalidAuthToken from None
