"""A leader that cannot dial a member hands over to a voter that can. That member would otherwise get no entries.

A member's reach is the set of members that respond to it, which takes a link in each direction.
Invariant: the successor's reach is a proper superset of the leader's, so a lasting fault cannot move leadership in circles.
"""

from __future__ import annotations

from collections.abc import Generator
from functools import partial
from typing import Any

from trimaran.member.base.steps import Steps, Wait, run
from trimaran.member.member import Member
from trimaran.member.parts.peer_rpc_codec import PeerMethod
from trimaran.member.waits import later, serve_peers
from trimaran.order import Consensus
from trimaran_server.broadcast import ask_all


def start(member: Member) -> None:
    serve_peers(member, PeerMethod.REACH, lambda _: _reach(member))
    run(_watch(member))


def _reach(member: Member) -> Steps:
    responses = yield partial(ask_all, member, PeerMethod.VERSION, b"", member.config.election_s)
    return b" ".join(b"%x" % peer for peer, response in responses.items() if isinstance(response, bytes))


def ask_reaches(member: Member) -> Generator[Wait, Any, dict[int, set[bytes]]]:
    """The reach of each member that responds, including this one."""
    responses = yield partial(ask_all, member, PeerMethod.REACH, b"", 2 * member.config.election_s)
    return {peer: set(response.split()) for peer, response in responses.items() if isinstance(response, bytes)}


def _unlinked(member: Member) -> set[bytes]:
    linked = {member.id, *member.linked_since}
    return {b"%x" % each.id for each in member.machine.members.all() if each.id not in linked}


def _watch(member: Member) -> Steps:
    while member.stopped is None:
        yield later(member, member.config.election_s)
        consensus = member.order.consensus
        if consensus is not None and member.is_leader and _unlinked(member):
            yield from _compare(member, consensus)


def _compare(member: Member, consensus: Consensus) -> Steps:
    term, commit = consensus.term, consensus.commit
    reaches = yield from ask_reaches(member)
    yield later(member, member.config.election_s)  # a member that has just started may be linked by then
    status = member.order.status()
    if not member.is_leader or status.term != term or status.transferee or member.id not in reaches:
        return
    for voter in status.progress:
        reach = reaches.get(voter.id, set())
        if not voter.learner and voter.match >= commit and reach > reaches[member.id] and reach & _unlinked(member):
            member.host.warn("leader_cannot_dial", successor=f"{voter.id:x}", next_step="see peer_unreachable")
            consensus.transfer_leader(voter.id)
            return
