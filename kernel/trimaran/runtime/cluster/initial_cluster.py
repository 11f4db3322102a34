"""Checks `--initial-cluster` for a start without data. With data, it may be stale, and only lone_member.py checks it.

Two peer URLs are the same if they differ only in hosts that resolve to a common address.
Source: etcd server/config/config.go advertiseMatchesCluster, pkg/netutil URLStringsEqual (behaviour).
"""

from __future__ import annotations

import socket
from collections.abc import Iterable, Mapping, Sequence
from urllib.parse import urlsplit

import trio

from trimaran.runtime.base.config import ConfigError, NodeConfig
from trimaran.state.membership import MemberInfo, initial_members


async def checked_initial_cluster(config: NodeConfig) -> dict[str, Sequence[str]]:
    """{member name: its peer URLs}. Raises ConfigError unless this member is listed with the URLs that it advertises."""
    members: dict[str, Sequence[str]] = {name: tuple(urls) for name, urls in config.initial_peer_urls().items()}
    if config.name not in members:
        raise ConfigError(
            f"--initial-cluster names {', '.join(members)}, but not this member, --name {config.name}: they must match"
        )
    if not await same_urls(members[config.name], config.initial_advertise_peer_urls):
        raise ConfigError(
            f"--initial-cluster gives this member, {config.name}, the peer URLs {', '.join(members[config.name])}, but "
            f"--initial-advertise-peer-urls has {', '.join(config.initial_advertise_peer_urls)}: they must match, or "
            "resolve to the same addresses"
        )
    return members


async def as_registered(
    initial: Mapping[str, Sequence[str]], registered: Sequence[MemberInfo]
) -> dict[str, Sequence[str]]:
    """`initial`, with each member's URLs spelled as the cluster has them. Ambiguous matches are left unchanged."""
    listed = {frozenset(urls) for urls in initial.values()}
    known = {frozenset(member.peer_urls) for member in registered}
    unmatched = [member.peer_urls for member in registered if frozenset(member.peer_urls) not in listed]
    result = dict(initial)
    for name, urls in initial.items():
        if frozenset(urls) not in known:
            matches = [candidate for candidate in unmatched if await same_urls(urls, candidate)]
            if len(matches) == 1:
                result[name] = matches[0]
                unmatched.remove(matches[0])
    return result


async def same_urls(first: Sequence[str], second: Sequence[str]) -> bool:
    if sorted(first) == sorted(second):
        return True
    if len(first) != len(second):
        return False
    ours, theirs = [await _spellings(url) for url in first], [await _spellings(url) for url in second]
    return _each_overlaps(ours, theirs) and _each_overlaps(theirs, ours)


def _each_overlaps(these: Iterable[set[str]], those: Sequence[set[str]]) -> bool:
    return all(any(one & other for other in those) for one in these)


async def _spellings(url: str) -> set[str]:
    """The URL itself, and one form for each address of its host. A name that does not resolve equals only itself."""
    try:
        parts = urlsplit(url)
        if parts.scheme.startswith("unix") or not parts.hostname:
            return {url}
        found = await trio.socket.getaddrinfo(parts.hostname, parts.port, type=socket.SOCK_STREAM)
    except (OSError, ValueError):
        return {url}
    user = parts.netloc.rpartition("@")[0]
    return {url, *(f"{parts.scheme}://{user}@[{address[0]}]:{parts.port}" for *_, address in found)}


def initial_member_id(config: NodeConfig) -> int:
    """The ID that this member gets in a new cluster. As in etcd, it follows from its peer URLs and the cluster's token."""
    return initial_members({config.name: config.initial_advertise_peer_urls}, config.initial_cluster_token)[0].id
