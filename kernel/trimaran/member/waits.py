"""The waits of steps (steps.py) that need a member, but no call."""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any, Final

from trimaran.api import errors
from trimaran.api.errors import ApiError
from trimaran.member.base.steps import Resume, Steps, Wait, run
from trimaran.member.member import Member
from trimaran.member.parts.peer_rpc_codec import PeerMethod
from trimaran.member.parts.peer_rpcs import Done
from trimaran.state.auth import MEMBER, Who
from trimaran.state.entry import Kind

#: Interval of checks whether a compaction, or the installation of a snapshot, is finished.
COMPACTED_POLL_S: Final = 0.02


def proposal(member: Member, kind: Kind, body: bytes, who: Who = MEMBER) -> Wait:
    """Wait for the ApplyResult of a proposal."""
    return lambda resume: member.propose(kind, body, resume, who=who)


def later(member: Member, delay_s: float) -> Wait:
    """Wait for `delay_s` seconds."""

    def wait(resume: Resume) -> None:
        member.timers.call_after(delay_s, lambda: resume(None))

    return wait


def compacted(member: Member, revision: int) -> Steps:
    """Wait until a compaction up to `revision` has removed its data from memory and from the state store."""
    while member.store.finished_compact_revision < revision:
        yield later(member, COMPACTED_POLL_S)
    mark = member.save_mark
    while member.batches_saved < mark:
        yield later(member, COMPACTED_POLL_S)


def installed(member: Member) -> Steps:
    """After StoreReplaced: wait until the member has its new store."""
    while member.store.retired:
        yield later(member, COMPACTED_POLL_S)


def called_at_leader(member: Member, method: PeerMethod, body: bytes) -> Wait:
    """Call the leader and wait for its response: bytes, or an ApiError."""
    return lambda resume: member.peer_rpcs.call_leader(method, body, resume)


def ask_any_leader(member: Member, method: PeerMethod, body: bytes) -> Generator[Wait, Any, bytes]:
    """Call the leader, and its successor if leadership changes, until the request timeout. Raises ApiError.

    Only for requests that may be repeated.
    """
    deadline = member.deadline()
    while True:
        result: bytes | ApiError = yield called_at_leader(member, method, body)
        if not isinstance(result, ApiError):
            return result
        leader_gone = isinstance(result, (errors.NoLeader, errors.LeaderChanged, errors.Stopped))
        if not leader_gone or member.stopped is not None or member.timers.now >= deadline:
            leaderless = member.stopped is None and not member.has_leader
            raise errors.NoLeader() if leaderless and (leader_gone or isinstance(result, errors.Timeout)) else result
        yield later(member, 0.0)  # the next tick


def serve_peers(member: Member, method: PeerMethod, steps: Callable[[bytes], Generator[Wait, Any, bytes]]) -> None:
    """Register steps as the handler of a peer RPC. They return the response's body, or raise ApiError."""

    def respond(body: bytes, done: Done) -> None:
        def guarded() -> Steps:
            try:
                result: bytes | ApiError = yield from steps(body)
            except ApiError as error:
                result = error
            done(result)

        run(guarded())

    member.peer_rpcs.serve(method, respond)


def current(member: Member) -> Wait:
    """Wait until reads are linearizable; the value is None or the ApiError."""
    return lambda resume: member.read(resume)


def become_current(member: Member) -> Generator[Wait, Any, None]:
    """Wait until reads are linearizable. Raises ApiError."""
    error: ApiError | None = yield current(member)
    if error is not None:
        raise error
