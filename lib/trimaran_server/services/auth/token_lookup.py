"""Asks the other members for a token that this member has missed, or has lost with a restart or a snapshot.

A token is queued, then sent in a batch, and then confirmed or missing, unless the lookup is interrupted. It is missing if
no member confirms it within WAIT_S. Without this timeout, while a member is down, a client with an expired token would never
be told to log in again.

Invariant: a lookup never revives a revoked token. The other member catches up before it confirms the token, so it has
applied every change that this member had applied when it asked. After a further change here, the response is discarded.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Generator
from functools import partial
from typing import Any, Final

from trimaran.api.errors import ApiError, LeaderChanged, RequestTooManyRequests, TokenPending
from trimaran.member.access.authorization import AccessControl
from trimaran.member.base.steps import Resume, Steps, Wait, start
from trimaran.member.parts.peer_rpc_codec import PeerMethod
from trimaran.member.waits import become_current, serve_peers
from trimaran_server.broadcast import ask_each, linked_peers
from trimaran_server.services.auth.token_sharing import WAIT_S

#: Anything else, such as a JWT or a Basic credential, may be another system's secret, and is not sent to other members.
_TOKEN: Final = re.compile(r"[A-Za-z0-9_-]{1,256}")
#: Anyone can cause lookups, so only one batch is sent per tick. Over a shared log, each one is a write.
BATCH_BYTES: Final = 16 * 1024
#: A missing token is remembered for this long, so that the requests of a stream do not each wait for a batch.
_MISSING_S: Final = 1.0
#: A request has one token per line. For each one that it confirms, a response has this header, the token and the user.
_HEADER: Final = struct.Struct(">QHH")  # auth revision, lengths of token and user


class TokenLookup:
    """Sends and serves lookups. It is an OpenCall, so that queued lookups fail when the member stops."""

    needs_state = False

    def __init__(self, access: AccessControl) -> None:
        self._member = access.member
        self._callers = access.callers
        self._port = access.callers.port
        #: The requests that wait for each queued or sent token.
        self._waiting: dict[str, list[Resume]] = {}
        #: The next batch. None while idle, when a token is sent immediately.
        self._queued: list[str] | None = None
        self._queued_bytes = 0
        self._missing: set[str] = set()
        serve_peers(access.member, PeerMethod.TOKEN_LOOKUP, self._confirm)
        access.member.register(self, needs_leader=False)

    def find(self, token: str, resume: Resume) -> None:
        """Adopt the token if another member has it. `resume` gets None, or an ApiError that invites a retry."""
        is_shared = self._port.tokens_local and _TOKEN.fullmatch(token) is not None
        if token in self._waiting:
            self._waiting[token].append(resume)
        elif not is_shared or token in self._missing or not linked_peers(self._member):
            resume(None)
        elif self._queued is None:
            self._waiting[token], self._queued = [resume], [token]
            self._send_queued()
        elif self._queued_bytes + len(token) < BATCH_BYTES:
            self._waiting[token] = [resume]
            self._queued.append(token)
            self._queued_bytes += len(token) + 1
        else:
            resume(TokenPending())

    def fail(self, error: ApiError) -> None:
        while self._queued:
            self._finish(self._queued.pop(), error)

    def _send_queued(self) -> None:
        batch, self._queued, self._queued_bytes = self._queued, None, 0
        if batch:
            self._queued = []
            self._member.timers.call_after(0.0, self._send_queued)  # the next tick
            start(self._look_up(batch))

    def _look_up(self, batch: list[str]) -> Steps:
        member, generation = self._member, self._callers.generation
        unconfirmed = dict.fromkeys(batch)
        # This deadline is exceeded only if the process pauses. A response may then be outdated.
        deadline = member.host.now() + WAIT_S + member.config.election_s

        def adopt(response: bytes) -> None:
            for token, user, revision in _decode(response):
                if token in unconfirmed:
                    del unconfirmed[token]
                    is_current = generation == self._callers.generation and member.host.now() < deadline
                    if is_current:
                        self._port.adopt(token, user, revision)
                    self._finish(token, None if is_current else TokenPending())

        body, peers = "\n".join(batch).encode(), linked_peers(member)
        results = yield partial(ask_each, member, peers, PeerMethod.TOKEN_LOOKUP, body, WAIT_S, on_response=adopt)
        # Other errors can persist at one member, so they must not keep clients from logging in again.
        is_interrupted = any(isinstance(each, (LeaderChanged, RequestTooManyRequests)) for each in results.values())
        is_conclusive = member.has_leader and not is_interrupted and member.host.now() < deadline
        if is_conclusive:
            self._missing.update(unconfirmed)
            member.timers.call_after(_MISSING_S, partial(self._missing.difference_update, unconfirmed))
        for token in unconfirmed:
            self._finish(token, None if is_conclusive else TokenPending())

    def _finish(self, token: str, error: ApiError | None) -> None:
        for resume in self._waiting.pop(token):
            resume(self._member.stopped or error)

    def _confirm(self, body: bytes) -> Generator[Wait, Any, bytes]:
        def resolve(token: str) -> tuple[str, int] | None:
            return None if self._callers.is_revoked(token) else self._port.resolve_local(token)

        known = [token for token in body.decode(errors="replace").split("\n") if resolve(token) is not None]
        if not known:
            return b""
        yield from become_current(self._member)
        return b"".join(_encode(token, *bearer) for token in known if (bearer := resolve(token)) is not None)


def _encode(token: str, user: str, revision: int) -> bytes:
    text, name = token.encode(), user.encode()
    return _HEADER.pack(revision, len(text), len(name)) + text + name


def _decode(response: bytes) -> list[tuple[str, str, int]]:
    """Each confirmed token, with its user and auth revision. A malformed response confirms none."""
    confirmed, end = [], 0
    try:
        while end < len(response):
            revision, token_bytes, name_bytes = _HEADER.unpack_from(response, end)
            token_at = end + _HEADER.size
            name_at = token_at + token_bytes
            end = name_at + name_bytes
            confirmed.append((response[token_at:name_at].decode(), response[name_at:end].decode(), revision))
    except (struct.error, UnicodeDecodeError):
        return []
    return confirmed if end == len(response) else []
