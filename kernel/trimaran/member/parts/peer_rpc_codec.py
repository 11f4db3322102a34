"""Peer RPCs: requests between members besides the messages of their consensus, and their responses.

Owns their binary form; the first byte distinguishes the two. They are for data that only the leader has (the
remaining time of a lease, the progress of a learner) or only the member itself (the hash of its state). Everything else
goes through the log. Messages may be lost, so each call has a deadline.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum
from struct import Struct, error, pack, unpack_from
from typing import Final, NamedTuple

from trimaran.order import Message

#: First bytes. A message of the consensus begins with its version, 1.
_REQUEST, _RESPONSE, _REFUSAL = 0x61, 0x62, 0x63

_HEAD: Final = Struct(">BBQQQ")  # type, method, receiver, sender, number


class PeerMethod(IntEnum):
    """The RPCs between members, commented as request -> response. The numbers are in the protocol and never change."""

    LEASE_RENEW = 1  # lease ids -> the remaining seconds of each; 0: no such lease
    LEASE_TIME_TO_LIVE = 2  # LeaseTimeToLiveRequest -> LeaseTimeToLiveResponse without its header
    MEMBER_CHANGE = 3  # an encoded MemberChange -> index up to which the leader has applied, inclusive
    HASH_KV = 4  # revision, signed 64 bits -> HashKVResponse without its header
    TOKEN_GIVEN = 5  # a token and its user (trimaran_server.services.auth) -> nothing
    STATUS = 6  # nothing -> StatusResponse
    VERSION = 7  # nothing -> the version of the member's build, as text
    POLICY = 8  # the caller's id and its policy plugins, as text -> the policy plugins of the member
    JOIN = 9  # a newcomer's request -> the response to it (trimaran_server.autojoin)
    POLICY_RULES = 10  # like POLICY, with the digests of the plugins' rules
    KEYS = 11  # the caller's id, 64 bits, and its KeyReport (trimaran_server.services.maintenance) -> the member's KeyReport
    REENCRYPT = 12  # like KEYS, after starting a re-encryption
    SERVICE = 13  # the name of a services plugin's handler, a NUL, and its request -> its response
    FINGERPRINT = 14  # the index of a COMPARE entry -> the member's Fingerprint there; nothing while it computes that
    OUTVOTED = 15  # the same index, and whether the member is ahead -> whether it repairs itself
    LEASE_RENEW_PROMPTLY = 16  # like LEASE_RENEW, with -1 for a lease whose renewal would wait for the log
    WAITING_RENEWALS = 17  # nothing -> the ids of the leases whose renewals wait at the member
    REACH = 18  # nothing -> the ids of the members that respond to the member, in hex, separated by spaces
    CONDITION = 19  # the caller's id, 64 bits, and the name of its condition -> nothing
    TOKEN_LOOKUP = 20  # tokens -> the user and auth revision of those that are known (trimaran_server.services.auth)
    # 21 is retired. Never reuse it: a member of release 0.8 that was left running would call it.
    TIEBREAKER = 22  # nothing -> whether the member hands the leadership on: yes or no
    TOKENS_REVOKED = 23  # the digests of revoked tokens with their users, as JSON -> nothing


#: Calls on which leases and the quorum depend. They must not wait behind entries on a link.
_VITAL: Final = (
    PeerMethod.LEASE_RENEW,
    PeerMethod.LEASE_RENEW_PROMPTLY,
    PeerMethod.WAITING_RENEWALS,
    PeerMethod.CONDITION,
)


class PeerRpc(NamedTuple):
    """A request or its response. `number` is chosen by the caller.

    `method` is a PeerMethod, or an unknown number from a newer build, which is refused. A refusal's body is an error
    class, a space, and its text.
    """

    to: int
    sender: int
    method: int
    number: int
    body: bytes
    is_response: bool = False
    refused: bool = False

    @property
    def is_vital(self) -> bool:
        return self.method in _VITAL

    def encode(self) -> bytes:
        which = _REQUEST if not self.is_response else _REFUSAL if self.refused else _RESPONSE
        return _HEAD.pack(which, self.method, self.to, self.sender, self.number) + self.body


_METHODS: Final = {int(method): method for method in PeerMethod}
_WHICH: Final = {_REQUEST: (False, False), _RESPONSE: (True, False), _REFUSAL: (True, True)}


def encode_numbers(numbers: list[int]) -> bytes:
    """Lease ids or TTLs, each with 64 bits and a sign."""
    return pack(f">{len(numbers)}q", *numbers)


def decode_numbers(body: bytes) -> list[int]:
    return list(unpack_from(f">{len(body) // 8}q", body))


def decode_peer_message(data: bytes, decode: Callable[[bytes], Message]) -> Message | PeerRpc:
    """Decode any message from another member; `decode` is the consensus's own. Raises ValueError for malformed bytes."""
    if not data or data[0] not in _WHICH:
        return decode(data)
    try:
        which, method, to, sender, number = _HEAD.unpack_from(data)
    except error as exc:
        raise ValueError(f"malformed peer RPC of {len(data)} bytes: {exc!r}") from exc
    is_response, refused = _WHICH[which]
    return PeerRpc(to, sender, _METHODS.get(method, method), number, data[_HEAD.size :], is_response, refused)
