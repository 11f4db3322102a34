"""Finds the members that joined or moved while this one was away.

A member learns of such changes from its leader. But if the leader is one of them, this member cannot respond to it,
and an authenticated transport would not even accept it. So while it has no link to a leader, it asks the members that
it knows for their lists. What they report is used only for links, and only until its own membership has caught up.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from trimaran.hooks.log import Logger, QuietLog
from trimaran.member.member import Member
from trimaran.runtime.cluster.join import ask_each_member
from trimaran.runtime.links.peers import Peers
from trimaran.state.membership import MemberInfo

StartSoon = Callable[[Callable[[], Awaitable[None]]], None]


class Rosters:
    """Decides which members `peers` follows. Runs as long as the member."""

    def __init__(self, member: Member, peers: Peers, log: Logger, start_soon: StartSoon) -> None:
        self._member = member
        self._peers = peers
        self._log = log
        self._start_soon = start_soon
        #: A member that joins has no membership until its first snapshot, only the list that it joined with.
        self._joined_with = peers.members
        self._reported: dict[int, MemberInfo] = {}
        self._check_later()

    def follow(self) -> None:
        """Connect to the members of the membership, and to those that others have reported."""
        membership = self._member.machine.members
        members = {each.id: each for each in membership.all() or self._joined_with}
        for reported in self._reported.values():
            if not membership.is_removed(reported.id):
                known = members.get(reported.id, reported)
                urls = tuple(dict.fromkeys((*reported.peer_urls, *known.peer_urls)))
                members[known.id] = known._replace(peer_urls=urls)
        self._peers.follow(list(members.values()), membership.is_removed)

    def _check_later(self) -> None:
        self._member.timers.call_after(self._member.config.election_s, self._check)

    def _check(self) -> None:
        member = self._member
        leader = member.order.leader
        if member.stopped is not None:
            return
        if leader != member.id and leader not in member.linked_since:
            self._start_soon(self._ask)
            return
        # The leader's term began after it had joined or moved.
        if self._reported and member.machine.applied_term == member.order.term:
            self._reported = {}
            self.follow()
        self._check_later()

    async def _ask(self) -> None:
        member, peers = self._member, self._peers
        urls = [url for each in peers.members if each.id != member.id for url in each.peer_urls]
        urls = list(dict.fromkeys((*urls, *peers.stranger_urls)))
        for roster in await ask_each_member(peers, urls, 2 * member.config.election_s, QuietLog()):
            for reported in roster.members if roster.cluster == member.cluster_id else ():
                self._learn(reported)
        self._check_later()

    def _learn(self, reported: MemberInfo) -> None:
        member = self._member
        if reported.id == member.id or member.machine.members.is_removed(reported.id):
            return
        known = [url for each in self._peers.members if each.id == reported.id for url in each.peer_urls]
        if not set(reported.peer_urls).issubset(known):
            self._log.info("peer_discovered", peer=f"{reported.id:x}", urls=list(reported.peer_urls))
            self._reported[reported.id] = reported
            self.follow()
