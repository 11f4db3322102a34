"""Asks the other members for a token that this member has missed, or has lost with a restart or a snapshot.

A token that no member confirms within WAIT_S is refused. Otherwise, while a member is down, a client with an expired token
would never be told to log in again.

Invariant: a lookup never revives a revoked token. The other member catches up before it confirms the token, so it has
applied every change that this member had applied when it asked. After a further change here, the response is discarded.
"""

from __future__ import annotations

import re
from collections.abc import Generator
from functools import partial
from typing import Any, Final

from trimaran.api.errors import ApiError, TokenPending
from trimaran.member.access.authorization import AccessControl
from trimaran.member.base.steps import Resume, Steps, Wait, start
from trimaran.member.parts.peer_rpc_codec import PeerMethod
from trimaran.member.waits import current, serve_peers
from trimaran_users.token_sharing import WAIT_S

#: Anything else, such as a JWT or a Basic credential, may be another system's secret, and is not sent to other members.
_TOKEN: Final = re.compile(r"[A-Za-z0-9_-]{1,256}")
#: Anyone can cause lookups, so they must leave room for other peer RPCs. Over a shared log, each one is a write.
LOOKUPS_PER_S: Final = 50
_REVISION_BYTES: Final = 8


class TokenLookup:
    def __init__(self, access: AccessControl) -> None:
        self._member = access.member
        self._callers = access.callers
        self._port = access.callers.port
        #: The requests that wait for each token.
        self._waiting: dict[str, list[Resume]] = {}
        #: The end of the current second, its number of lookups, and the tokens that were not found in it.
        self._window_end = 0.0
        self._lookups = 0
        self._missing: set[str] = set()
        serve_peers(access.member, PeerMethod.TOKEN_LOOKUP, self._confirm)

    def find(self, token: str, resume: Resume) -> None:
        """Adopt the token if another member has it. `resume` gets None, or an ApiError that invites a retry."""
        self._advance_window()
        is_shared = self._port.tokens_local and _TOKEN.fullmatch(token) is not None
        if token in self._waiting:
            self._waiting[token].append(resume)
        elif is_shared and token not in self._missing and self._lookups < LOOKUPS_PER_S:
            self._lookups += 1
            self._waiting[token] = [resume]
            start(self._look_up(token))
        else:
            resume(None)

    def _advance_window(self) -> None:
        now = self._member.timers.now
        if now >= self._window_end:
            self._window_end, self._lookups, self._missing = now + 1.0, 0, set()

    def _look_up(self, token: str) -> Steps:
        generation = self._callers.generation
        # After a pause of the process, an old response may arrive before the timer runs.
        deadline = self._member.host.now() + 2 * WAIT_S
        bearer: tuple[str, int] | None = yield partial(self._ask_peers, token)
        error = self._member.stopped
        if bearer is None:
            self._advance_window()
            self._missing.add(token)
        elif generation == self._callers.generation and self._member.host.now() < deadline:
            self._port.adopt(token, *bearer)
        else:
            error = TokenPending()
        for resume in self._waiting.pop(token):
            resume(error)

    def _ask_peers(self, token: str, resume: Resume) -> None:
        """`resume` gets the first confirmation, or None."""
        member = self._member
        peers = [each.id for each in member.machine.members.all() if each.id in member.linked_since]
        if not peers:
            resume(None)
            return
        timer = member.timers.call_after(WAIT_S, partial(resume, None))

        def responded(peer: int, response: bytes | ApiError) -> None:
            peers.remove(peer)
            bearer = _decode(response)
            if bearer is not None or not peers:
                timer.cancel()
                resume(bearer)

        for peer in list(peers):
            member.peer_rpcs.call(peer, PeerMethod.TOKEN_LOOKUP, token.encode(), partial(responded, peer))

    def _confirm(self, body: bytes) -> Generator[Wait, Any, bytes]:
        token = body.decode(errors="replace")
        if self._port.resolve_local(token) is None:
            return b""
        failure: ApiError | None = yield current(self._member)
        if failure is not None:
            raise failure
        bearer = self._port.resolve_local(token)
        return b"" if bearer is None else bearer[1].to_bytes(_REVISION_BYTES) + bearer[0].encode()


def _decode(response: bytes | ApiError) -> tuple[str, int] | None:
    """The user and the auth revision of a confirmed token."""
    if isinstance(response, ApiError) or len(response) <= _REVISION_BYTES:
        return None
    try:
        return response[_REVISION_BYTES:].decode(), int.from_bytes(response[:_REVISION_BYTES])
    except UnicodeDecodeError:
        return None
