"""One peer RPC to several members."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial

from trimaran.api import errors
from trimaran.api.errors import ApiError
from trimaran.member.base.steps import Resume
from trimaran.member.base.timers import Timer
from trimaran.member.member import Member
from trimaran.member.parts.peer_rpc_codec import PeerMethod


def ask_all(member: Member, method: PeerMethod, body: bytes, timeout_s: float, resume: Resume) -> None:
    """`ask_each` for every member, including this one."""
    ask_each(member, [*(each.id for each in member.machine.members.all()), member.id], method, body, timeout_s, resume)


def linked_peers(member: Member) -> list[int]:
    return [each.id for each in member.machine.members.all() if each.id in member.linked_since]


def ask_each(
    member: Member,
    peers: Iterable[int],
    method: PeerMethod,
    body: bytes,
    timeout_s: float,
    resume: Resume,
    on_response: Callable[[bytes], None] | None = None,
) -> None:
    """`resume` gets the response or the error of each peer. Before that, `on_response` gets responses as they arrive."""
    results: dict[int, bytes | ApiError] = {peer: errors.Timeout() for peer in peers}
    waiting = set(results)
    timer: Timer

    def finish() -> None:
        timer.cancel()
        waiting.clear()
        resume(results)

    def responded(peer: int, result: bytes | ApiError) -> None:
        if peer not in waiting:  # after the timeout
            return
        results[peer] = result
        if on_response is not None and not isinstance(result, ApiError):
            on_response(result)
        waiting.remove(peer)
        if not waiting:
            finish()

    def finish_at_next_tick() -> None:
        """After a pause of the process, timers may run before the responses have been read."""
        nonlocal timer
        timer = member.timers.call_after(0.0, finish)

    timer = member.timers.call_after(timeout_s - member.config.heartbeat_s, finish_at_next_tick)
    if not waiting:
        finish()
    for peer in list(results):
        if peer == member.id or peer in member.linked_since:
            member.peer_rpcs.call_any(peer, method, body, partial(responded, peer))
        else:  # the call would wait for the link
            responded(peer, errors.TimeoutDueToConnectionLost())
