"""Corruption check: compares the hashes of all members' history, and raises an alarm for members that differ.

The leader asks every member for the hash of its history up to one revision. Apply is deterministic: for the same
revision and compaction revision, hashes differ only if a disk or a bug has changed data. Members whose hash differs
from the majority's get a CORRUPT alarm, which makes every member refuse writes until an operator removes it.
Source: etcd server/etcdserver/corrupt.go (behaviour); its post-mortem of 3.5 (on by default, and failing closed).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Generator, Iterable
from functools import partial
from struct import Struct
from typing import TYPE_CHECKING, Any, NamedTuple

from trimaran.api import errors
from trimaran.api.errors import ApiError
from trimaran.api.messages import AlarmRequest, AlarmType, HashKVResponse
from trimaran.member.peer_rpc import PeerMethod
from trimaran.member.services.base import installed, serve_peers
from trimaran.member.steps import Resume, Steps, Wait, run
from trimaran.mvcc.errors import CompactedRevision, FutureRevision, StoreReplaced
from trimaran.mvcc.hash import HashKV
from trimaran.mvcc.store import SLICE_RECORDS, KeyValueHash
from trimaran.state.entry import Kind

if TYPE_CHECKING:
    from trimaran.member.member import Member
    from trimaran.state.machine import ApplyResult

#: A member that cannot be reached for this long counts as silent, and the round ends without it. A starting member
#: waits for its own round, and the cluster may need it urgently because another member is down.
UNREACHABLE_S = 1.0

_REVISION = Struct(">q")


def hash_kv(member: Member, revision: int, *, fresh: bool = False) -> Generator[Wait, Any, KeyValueHash]:
    """The hash of this member's history up to `revision` (0: the current one), computed in slices. Raises ApiError."""
    try:
        work = HashKV(member.store, revision, fresh=fresh)
        while not work.step(SLICE_RECORDS):
            yield member.next_turn
    except CompactedRevision as error:
        raise errors.Compacted from error
    except FutureRevision as error:
        raise errors.FutureRev from error
    except StoreReplaced:
        yield from installed(member)
        return (yield from hash_kv(member, revision, fresh=fresh))
    assert work.result is not None, "a finished hash has a result"
    return work.result


def hash_response(hashed: KeyValueHash) -> bytes:
    """HashKVResponse without its header."""
    response = HashKVResponse(hash=hashed.hash, compact_revision=hashed.compact_revision, hash_revision=hashed.revision)
    return response.SerializeToString()


class Comparison(NamedTuple):
    """Result of a round. `silent`: no response, or not comparable (compacted differently, or lagging behind)."""

    revision: int
    corrupt: tuple[int, ...]
    silent: tuple[int, ...]


def dissenters(hashes: dict[int, KeyValueHash], own: int) -> tuple[int, ...]:
    """Members whose hash differs from the majority's; without a majority, from `own`. In ascending order."""
    compact_revision = hashes[own].compact_revision
    comparable = {member: each.hash for member, each in hashes.items() if each.compact_revision == compact_revision}
    most, count = Counter(sorted(comparable.values())).most_common(1)[0]
    right = most if count * 2 > len(comparable) else comparable[own]
    return tuple(sorted(member for member, each in comparable.items() if each != right))


class CorruptionCheck:
    """Runs the rounds of comparison. `last` is the newest result; `on_round` is called with each, for logs."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self.last: Comparison | None = None
        self.on_round: Callable[[Comparison], None] = lambda _: None
        serve_peers(member, PeerMethod.HASH_KV, partial(serve_hash, member))

    def start(self) -> None:
        """Start the timer: compare every `corrupt_check_s` while this member leads. Runs as long as the member."""
        if self._member.config.corrupt_check_s > 0:
            self._member.timers.call_after(self._member.config.corrupt_check_s, self._due)

    def _due(self) -> None:
        member = self._member
        if member.is_leader and member.stopped is None:
            run(self._guarded())
        self.start()

    def _guarded(self) -> Steps:
        try:
            yield from self.compare()
        except ApiError:
            return  # overtaken by a compaction, or no longer the leader: the next round tries again

    def compare(self) -> Generator[Wait, Any, Comparison]:
        """Run one round; any member may. Raises the necessary alarms, and ApiError if nothing could be compared."""
        member = self._member
        error: ApiError | None = yield member.read
        if error is not None:
            raise error
        own = yield from hash_kv(member, 0, fresh=True)
        peers = [each.id for each in member.machine.members.all() if each.id != member.id]
        responses: dict[int, bytes | ApiError] = yield lambda resume: self._ask_all(peers, own.revision, resume)
        hashes = {member.id: own}
        for peer, response in responses.items():
            if not isinstance(response, ApiError):
                decoded = HashKVResponse.FromString(response)
                hashes[peer] = KeyValueHash(decoded.hash, decoded.compact_revision, decoded.hash_revision)
        comparable = [peer for peer, each in hashes.items() if each.compact_revision == own.compact_revision]
        silent = tuple(peer for peer in peers if peer not in comparable)
        comparison = self.last = Comparison(own.revision, dissenters(hashes, member.id), silent)
        self.on_round(comparison)
        yield from self._raise(comparison.corrupt)
        return comparison

    def _ask_all(self, peers: Iterable[int], revision: int, resume: Resume) -> None:
        responses: dict[int, bytes | ApiError] = {}
        waiting = set(peers)
        if not waiting:
            resume(responses)

        def received(peer: int, response: bytes | ApiError) -> None:
            if peer not in waiting:
                return
            responses[peer] = response
            waiting.discard(peer)
            if not waiting:
                resume(responses)

        def give_up() -> None:
            for peer in sorted(waiting):
                if peer not in member.linked_since:
                    received(peer, errors.TimeoutDueToConnectionLost())

        member = self._member
        for peer in sorted(waiting):
            member.peer_rpcs.call(peer, PeerMethod.HASH_KV, _REVISION.pack(revision), partial(received, peer))
        member.timers.call_after(UNREACHABLE_S, give_up)

    def _raise(self, corrupt: Iterable[int]) -> Steps:
        member = self._member
        for each in corrupt:
            alarm = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=each, alarm=AlarmType.CORRUPT)
            outcome: ApplyResult = yield partial(member.propose, Kind.ALARM, alarm.SerializeToString())
            if outcome.error is not None:
                raise outcome.error


def serve_hash(member: Member, body: bytes) -> Generator[Wait, Any, bytes]:
    """Serve the peer RPC HASH_KV. A member that lags waits until it has the revision, up to the request timeout."""
    (revision,) = _REVISION.unpack(body)
    deadline = member.deadline()
    while member.store.revision < revision and member.timers.now < deadline:
        yield partial(_later, member)
    hashed = yield from hash_kv(member, revision, fresh=True)
    return hash_response(hashed)


def _later(member: Member, resume: Resume) -> None:
    member.timers.call_after(member.config.heartbeat_s, lambda: resume(None))
