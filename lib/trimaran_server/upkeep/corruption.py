"""The comparison between members. Apply is deterministic, so states differ only if a disk or a bug has changed one.

A member logs a COMPARE entry, and asks all members for their fingerprint at that entry. Computing one reads every record,
which also verifies its checksum. A member that the majority outvotes stops using its state. If it will not repair itself,
or if there is no majority, a CORRUPT alarm makes every member refuse writes until an operator removes it.
While the cluster version has no such entry, only the keys are compared, and any difference raises the alarm.
Invariant: a round that has not shown agreement is repeated.
Source: etcd server/etcdserver/corrupt.go (behaviour); its post-mortem of 3.5 (on by default, and failing closed).
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Mapping
from functools import partial
from struct import Struct
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakKeyDictionary

from trimaran.api import errors
from trimaran.api.errors import ApiError
from trimaran.api.messages import AlarmRequest, AlarmType, HashKVResponse
from trimaran.backoff import Backoff
from trimaran.member.base.condition import Use
from trimaran.member.base.steps import Future, Resume, Steps, Wait, run
from trimaran.member.base.timers import Timer
from trimaran.member.parts.peer_rpc_codec import PeerMethod
from trimaran.member.waits import installed, later, proposal, serve_peers
from trimaran.mvcc.errors import CompactedRevision, FutureRevision, StoreReplaced
from trimaran.mvcc.hash import HashKV
from trimaran.mvcc.store import SLICE_RECORDS, KeyValueHash
from trimaran.runtime.cluster.damage import Outvoted, is_blamed
from trimaran.runtime.storage.repair_files import OUTVOTED
from trimaran.state.entry import Kind
from trimaran.state.mark import Mark
from trimaran_server.pipeline.long_calls import run_slices
from trimaran_server.upkeep.schedule import Schedule, once_led
from trimaran_server.upkeep.verdict import Comparison as Comparison
from trimaran_server.upkeep.verdict import Fingerprint, conclude, decode_fingerprint, scope

if TYPE_CHECKING:
    from trimaran.member.member import Member
    from trimaran.state.machine import ApplyResult

#: A member that cannot be reached for this long counts as silent, and the round ends without it. A starting member
#: waits for its own round, and the cluster may need it urgently because another member is down.
UNREACHABLE_S = 1.0
#: The pause before a round is repeated. It doubles each time, up to the maximum.
RETRY_S: Final = 2.0
_RETRY_MAX_S: Final = 600.0
#: A member that is still hashing says so after this long, and is asked again.
_PROGRESS_S: Final = 2.0

_BLAMED_ADVICE: Final = "start the other members, or see docs/disaster-recovery.md#data-corruption"

_NUMBER = Struct(">q")
_VERDICT: Final = Struct(">q?")
_REPAIRS, _STOPS = b"\1", b"\0"


def hash_kv(
    member: Member, revision: int, *, fresh: bool = False, readable: bool = False
) -> Generator[Wait, Any, KeyValueHash]:
    """The hash of this member's history up to `revision` (0: the current one), computed in slices. Raises ApiError."""
    try:
        work = HashKV(member.store, revision, fresh=fresh, readable=readable)
        while not work.step(SLICE_RECORDS):
            yield member.next_turn
    except CompactedRevision as error:
        raise errors.Compacted from error
    except FutureRevision as error:
        raise errors.FutureRev from error
    except StoreReplaced:
        if not member.allows(Use.STATE):
            raise errors.NoLeader from None
        yield from installed(member)
        return (yield from hash_kv(member, revision, fresh=fresh, readable=readable))
    assert work.result is not None, "a finished hash has a result"
    return work.result


def hash_response(hashed: KeyValueHash) -> bytes:
    """HashKVResponse without its header."""
    response = HashKVResponse(hash=hashed.hash, compact_revision=hashed.compact_revision, hash_revision=hashed.revision)
    return response.SerializeToString()


