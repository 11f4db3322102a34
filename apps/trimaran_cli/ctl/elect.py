"""`trimaran elect`: takes part in an election, or observes one.

Source: etcd etcdctl/ctlv3/command/elect_command.go.
"""

from __future__ import annotations

import os

from trimaran_cli.ctl.exits import Failed, bad_args
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.grammar import flag
from trimaran_cli.ctl.held_key import show_key
from trimaran_cli.ctl.printer import emit
from trimaran_cli.ctl.printer_keys import in_hex
from trimaran_cli.ctl.session import run, until_signal
from trimaran_client.client import Session
from trimaran_client.remote.connecting import RemoteClient


@command("elect", words="NAME [PROPOSAL]")
@flag("-l", "--listen", help="Only print the leader, now and each time it changes.")
def elect(settings: Settings, words: tuple[str, ...], listen: bool) -> None:
    """Campaign with PROPOSAL, lead until Ctrl-C, then resign; or print the leaders."""
    if not 1 <= len(words) <= 2:
        bad_args("elect takes one election name argument and an optional proposal argument")
    if len(words) == 1 and not listen:
        bad_args("no proposal argument but -l not set")
    if len(words) == 2 and listen:
        bad_args("proposal given but -l is set")
    name, *proposals = [os.fsencode(word) for word in words]
    run(settings, Candidate(settings, name, proposals[0]).run if proposals else Observer(settings, name).run)


class Candidate:
    def __init__(self, settings: Settings, name: bytes, proposal: bytes) -> None:
        self._settings = settings
        self._name = name
        self._proposal = proposal
        self._elected = False
        self._lost = False

    async def run(self, client: RemoteClient) -> None:
        # A signal does not cancel this outer part, so the lease is revoked before the connections are closed.
        async with client.session() as session:
            signalled = await until_signal(lambda: self._lead(client, session))
        if self._lost:
            raise Failed("elect: session expired")
        if signalled and not self._elected:
            raise Failed("context canceled")

    async def _lead(self, client: RemoteClient, session: Session) -> None:
        """If cancelled, it resigns before it returns."""
        async with session.election(self._name).campaign(self._proposal) as leadership:
            self._elected = True
            await show_key(self._settings, client, leadership.key, "elect: session expired")
            await leadership.wait_lost()
            self._lost = True


class Observer:
    def __init__(self, settings: Settings, name: bytes) -> None:
        self._settings = settings
        self._name = name

    async def run(self, client: RemoteClient) -> None:
        await until_signal(lambda: self._observe(client))

    async def _observe(self, client: RemoteClient) -> None:
        async for leader in client.election(self._name).observe():
            if self._settings.write_out == "simple":
                emit([in_hex(each) if self._settings.hex else each for each in (leader.key, leader.value)])
                continue
            try:
                await show_key(self._settings, client, leader.key, "gone")
            except Failed:
                continue  # its key is already deleted, and the next leader follows
