"""The Revoke RPC: a client logs out, and its token becomes invalid at every member.

Revocations live in the members' memory, so a signed token that has not expired works again after all have restarted.
A member sends a new revocation to the others immediately. Every member then repeats it to each other one until that has
confirmed it, and again on a new link, because the other may have restarted.

Invariant: a revocation is dropped only after all members have confirmed it. Otherwise one that has missed it could pass
the token back (token_lookup.py). That of a signed token is dropped only when the token has expired.
Messages have the digests of tokens, never the tokens.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from trimaran.api.errors import ApiError, StatusCode, StatusError
from trimaran.api.messages import RevokeTokenRequest, RevokeTokenResponse
from trimaran.member.access.authorization import AccessControl
from trimaran.member.access.callers import token_digest, token_of
from trimaran.member.base.steps import Resume, Steps
from trimaran.member.parts.peer_rpc_codec import PeerMethod
from trimaran.member.parts.peer_rpcs import Done
from trimaran_server.broadcast import ask_each
from trimaran_server.pipeline.call import ServedCall
from trimaran_server.pipeline.long_calls import reply_now, run_for
from trimaran_server.services.auth import signed_revocations

REVOKE_PATH: Final = "/trimaran.Tokens/Revoke"
#: How long a call waits for the other members, and how often a member repeats what they have not confirmed.
RESEND_S: Final = 2.0
#: How many revocations a member remembers that all have confirmed, how many others, and how many of signed tokens.
REVOKED_MAX: Final = 1_024
#: A user with fewer revoked signed tokens may add to twice that limit.
_FEW_TOKENS: Final = 16
_FULL: Final = "trimaran: too many logouts wait for a member that is down; this token stays valid until it expires"
_FULL_OF_SIGNED: Final = "trimaran: too many signed tokens are revoked; this token stays valid until it expires"
_UNKNOWN_KIND: Final = "trimaran: this kind of token cannot be revoked; it stays valid until it expires"


@dataclass
class _Peer:
    """The digests that another member has confirmed on its latest link."""

    linked_since: float | None
    confirmed: set[str] = field(default_factory=set)
    is_asked: bool = False


class TokenRevocation:
    def __init__(self, access: AccessControl) -> None:
        self._access = access
        self._member = access.member
        self._callers = access.callers
        self._peers: dict[int, _Peer] = {}
        self._is_resending = False
        access.member.peer_rpcs.serve(PeerMethod.TOKENS_REVOKED, self._learn)

    def revoke(self, call: ServedCall, _request: RevokeTokenRequest) -> None:
        run_for(call, self._revoke(call))

    def _revoke(self, call: ServedCall) -> Steps:
        callers = self._callers
        if callers.unknown_token(call.outer):
            error: ApiError | None = yield partial(self._access.wait_for_token, call.outer)
            if error is not None:
                raise error
        token = token_of(call.outer)
        user = callers.token_principal(token, call.peer).name  # raises for an invalid token
        if callers.port.resolve_local(token) is None:
            revoked = self._entries_of_signed(token, user)
        elif len(self._local_digests()) - len(self._confirmed_by_all()) >= REVOKED_MAX:
            raise StatusError(StatusCode.RESOURCE_EXHAUSTED, _FULL)
        else:
            revoked = {token_digest(token): user}
        self._keep(revoked)
        unconfirmed = yield partial(self._announce, revoked)
        reply_now(call, RevokeTokenResponse(unconfirmed=unconfirmed))

    def _entries_of_signed(self, token: str, user: str) -> dict[str, str]:
        """Raises ApiError. A full list refuses the logout, because dropping an entry would make its token valid again."""
        entries = signed_revocations.entries_of(token, user)
        if entries is None:
            raise StatusError(StatusCode.FAILED_PRECONDITION, _UNKNOWN_KIND)
        owners = filter(signed_revocations.is_signed, self._callers.revoked.values())
        users = Counter(map(signed_revocations.user_of, owners))
        # One user who fills the list must not keep all others from logging out.
        has_few = users[user] < _FEW_TOKENS * signed_revocations.ENTRIES_PER_TOKEN
        tokens_max = 2 * REVOKED_MAX if has_few else REVOKED_MAX
        if users.total() >= tokens_max * signed_revocations.ENTRIES_PER_TOKEN:
            raise StatusError(StatusCode.RESOURCE_EXHAUSTED, _FULL_OF_SIGNED)
        return entries

    def _learn(self, body: bytes, done: Done) -> None:
        self._keep(json.loads(body))
        done(b"")

    def _keep(self, revoked: Mapping[str, str]) -> None:
        if not self._is_resending:
            self._is_resending = True
            self._member.timers.call_after(RESEND_S, self._resend)
        self._callers.revoke(revoked)
        self._make_room()

    def _drop_expired(self) -> None:
        revoked = self._callers.revoked
        unix_s = self._member.host.unix_time()
        for digest, owner in list(revoked.items()):
            if signed_revocations.has_expired(owner, unix_s):
                del revoked[digest]

    def _make_room(self) -> None:
        """Drop revocations of the user with the most, whose other clients must then log in again."""
        revoked = self._callers.revoked
        while len(digests := self._confirmed_by_all()) > REVOKED_MAX:
            [(busiest, _)] = Counter(revoked[digest] for digest in digests).most_common(1)
            self._callers.forget_revoked(busiest, [digest for digest in digests if revoked[digest] == busiest])
        for peer in self._peers.values():
            peer.confirmed &= revoked.keys()

    def _local_digests(self) -> list[str]:
        """Those of tokens that live in the members' memory, oldest first."""
        return [digest for digest, owner in self._callers.revoked.items() if not signed_revocations.is_signed(owner)]

    def _confirmed_by_all(self) -> list[str]:
        confirmed = set(self._callers.revoked).intersection(*(peer.confirmed for peer in self._others().values()))
        return [digest for digest in self._local_digests() if digest in confirmed]

    def _others(self) -> dict[int, _Peer]:
        member = self._member
        ids = [each.id for each in member.machine.members.all() if each.id != member.id]
        self._peers = {each: self._peer(each) for each in ids}
        return self._peers

    def _peer(self, peer_id: int) -> _Peer:
        """What a member has confirmed still counts while it is down, but not on a new link."""
        linked_since, known = self._member.linked_since.get(peer_id), self._peers.get(peer_id)
        return known if known is not None and linked_since in (None, known.linked_since) else _Peer(linked_since)

    def _announce(self, revoked: Mapping[str, str], resume: Resume) -> None:
        """`resume` gets the members that have not confirmed it."""
        peers = self._others()

        def note(results: Mapping[int, bytes | ApiError]) -> None:
            failed = [peer_id for peer_id, result in results.items() if isinstance(result, ApiError)]
            for peer_id in results.keys() - failed:
                peers[peer_id].confirmed.update(revoked)
            resume(failed)

        ask_each(self._member, peers, PeerMethod.TOKENS_REVOKED, _encode(revoked), RESEND_S, note)

    def _resend(self) -> None:
        self._drop_expired()
        for peer_id, peer in self._others().items():
            if peer_id in self._member.linked_since and not peer.is_asked:
                self._send_unconfirmed(peer_id, peer)
        self._member.timers.call_after(RESEND_S, self._resend)

    def _send_unconfirmed(self, peer_id: int, peer: _Peer) -> None:
        def note(result: bytes | ApiError) -> None:
            peer.is_asked = False
            if not isinstance(result, ApiError):
                peer.confirmed.update(revoked)

        revoked = {digest: user for digest, user in self._callers.revoked.items() if digest not in peer.confirmed}
        if revoked:
            peer.is_asked = True
            self._member.peer_rpcs.call(peer_id, PeerMethod.TOKENS_REVOKED, _encode(revoked), note)


def _encode(revoked: Mapping[str, str]) -> bytes:
    return json.dumps(revoked).encode()
