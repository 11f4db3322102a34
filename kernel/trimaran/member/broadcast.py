"""One peer RPC to every member, including this one."""

from __future__ import annotations

from functools import partial

from trimaran.api import errors
from trimaran.api.errors import ApiError
from trimaran.member.base.steps import Resume
from trimaran.member.member import Member
from trimaran.member.parts.peer_rpc_codec import PeerMethod


def ask_all(member: Member, method: PeerMethod, body: bytes, timeout_s: float, resume: Resume) -> None:
    """`resume` gets the response or the error of each member. It may be called more than once; the first call counts."""
    results: dict[int, bytes | ApiError] = {each.id: errors.Timeout() for each in member.machine.members.all()}
    results[member.id] = errors.Timeout()
    waiting = set(results)
    timer = member.timers.call_after(timeout_s, lambda: resume(dict(results)))

    def responded(peer: int, result: bytes | ApiError) -> None:
        results[peer] = result
        waiting.discard(peer)
        if not waiting:
            timer.cancel()
            resume(results)

    for peer in list(results):
        if peer == member.id or peer in member.linked_since:
            member.peer_rpcs.call_any(peer, method, body, partial(responded, peer))
        else:  # the call would wait for the link
            responded(peer, errors.TimeoutDueToConnectionLost())