class CorruptionCheck:
    """Runs the rounds of comparison. `repairs`: this member repairs itself if it is outvoted.

    Attributes:
        last: the newest result. `on_round` is called with each, for logs.
        incomplete_since: since when the rounds of this member have not been able to compare all that they must.
    """

    def __init__(self, member: Member, *, repairs: bool = False) -> None:
        self._member = member
        self._repairs = repairs
        self._record = Schedule(member)
        self.last: Comparison | None = None
        self.on_round: Callable[[Comparison], None] = lambda _: None
        self.incomplete_since: float | None = None
        self._fingerprints: WeakKeyDictionary[Mark, Future] = WeakKeyDictionary()
        self._is_running = False
        #: Whether this member has yet to agree with another one.
        self._is_unconfirmed = False
        #: Whether it has yet to see all members agree: it has run a round as the leader, or found a member that differs.
        self._owes_agreement = False
        #: Whether the last round has put this member in a majority.
        self._is_in_majority = False
        self._retry: Timer | None = None
        self._backoff = Backoff(RETRY_S, _RETRY_MAX_S)
        serve_peers(member, PeerMethod.HASH_KV, partial(serve_hash, member))
        serve_peers(member, PeerMethod.FINGERPRINT, self._serve_fingerprint)
        member.peer_rpcs.serve(PeerMethod.OUTVOTED, self._serve_verdict)

    # When rounds run.

    def start(self, schedule: Schedule | None = None) -> None:
        """Start the timer: compare every `corrupt_check_s` while this member leads. Runs as long as the member."""
        member = self._member
        if member.config.corrupt_check_s > 0:
            self._record = schedule or self._record
            due_s = self._record.comparison_due_s(member.config.corrupt_check_s)
            member.timers.call_after(due_s, partial(once_led, member, self._due))

    def _due(self) -> None:
        """Start a round if leading. A follower stays due until it has taken part in one: it may become leader first."""
        member, config = self._member, self._member.config
        if member.is_leader:
            run(self._check())
        stays_due = not member.is_leader and self._record.is_comparison_overdue(config.corrupt_check_s)
        member.timers.call_after(config.election_s if stays_due else config.corrupt_check_s, self._due)

    @property
    def is_blamed(self) -> bool:
        return is_blamed(self._member)

    def check_own(self) -> Steps:
        """One round for a member that has just loaded its state. It is repeated in the background if that is not enough.

        A member that a CORRUPT alarm names waits until a round puts it in a majority, or the alarm is disarmed.
        """
        while self._is_running:
            yield later(self._member, 0.0)
        self._is_unconfirmed = True
        yield from self._check()
        if self._is_suspect and self._member.allows(Use.STATE):
            self._member.host.warn("waiting_for_majority", reason="a CORRUPT alarm names it", next_step=_BLAMED_ADVICE)
        while self._is_suspect and self._member.stopped is None:
            yield later(self._member, 0.0)

    @property
    def _is_suspect(self) -> bool:
        return is_blamed(self._member) and not self._is_in_majority

    def confirm(self) -> None:
        """Run `check_own` in the background."""
        run(self.check_own())

    def require_confirmed(self) -> Steps:
        """One round, before a copy of the state is trusted. Raises ApiError unless it puts this member in a majority."""
        member, result = self._member, Future()
        if member.config.corrupt_check_s <= 0 or len(member.machine.members) == 1:
            return

        def round_() -> Steps:
            listed = {each.id for each in member.machine.members.all()}
            try:
                found = yield from self.compare()
            except ApiError as error:
                result.set(error)
            else:
                result.set(None if self._confirms(found, listed) else _unconfirmed(found))

        run(round_())  # a caller that gives up must not interrupt a verdict
        if (refusal := (yield result.wait)) is not None:
            raise refusal

    def _confirms(self, comparison: Comparison, listed: set[int]) -> bool:
        """Whether a majority agrees with this member, and none differs: a different digest can hide different keys."""
        member, agreeing = self._member, listed.difference(comparison.silent)
        voters = {each.id for each in member.machine.members.voters()}
        has_majority = member.id in agreeing and 2 * len(agreeing & voters) > len(voters)
        return has_majority and not (comparison.corrupt or comparison.is_split)

    def _check(self) -> Steps:
        member = self._member
        if self._is_running or member.stopped is not None:
            return
        if self._retry is not None:
            self._retry.cancel()
        self._is_running = True
        self._owes_agreement |= member.is_leader
        listed = {each.id for each in member.machine.members.all()}  # one that is added later is not compared
        if self.incomplete_since is None:  # a round that hangs counts too
            self.incomplete_since = member.timers.now
        try:
            comparison = yield from self.compare()
        except ApiError as error:
            member.host.warn("members_not_compared", error=error.text)
            comparison = None
        finally:
            self._is_running = False
        self._schedule(comparison, listed)

    def _schedule(self, comparison: Comparison | None, listed: set[int]) -> None:
        member = self._member
        self._is_in_majority = False
        if comparison is not None:
            self._note(comparison, listed)
        if self._is_unconfirmed or self._owes_agreement:
            self._retry = member.timers.call_after(self._backoff.next_wait(), partial(self._repeat, comparison))
        else:
            self.incomplete_since = None
            self._backoff.reset()

    def _note(self, comparison: Comparison, listed: set[int]) -> None:
        member = self._member
        agreeing = listed.difference(comparison.silent, comparison.corrupt)
        if comparison.is_split:  # a member that returns may make a majority
            self._is_unconfirmed = True
        elif comparison.all_agree:
            self._is_in_majority, self._is_unconfirmed, self._owes_agreement = True, False, False
        elif member.id in agreeing and len(agreeing) > 1:
            self._is_in_majority = self._confirms(comparison, listed)
            self._is_unconfirmed = self._is_suspect
        self._owes_agreement |= bool(comparison.corrupt)

    def _repeat(self, last: Comparison | None) -> None:
        """Repeat the round. If members were silent, wait for one to return: a round reads every member's whole state.

        It does not wait if a member was outvoted, because that one may not have received its verdict.
        """
        member = self._member
        silent = [each for each in last.silent if each in member.machine.members] if last and not last.corrupt else []
        if not member.allows(Use.CALL) or (silent and not {member.id, *member.linked_since}.intersection(silent)):
            self._retry = member.timers.call_after(member.config.election_s, partial(self._repeat, last))
        else:
            run(self._check())

    # A round.

    def compare(self) -> Generator[Wait, Any, Comparison]:
        """Run one round, and act on its result; any member may. Raises ApiError if it could not begin."""
        member = self._member
        index = 0
        if len(member.machine.members) > 1:
            outcome: ApplyResult = yield proposal(member, Kind.COMPARE, b"")
            if outcome.error is not None:
                raise outcome.error
            index, revision = int.from_bytes(outcome.body), outcome.revision
        else:
            error: ApiError | None = yield member.read
            if error is not None:
                raise error
            revision = member.store.revision
        members = member.machine.members
        listed, voters = [each.id for each in members.all()], [each.id for each in members.voters()]
        ask = partial(self._ask_fingerprint, index) if index else partial(self._ask_hash, revision)
        fingerprints: Mapping[int, Fingerprint] = yield partial(self._ask_all, listed, ask)
        comparison = self.last = conclude(revision, fingerprints, listed, voters)
        self.on_round(comparison)
        self._record.note_comparison()
        yield from self._act(comparison, index)
        return comparison

    def _ask_all(self, members: Iterable[int], ask: Callable[[int], Steps], resume: Resume) -> None:
        member, waiting = self._member, set(members)
        fingerprints: dict[int, Fingerprint] = {}

        def responded(peer: int, fingerprint: Fingerprint | None) -> None:
            if peer in waiting:
                waiting.discard(peer)
                if fingerprint is not None:
                    fingerprints[peer] = fingerprint
                if not waiting:
                    resume(fingerprints)

        def asked(peer: int) -> Steps:
            responded(peer, (yield from ask(peer)))

        def give_up() -> None:
            for peer in sorted(waiting - {member.id, *member.linked_since}):
                responded(peer, None)

        for peer in sorted(waiting):
            run(asked(peer))
        member.timers.call_after(UNREACHABLE_S, give_up)

    def _call(self, peer: int, method: PeerMethod, number: int) -> Wait:
        return partial(self._member.peer_rpcs.call_any, peer, method, _NUMBER.pack(number))

    def _ask_fingerprint(self, index: int, peer: int) -> Generator[Wait, Any, Fingerprint | None]:
        while not (response := (yield self._call(peer, PeerMethod.FINGERPRINT, index))):
            pass
        return None if isinstance(response, ApiError) else decode_fingerprint(response)

    def _ask_hash(self, revision: int, peer: int) -> Generator[Wait, Any, Fingerprint | None]:
        response: bytes | ApiError = yield self._call(peer, PeerMethod.HASH_KV, revision)
        if isinstance(response, ApiError):
            return None
        decoded = HashKVResponse.FromString(response)
        return Fingerprint(0, (decoded.compact_revision, decoded.hash))

    def _act(self, comparison: Comparison, index: int) -> Steps:
        """Send a round's verdicts and raise its alarms. This member comes last: once outvoted, it cannot propose."""
        member = self._member
        if comparison.is_split:
            yield from self._raise_alarm(0)
        for peer in comparison.corrupt:
            if peer != member.id:
                verdict = _VERDICT.pack(index, peer in comparison.ahead)
                call = partial(member.peer_rpcs.call, peer, PeerMethod.OUTVOTED, verdict)
                if not index or (yield call) == _STOPS:  # without a response, the next round tries again
                    yield from self._raise_alarm(peer)
        if member.id in comparison.corrupt and (not index or self._has_responded(index)):
            repairs = bool(index) and self._may_repair(is_ahead=member.id in comparison.ahead)
            try:
                if not repairs:
                    yield from self._raise_alarm(member.id)
            finally:
                self._outvoted(comparison.revision, repairs=repairs)

    def _may_repair(self, *, is_ahead: bool) -> bool:
        """Whether to repair this member. Being ahead prevents that, except over a shared log, which has every write."""
        return self._repairs and not (is_ahead and self._member.consensus is not None)

    def _raise_alarm(self, blamed: int) -> Steps:
        if (AlarmType.CORRUPT, blamed) not in self._member.machine.alarms.active():
            alarm = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=blamed, alarm=AlarmType.CORRUPT)
            outcome: ApplyResult = yield proposal(self._member, Kind.ALARM, alarm.SerializeToString())
            if outcome.error is not None:
                raise outcome.error

    # This member's part in any member's round.

    def _serve_fingerprint(self, body: bytes) -> Generator[Wait, Any, bytes]:
        member, (index,) = self._member, _NUMBER.unpack(body)
        deadline = member.deadline()
        while member.machine.applied_index < index and member.timers.now < deadline:
            yield later(member, 0.0)
        mark = member.machine.marks.get(index)
        if mark is None:
            raise ApiError(f"member {member.id:x} has not noted its state at entry {index}")
        if mark not in self._fingerprints:
            self._fingerprints[mark] = Future()
            run(self._compute(mark, self._fingerprints[mark]))
        computed = self._fingerprints[mark]
        if not computed.is_set:
            yield partial(self._wait_briefly, computed)
        if isinstance(computed.value, ApiError):
            raise computed.value
        if computed.value:
            self._record.note_comparison()
        response: bytes = computed.value or b""
        return response

    def _wait_briefly(self, computed: Future, resume: Resume) -> None:
        computed.wait(resume)
        self._member.timers.call_after(_PROGRESS_S, partial(resume, None))

    def _compute(self, mark: Mark, computed: Future) -> Steps:
        member, machine = self._member, self._member.machine
        digest = yield from run_slices(member, mark.digest())
        try:
            hashed = yield from hash_kv(member, mark.revision, fresh=True, readable=True)
        except ApiError as error:
            computed.set(
                Fingerprint(digest, None, mark.revision).encode() if isinstance(error, errors.Compacted) else error
            )
            return
        keys = (scope(hashed.compact_revision), hashed.hash) if member.machine is machine else None
        computed.set(Fingerprint(digest, keys, mark.revision).encode())

    def _serve_verdict(self, body: bytes, done: Callable[[bytes], None]) -> None:
        index, is_ahead = _VERDICT.unpack(body)
        repairs = self._may_repair(is_ahead=is_ahead)
        done(_REPAIRS if repairs else _STOPS)
        if self._has_responded(index):
            outvoted = partial(self._outvoted, self._member.machine.marks[index].revision, repairs=repairs)
            if repairs:
                outvoted()
            else:  # it stops, so the response must leave first
                self._member.timers.call_after(self._member.config.heartbeat_s, outvoted)

    def _has_responded(self, index: int) -> bool:
        """Whether a verdict on that entry is about the present state, which may have been replaced since."""
        mark = self._member.machine.marks.get(index)
        return mark is not None and mark in self._fingerprints

    def _outvoted(self, revision: int, *, repairs: bool) -> None:
        error = Outvoted(f"member {self._member.id:x} {OUTVOTED} at revision {revision}")
        error.is_repairable = repairs
        self._member.fail(error)


def _unconfirmed(comparison: Comparison) -> ApiError:
    silent = ", ".join(f"{each:x}" for each in comparison.silent) or "new members"
    reason = "the members differ" if comparison.corrupt or comparison.is_split else f"{silent} could not be compared"
    return ApiError(f"no majority has confirmed this member's state: {reason}")


def serve_hash(member: Member, body: bytes) -> Generator[Wait, Any, bytes]:
    """Serve the peer RPC HASH_KV. A member that lags waits until it has the revision, up to the request timeout."""
    (revision,) = _NUMBER.unpack(body)
    deadline = member.deadline()
    while member.store.revision < revision and member.timers.now < deadline:
        yield later(member, member.config.heartbeat_s)
    hashed = yield from hash_kv(member, revision, fresh=True)
    return hash_response(hashed)
