"""The requests of a member without data, and its decision from the responses. Pure.

It bootstraps the cluster only if every founder confirms that it has no history. Silence never counts: a silent
member may hold the only copy of a write. Otherwise it waits until a leader admits it under a new ID, because a member that
has lost its votes must not return under the old one.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import Final, NamedTuple

from trimaran.runtime.cluster.join import Place, decode_roster
from trimaran.runtime.links.peer import REDIAL_MAX_S
from trimaran.state.membership import cluster_id, initial_members

#: How long a newcomer listens before it agrees to bootstrap a cluster. Running members dial it several times meanwhile.
LISTEN_S: Final = 3 * REDIAL_MAX_S
#: How long it waits for the responses of one round.
ROUND_S: Final = 5.0
#: The name and the URLs in a request go into the log.
_REQUEST_BYTES_MAX: Final = 16 * 1024
#: What malformed JSON raises, besides ValueError.
_MALFORMED: Final = (KeyError, TypeError, OverflowError, RecursionError)


class JoinRequest(NamedTuple):
    """A newcomer's request to join.

    `nonce` is random for each process, and makes the request repeatable. `promote` is False if the newcomer has a
    learner policy of its own.
    """

    token: str
    name: str
    peer_urls: tuple[str, ...]
    nonce: int
    promote: bool = True

    def encode(self) -> bytes:
        return json.dumps(self._asdict()).encode()

    @staticmethod
    def decode(data: bytes) -> JoinRequest:
        """Raises ValueError."""
        if len(data) > _REQUEST_BYTES_MAX:
            raise ValueError(f"join request of {len(data)} bytes; the limit is {_REQUEST_BYTES_MAX}")
        try:
            fields = json.loads(data)
            name, urls = _text(fields["name"]), tuple(map(_text, fields["peer_urls"]))
            if not name:
                raise ValueError("the name is empty")
            return JoinRequest(_text(fields["token"]), name, urls, int(fields["nonce"]), bool(fields["promote"]))
        except (ValueError, *_MALFORMED) as error:
            raise ValueError(f"malformed join request: {error!r}") from error


class Standing(StrEnum):
    UNSURE = "unsure"
    """It has no history, and either cannot rule out that a cluster exists or refuses the request."""
    EMPTY = "empty"
    """It has no data, or has bootstrapped the cluster but has no log entry yet."""
    RUNNING = "running"
    """It is a member of a cluster with a history. The requester is not admitted yet."""
    ADMITTED = "admitted"


class JoinResponse(NamedTuple):
    """The response to a JoinRequest.

    `cluster` is the ID that an EMPTY member would bootstrap. `member` and `roster` come with ADMITTED.
    """

    standing: Standing
    reason: str = ""
    cluster: int = 0
    member: int = 0
    roster: bytes = b""

    def encode(self) -> bytes:
        return json.dumps({**self._asdict(), "roster": self.roster.hex()}).encode()

    @staticmethod
    def decode(data: bytes) -> JoinResponse:
        """Raises ValueError."""
        try:
            fields = json.loads(data)
            numbers = int(fields["cluster"]), int(fields["member"])
            standing, roster = Standing(fields["standing"]), bytes.fromhex(fields["roster"])
            response = JoinResponse(standing, _text(fields["reason"]), *numbers, roster)
            if standing is Standing.ADMITTED and all(
                each.id != response.member for each in decode_roster(roster).members
            ):
                raise ValueError("the roster lacks the admitted member")
        except (ValueError, *_MALFORMED) as error:
            raise ValueError(f"malformed join response: {error!r}") from error
        return response


def _text(value: object) -> str:
    """Validate a string. Raises TypeError, or ValueError for a lone surrogate (valid JSON, but not UTF-8 or protobuf)."""
    if not isinstance(value, str):
        raise TypeError(f"expected a string, not {type(value).__name__}")
    value.encode()
    return value


class Found(NamedTuple):
    """Start as one of the cluster's first members."""


class Wait(NamedTuple):
    reason: str


class Newcomer:
    """A member without data. `founders` are the peer URLs in `--initial-cluster`, by name; it need not be one of them.

    Attributes:
        has_listened: it has been reachable long enough that any running member would have dialed it.
        cluster_exists: it has evidence of a cluster with a history. That never expires.
    """

    def __init__(self, request: JoinRequest, founders: Mapping[str, Sequence[str]]) -> None:
        self.request = request
        self.has_listened = False
        self.cluster_exists = False
        self._others = {name: tuple(urls) for name, urls in founders.items() if name != request.name}
        self._is_founder = request.name in founders
        self._founder_ids = {member.id for member in initial_members(dict(founders), request.token)}
        self._cluster = cluster_id(self._founder_ids)

    @property
    def urls_to_ask(self) -> list[str]:
        return [url for urls in self._others.values() for url in urls]

    def dialed_by(self, member: int) -> None:
        """Note a connection from `member`. If that is not a founder, the cluster must already exist."""
        self.cluster_exists |= member not in self._founder_ids

    def respond(self) -> JoinResponse:
        """Its own response to another newcomer."""
        if self.cluster_exists:
            return JoinResponse(Standing.UNSURE, "it has no data, but knows that the cluster exists")
        if not self._is_founder:
            return JoinResponse(Standing.UNSURE, f"it runs with --name {self.request.name}, which is not listed")
        if not self.has_listened:
            return JoinResponse(Standing.UNSURE, "it is starting")
        return JoinResponse(Standing.EMPTY, cluster=self._cluster)

    def conclude(self, responses: Mapping[str, JoinResponse]) -> Found | Place | Wait:
        """Decide the next step from one round's responses, by URL. Raises ValueError for a malformed roster."""
        for response in responses.values():
            if response.standing is Standing.ADMITTED:
                self.cluster_exists = True
                return Place(response.member, decode_roster(response.roster))
        running = sorted({each.reason for each in responses.values() if each.standing is Standing.RUNNING})
        if running:
            self.cluster_exists = True
            return Wait("; ".join(running))
        if self.cluster_exists or not self._is_founder:
            return Wait("no running member responds at the URLs in --initial-cluster")
        for name, urls in self._others.items():
            found = next((responses[url] for url in urls if url in responses), None)
            if found is None:
                return Wait(f"{name} does not respond; a new cluster needs all members of --initial-cluster")
            if found.standing is Standing.UNSURE:
                return Wait(f"{name} is not ready for a new cluster: {found.reason}")
            if found.cluster != self._cluster:
                return Wait(f"{name} has another --initial-cluster or --initial-cluster-token")
        return Found() if self.has_listened else Wait("listening for members of an existing cluster")
