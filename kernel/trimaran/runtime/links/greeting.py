"""The greeting: the first message on a link between members, and the response to it.

Owns the greeting's binary form, and the decision whether to accept it. The transport carries the greeting, and may have
authenticated the sender. Each link has one purpose, so urgent messages never wait behind large ones.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from struct import Struct, error
from typing import NamedTuple

from trimaran.hooks.transport import LinkError
from trimaran.state.membership import Membership
from trimaran.state.version import FLOOR, VERSIONS, Version

#: First byte of a greeting. It is increased when members of two versions cannot communicate.
PROTOCOL_VERSION = 1

#: Ends the response REMOVED if the member may have writes that the cluster lacks. It is part of the protocol.
BY_FORCE = " by --force-new-cluster"

#: Ends an encrypted member's welcome to MEMBERS and JOIN. It is part of the protocol. In a list of members, it is the
#: protobuf field 2047, so the list still parses.
ENCRYPTED = b"\xfa\x7f\x09encrypted"

_HEAD = Struct(">BBQQQHHH")
#: Follows the head since version 3.7.1.
_INCARNATION = Struct(">Q")
#: Follows the incarnation since release 0.3.0: the length of the URL after it. A longer one is left out.
_URL_LENGTH = Struct(">B")
_URL_BYTES_MAX = 255


class Purpose(IntEnum):
    """What a link is for. The numbers are part of the protocol and never change."""

    MESSAGES = 1  # Raft messages and peer RPCs, from the dialing side to the other
    SNAPSHOT = 2  # one snapshot, in the same direction
    MEMBERS = 3  # the other side sends the list of members: for a member that is about to join
    JOIN = 4  # one request of a member without data, and the response (trimaran_server.autojoin)
    REPAIR = 5  # the other side sends its state: for a member whose own is damaged (repair_link.py)


class Greeting(NamedTuple):
    """The first message on a peer link.

    `cluster` and `sender` are 0 if the sender does not know them yet; `to` is 0 for any member. `version` is that of
    the sender's build, `incarnation` that of its data (identity.py); 0 from an older build. `url` is one of the sender's
    peer URLs, or empty.
    """

    purpose: Purpose
    cluster: int
    sender: int
    to: int
    version: Version = VERSIONS[-1]
    incarnation: int = 0
    url: str = ""

    def encode(self) -> bytes:
        head = _HEAD.pack(PROTOCOL_VERSION, self.purpose, self.cluster, self.sender, self.to, *self.version)
        url = self.url.encode()
        url = url if len(url) <= _URL_BYTES_MAX else b""
        return head + _INCARNATION.pack(self.incarnation) + _URL_LENGTH.pack(len(url)) + url


class GreetingResult(IntEnum):
    """First byte of the response to a greeting; a text may follow."""

    WELCOME = 0
    REFUSED = 1
    REMOVED = 2  # the sender was removed from the cluster, and must stop
    OUTDATED = 3  # the cluster's log has entries that the sender's build does not know, so it must stop
    DATA_LOST = 4  # the sender has run with other data before, so it must stop


class RemovedError(Exception):
    """The other members report that this one was removed from the cluster."""


class OutdatedError(Exception):
    """The cluster's log has entries that this member's build does not understand."""


class DataLostError(LinkError):
    """The other members know this one with other data: it has lost its votes and entries."""


def accepted_data(remote: str, response: Sequence[bytes]) -> bytes:
    """The data in the response to a greeting. Raises LinkError, RemovedError or OutdatedError if it is a refusal."""
    if not response or not response[0]:
        raise LinkError(f"{remote} closed the connection without responding to the greeting")
    result, data = response[0][0], response[0][1:]
    if result == GreetingResult.WELCOME:
        return data
    reason = data.decode("utf-8", "replace")
    if result == GreetingResult.REMOVED:
        raise RemovedError(reason)
    if result == GreetingResult.OUTDATED:
        raise OutdatedError(reason)
    if result == GreetingResult.DATA_LOST:
        raise DataLostError(reason)
    raise LinkError(f"{remote} refused this member: {reason}")


def decode_greeting(data: bytes) -> Greeting:
    """Raises ValueError. Extra bytes at the end, from a newer build, are ignored.

    The head alone is enough, so that a build below the floor learns why it is refused.
    """
    if data[:1] != bytes([PROTOCOL_VERSION]):
        raise ValueError(
            f"unsupported peer protocol version {data[:1].hex() or 'none'}; this member uses {PROTOCOL_VERSION}"
        )
    try:
        _, purpose, cluster, sender, to, *version = _HEAD.unpack_from(data)
    except error as exc:
        raise ValueError(f"malformed greeting of {len(data)} bytes: {exc}") from exc
    (incarnation,) = _INCARNATION.unpack_from(data, _HEAD.size) if len(data) >= _HEAD.size + _INCARNATION.size else (0,)
    tail = data[_HEAD.size + _INCARNATION.size :]
    url = tail[_URL_LENGTH.size :][: tail[0]].decode("utf-8", "replace") if tail else ""
    return Greeting(Purpose(purpose), cluster, sender, to, Version(*version), incarnation, url)


def check_greeting(
    greeting: Greeting,
    proved: frozenset[int] | None,
    own: int,
    members: Membership,
    version: Version,
    target: Version | None = None,
    *,
    leads: bool = True,
) -> tuple[GreetingResult, str]:
    """Whether to accept the link, and the reason if not. An unknown sender is accepted: this member may lag behind.

    `version` is the cluster's, `target` that of a downgrade in progress. Only a member that `leads` tells an older build
    to stop: any other may have missed a downgrade.
    """
    if greeting.purpose is Purpose.MEMBERS:
        return GreetingResult.WELCOME, ""
    if greeting.cluster != members.cluster_id:
        reason = f"cluster ID mismatch: sender has {greeting.cluster:x}, receiver has {members.cluster_id:x}"
        if greeting.to == own:  # so the tokens are equal
            reason += (
                ". They were probably restored from different states, or only one was restored, or their --initial-cluster "
                "differs: restore the same snapshot or --to-index on every member, with the same flags and release "
                "(docs/disaster-recovery.md)"
            )
        return GreetingResult.REFUSED, reason
    if members.is_removed(greeting.sender):
        how = BY_FORCE if members.was_forced_out(greeting.sender) else ""
        return GreetingResult.REMOVED, f"member {greeting.sender:x} has been permanently removed from the cluster{how}"
    if greeting.to != own:
        return GreetingResult.REFUSED, f"member ID mismatch: the sender dialed {greeting.to:x}, but reached {own:x}"
    if greeting.sender in (0, own):
        return GreetingResult.REFUSED, f"the sender claims to be member {greeting.sender:x}"
    if proved is not None and greeting.sender not in proved:
        return GreetingResult.REFUSED, f"the sender claims to be member {greeting.sender:x}, without proof"
    outdated = GreetingResult.OUTDATED if leads else GreetingResult.REFUSED
    if greeting.version < FLOOR:
        reason = f"the sender has version {greeting.version}, which is too old for a rolling upgrade"
        return outdated, f"{reason}: stop all members, upgrade them, and start them again (docs/upgrading.md)"
    if greeting.version < version:
        if target is not None and greeting.version >= target:
            return GreetingResult.WELCOME, ""  # this member may need the link to learn of the downgrade's next step
        reason = f"the sender has version {greeting.version}, but the cluster is at {version}"
        return outdated, f"{reason}: start the newer build"
    if members.is_other_incarnation(greeting.sender, greeting.incarnation):
        return (
            GreetingResult.DATA_LOST,
            f"member {own:x} has recorded another data directory for member {greeting.sender:x}",
        )
    return GreetingResult.WELCOME, ""
