"""Joining a cluster: the list of members that a cluster sends to a new one, and which of them the new one is.

Source: etcd server/etcdserver/cluster_util.go, api/membership ValidateClusterAndAssignIDs (behaviour).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from struct import Struct, error
from typing import NamedTuple

import trio
from google.protobuf.message import DecodeError

from trimaran.api import messages as pb
from trimaran.hooks.log import Logger
from trimaran.hooks.transport import LinkError
from trimaran.runtime.base.config import ConfigError, NodeConfig
from trimaran.runtime.cluster.initial_cluster import as_registered, checked_initial_cluster
from trimaran.runtime.links.greeting import OutdatedError, RemovedError
from trimaran.runtime.links.peers import Peers
from trimaran.runtime.storage.identity import REPLACE_ADVICE
from trimaran.state.cluster_version import objection
from trimaran.state.membership import MemberInfo, Membership, member_info
from trimaran.state.version import Version

#: Interval between attempts, and how long members have to respond in total.
_ASK_AGAIN_S = 1.0
ASK_FOR_S = 30.0
#: Retries after a mismatch, one election timeout apart: followers may need a new leader to learn of `member add`.
_MISMATCH_RETRIES = 5

_CLUSTER = Struct(">QHHH")  # cluster id, its version


class Roster(NamedTuple):
    cluster: int
    members: Sequence[MemberInfo]
    version: Version
    #: The sender's applied index.
    applied: int
    #: The sender's leader; 0 if it has none.
    leader: int = 0


class Place(NamedTuple):
    """A joining member's id, and a roster that contains it."""

    member: int
    roster: Roster


def encode_roster(members: Membership, version: Version, applied: int, leader: int = 0) -> bytes:
    listed = pb.MemberListResponse(members=[member.whole() for member in members.all()])
    listed.header.revision = applied
    listed.header.member_id = leader
    return _CLUSTER.pack(members.cluster_id, *version) + listed.SerializeToString()


def decode_roster(data: bytes) -> Roster:
    """Raises ValueError."""
    try:
        cluster, *version = _CLUSTER.unpack_from(data)
        listed = pb.MemberListResponse.FromString(data[_CLUSTER.size :])
    except (error, DecodeError) as exc:
        raise ValueError(f"a roster of {len(data)} bytes cannot be decoded: {exc}") from exc
    members = [member_info(member) for member in listed.members]
    return Roster(cluster, members, Version(*version), listed.header.revision, listed.header.member_id)


def newest_roster(known: Roster, others: Sequence[Roster]) -> Roster:
    """`known`, unless another roster of its cluster is provably newer."""
    comparable = [each for each in others if each.cluster == known.cluster]
    return max([known, *comparable], key=lambda each: each.applied)


async def ask_members(peers: Peers, urls: Sequence[str], log: Logger) -> Roster | None:
    """The first roster that one of these peer URLs returns; None if none responds."""
    for url in urls:
        try:
            return decode_roster(await peers.ask_roster(url))
        except (LinkError, RemovedError, OutdatedError, ValueError) as failure:
            log.info("member_not_asked", url=url, reason=str(failure))
    return None


async def ask_each_member(peers: Peers, urls: Sequence[str], within_s: float, log: Logger) -> list[Roster]:
    """The rosters that these peer URLs return in time. They are asked concurrently, so one that hangs hides no other."""
    rosters: list[Roster] = []

    async def ask(url: str) -> None:
        if roster := await ask_members(peers, [url], log):
            rosters.append(roster)

    with trio.move_on_after(within_s):
        async with trio.open_nursery() as nursery:
            for url in urls:
                nursery.start_soon(ask, url)
    return rosters


async def find_cluster(peers: Peers, urls: Sequence[str], log: Logger) -> Roster:
    """Like `ask_members`, with repeated attempts. Raises ConfigError if no member responds within ASK_FOR_S."""
    with trio.move_on_after(ASK_FOR_S):
        while True:
            roster = await ask_members(peers, urls, log)
            if roster is not None:
                return roster
            await trio.sleep(_ASK_AGAIN_S)
    raise ConfigError(
        f"no member of --initial-cluster responded at {', '.join(urls) or 'any other URL'} within {ASK_FOR_S:g} s: start "
        "them first, or use --initial-cluster-state new for a new cluster"
    )


async def find_place(config: NodeConfig, peers: Peers, log: Logger) -> Place:
    """The membership that `member add` has created for this member. Raises ConfigError.

    `member add` returns as soon as one member has applied it, so any other member's roster may be outdated.
    """
    initial = await checked_initial_cluster(config)
    others = [url for name, urls in initial.items() if name != config.name for url in urls]
    roster, retries = await find_cluster(peers, others, log), 0
    while True:
        roster = newest_roster(roster, await ask_each_member(peers, others, peers.timeout_s, log))
        try:
            return await _unused_place(roster, initial, config.name)
        except ConfigError as mismatch:
            if retries == _MISMATCH_RETRIES:
                raise
            log.info("join_delayed", reason=str(mismatch))
        retries += 1
        await trio.sleep(config.election_timeout_s)


async def _unused_place(roster: Roster, initial: Mapping[str, Sequence[str]], own_name: str) -> Place:
    own = place_in(roster, await as_registered(initial, roster.members), own_name)
    if own.published:
        raise missing_data(own)
    return Place(own.id, roster)


def missing_data(own: MemberInfo) -> ConfigError:
    return ConfigError(f"member {own.id:x} ({own.name}) was started before, but its data is missing: {REPLACE_ADVICE}")


def place_in(roster: Roster, initial: Mapping[str, Sequence[str]], own_name: str) -> MemberInfo:
    """This member's entry in the roster, found by its peer URLs. Raises ConfigError if roster and settings differ."""
    if reason := objection(roster.version):
        raise ConfigError(reason)
    wanted = {frozenset(member.peer_urls): member for member in roster.members}
    if len(initial) != len(roster.members):
        raise ConfigError(
            f"--initial-cluster names {len(initial)} members, but the cluster has {len(roster.members)}: "
            f"{_listed(roster)}. Use the line that `member add` printed"
        )
    for name, urls in initial.items():
        if frozenset(urls) not in wanted:
            raise ConfigError(
                f"--initial-cluster has {name}={','.join(urls)}, but the cluster has no member with these peer URLs: "
                f"{_listed(roster)}. Add this member first (`member add`), and use the line that it prints"
            )
    own = wanted[frozenset(initial[own_name])]
    if own.name and own.name != own_name:
        raise ConfigError(
            f"the member at {', '.join(own.peer_urls)} has already started as {own.name!r}, but --name is {own_name}"
        )
    return own


def _listed(roster: Roster) -> str:
    return ", ".join(
        f"{member.name or f'({member.id:x}, not started)'}={','.join(member.peer_urls)}" for member in roster.members
    )
