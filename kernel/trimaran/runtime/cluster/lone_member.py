"""Refuses to serve a member's own store under an --initial-cluster that names others.

A member with data ignores that list. So three members that were each tried alone would serve three stores, and their
clients would take them for one. etcd has this fault.

A list may also be stale or early, so only a member that has never had a peer is checked. One that was restored alone
often has such a list, because the others join it, and share its settings. They may even still run the old cluster. So it
is refused only beside another lone member, and only at its first start, when no client depends on it yet.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import trio

from trimaran.hooks.log import QuietLog
from trimaran.hooks.storage import LogContents
from trimaran.hooks.transport import LinkError, canonical
from trimaran.order import EntryKind
from trimaran.runtime.base.config import AUTO, ConfigError, NodeConfig
from trimaran.runtime.cluster.decision import File
from trimaran.runtime.cluster.join import ask_members
from trimaran.runtime.cluster.resources import Resources
from trimaran.runtime.links.greeting import Greeting, OutdatedError, Purpose, RemovedError
from trimaran.state.machine import Machine
from trimaran.state.membership import MemberInfo, cluster_id

#: How long the listed members are asked, and the pause between two attempts.
_ASK_S: Final = 2.0
_PAUSE_S: Final = 0.1


async def check_listed_members(resources: Resources, contents: LogContents, machine: Machine, file: File) -> None:
    """For a member that is about to serve its data. Raises ConfigError, with nothing changed."""
    config = resources.config
    if config.force_new_cluster or not _was_always_alone(contents, machine):
        return
    (own,) = machine.members.all()
    others = _listed_others(config, own)
    if not others:
        return
    urls = [url for each in others.values() for url in each]
    cause = f"--initial-cluster names {', '.join(others)}"
    # A founder derives the cluster's ID from the members alone. A restore derives another one.
    if machine.members.cluster_id != cluster_id([own.id]):
        if file is File.RESTORED and await _finds_other_store(resources, urls, only_lone=True):
            raise ConfigError(
                f"{cause}, and another store runs there alone, but {config.data_dir} was restored without that list, so "
                "it would serve a separate store. Stop the members, move their directories aside, and give each "
                "`trimaran snapshot restore` the member's --name, --initial-advertise-peer-urls and --initial-cluster. "
                "Or keep one member, and add the others with empty directories (docs/clusters.md)"
            )
        return
    if config.initial_cluster_state == AUTO:
        # This is also how such a cluster grows: the others are empty, and can join only if this member serves.
        if not await _finds_other_store(resources, urls, only_lone=False):
            return
        cause += ", and another store runs there"
    alone = ",".join(f"{config.name}={url}" for url in config.initial_advertise_peer_urls)
    raise ConfigError(
        f"{cause}, but {config.data_dir} has the data of a member that was started alone, so it would serve a separate "
        f"store. To keep this data, start with --initial-cluster {alone}, and add the others with empty directories "
        "(docs/clusters.md). To give it up and be a member of the listed cluster, move that directory aside"
    )


def _was_always_alone(contents: LogContents, machine: Machine) -> bool:
    members = machine.members
    if len(members) > 1 or members.removed():
        return False
    # After a crash, the state may lack a `member add` that the log has.
    return not any(each.kind is EntryKind.CONFIG and each.index > machine.applied_index for each in contents.entries)


def _listed_others(config: NodeConfig, own: MemberInfo) -> dict[str, list[str]]:
    """The peer URLs of the other members in --initial-cluster, by name."""
    listed = config.initial_peer_urls()
    if config.name in listed:
        return {name: urls for name, urls in listed.items() if name != config.name}
    # A member may be renamed, and the list may still have its former name.
    own_urls = set(map(canonical, own.peer_urls))
    return {name: urls for name, urls in listed.items() if own_urls.isdisjoint(map(canonical, urls))}


async def _finds_other_store(resources: Resources, urls: Sequence[str], *, only_lone: bool) -> bool:
    """Whether a member with data runs at one of these URLs. With `only_lone`, one that has peers does not count.

    A member that is starting does not respond yet. If it is making this same check, it is noticed because it dials
    this one with a sender's ID, which a member without data does not have.
    """
    peers = resources.peers
    nonce = resources.random.getrandbits(64) | 1
    found = trio.Event()

    def dialed_by(greeting: Greeting) -> None:
        if greeting.sender != nonce and (greeting.purpose is Purpose.MEMBERS or not only_lone):
            found.set()

    async def is_lone(url: str) -> bool:
        roster = await ask_members(peers, [url], QuietLog())
        return roster is not None and len(roster.members) == 1

    async def ask(url: str) -> None:
        while True:
            with suppress(LinkError, RemovedError, OutdatedError):
                link = await peers.dial(url, Greeting(Purpose.MEMBERS, 0, nonce, 0))
                await link.aclose()
                if not only_lone or await is_lone(url):
                    found.set()
            await trio.sleep(_PAUSE_S)

    peers.on_dialed = dialed_by
    async with trio.open_nursery() as nursery:
        for url in urls:
            nursery.start_soon(ask, url)
        with trio.move_on_after(_ASK_S):
            await found.wait()
        nursery.cancel_scope.cancel()
    peers.on_dialed = None
    return found.is_set()
