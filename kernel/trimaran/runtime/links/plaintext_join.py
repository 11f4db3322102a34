"""Keeps a member without encryption from joining an encrypted cluster, which would send it all values.

A cluster counts as encrypted if every voter that responds says so. So nobody is refused while an unencrypted voter
runs, as during a rolling change to encryption. A silent voter does not count: the operator can undo a refusal, but not
a leak. Only a member that has met an encrypted one asks, so other clusters see no more traffic.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import trio

from trimaran.hooks.transport import LinkError
from trimaran.runtime.base.config import ConfigError, NodeConfig
from trimaran.runtime.links.greeting import ENCRYPTED, OutdatedError, RemovedError
from trimaran.runtime.links.peers import Peers

#: How long the voters have to respond. Only a refusal waits for all of them.
_ASK_S: Final = 5.0


async def refuse_plaintext_join(config: NodeConfig, peers: Peers) -> None:
    """For a joining member that stores its data on disk. Call this before it accepts links. Raises ConfigError."""
    if peers.is_encrypted or config.allow_plaintext_join or not peers.has_met_encrypted:
        return
    if not await _has_plain_voter(peers):
        raise ConfigError(
            "the cluster is encrypted, but this member would store its data in clear text: start it with a new data "
            "directory and --wrappers encrypted --plugin-option wrapper.encrypted.key_file=FILE. To turn encryption "
            "off, pass --allow-plaintext-join"
        )


async def _has_plain_voter(peers: Peers) -> bool:
    is_found = False

    async def ask(url: str) -> None:
        nonlocal is_found
        with suppress(LinkError, RemovedError, OutdatedError):  # a member that is still starting, like this one, too
            roster = await peers.ask_roster(url)
            if not roster.endswith(ENCRYPTED):
                is_found = True
                nursery.cancel_scope.cancel()

    voters = [member for member in peers.members if not member.is_learner]
    with trio.move_on_after(_ASK_S):
        async with trio.open_nursery() as nursery:
            for voter in voters:
                for url in voter.peer_urls:
                    nursery.start_soon(ask, url)
    return is_found
