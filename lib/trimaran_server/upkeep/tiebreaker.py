"""A tiebreaker that leads hands the leadership to another voter, once that one has been fit for several rounds.

Invariant: the successor reaches every member that the tiebreaker does. Otherwise reach.py would hand the leadership back,
for as long as the two other sites are cut off from each other.
"""

from __future__ import annotations

from collections.abc import Generator
from functools import partial
from math import inf
from typing import Any, Final

from trimaran.member.base.steps import Steps, Wait, run
from trimaran.member.member import Member
from trimaran.member.parts.peer_rpc_codec import PeerMethod
from trimaran.member.waits import later
from trimaran.order import Consensus
from trimaran_server.broadcast import ask_all
from trimaran_server.upkeep.reach import ask_reaches

#: A round takes an election timeout. Their number doubles whenever the leadership returns within QUICK_RETURN_S, because
#: each crash of a successor stops writes for an election.
ROUNDS_MIN, ROUNDS_MAX = 5, 640
QUICK_RETURN_S: Final = 600.0
_ADVICE: Final = "if this lasts longer, check that the other voters are up, and reach each other"


def start(member: Member) -> None:
    answer = b"yes" if member.config.tiebreaker else b"no"
    member.peer_rpcs.serve(PeerMethod.TIEBREAKER, lambda _, done: done(answer))
    if member.config.tiebreaker and member.order.consensus is not None:
        run(_watch(member))


def _watch(member: Member) -> Steps:
    rounds, handed_on_at = ROUNDS_MIN, -inf
    while member.stopped is None:
        yield later(member, member.config.election_s)
        consensus = member.order.consensus
        if consensus is None or not member.is_leader:
            continue
        is_quick_return = member.timers.now - handed_on_at < QUICK_RETURN_S
        rounds = min(2 * rounds, ROUNDS_MAX) if is_quick_return else ROUNDS_MIN
        member.host.warn("tiebreaker_leads", hands_on_after_s=rounds * member.config.election_s, next_step=_ADVICE)
        if successor := (yield from _find_successor(member, consensus, rounds)):
            consensus.transfer_leader(successor)
            handed_on_at = member.timers.now


def _find_successor(member: Member, consensus: Consensus, rounds: int) -> Generator[Wait, Any, int]:
    """Wait until a voter has been fit for this many rounds in a row. Returns 0 if the leadership ends first."""
    term = consensus.term
    streaks: dict[int, int] = {}
    while True:
        fit = yield from _fit_voters(member, consensus)
        if member.stopped is not None or not member.is_leader or consensus.term != term:
            return 0
        streaks = {voter: streaks.get(voter, 0) + 1 for voter in fit}
        best = max(streaks, key=streaks.__getitem__, default=0)
        if best and streaks[best] >= rounds and not member.order.status().transferee:
            return best
        yield later(member, member.config.election_s)


def _fit_voters(member: Member, consensus: Consensus) -> Generator[Wait, Any, list[int]]:
    commit = consensus.commit
    answers = yield partial(ask_all, member, PeerMethod.TIEBREAKER, b"", member.config.election_s)
    reaches = yield from ask_reaches(member)

    def is_fit(voter: int) -> bool:
        may_lead = answers.get(voter) == b"no"
        reaches_all = member.id in reaches and reaches.get(voter, set()) >= reaches[member.id]
        return may_lead and reaches_all and not member.peer_conditions.impairment(voter)

    voters = [each for each in member.order.status().progress if not each.learner]
    return [each.id for each in voters if each.match >= commit and is_fit(each.id)]
