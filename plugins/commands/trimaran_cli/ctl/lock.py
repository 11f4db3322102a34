"""`trimaran lock`: holds a lock until a signal, or as long as a program runs.

Source: etcd etcdctl/ctlv3/command/lock_command.go.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Sequence

import click
import trio

from trimaran_cli.ctl.exits import EXIT_ERROR, Failed, bad_args
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.holding import show_key
from trimaran_cli.ctl.session import run, until_signal
from trimaran_cli.ctl.values import Int64
from trimaran_client.client import Session
from trimaran_client.locks.mutex import Mutex
from trimaran_client.remote.connecting import RemoteClient


@command("lock", words="NAME [PROGRAM ARGUMENTS...]", runs_program=True)
@click.option(
    "--ttl",
    type=Int64(),
    default=10,
    show_default=True,
    help="Seconds after which the lock is released if its holder dies.",
)
def lock(settings: Settings, words: tuple[str, ...], program: list[str] | None, ttl: int) -> None:
    """Acquire the lock NAME and hold it until Ctrl-C, or while PROGRAM runs. The exit code is then PROGRAM's.

    PROGRAM gets the variables ETCD_LOCK_KEY and ETCD_LOCK_REV. Put its own flags after `--`.
    """
    if not words:
        bad_args("lock takes a lock name argument and an optional command to execute")
    run(settings, LockHolder(settings, words[0], [*words[1:], *(program or [])], ttl).run)


class LockHolder:
    def __init__(self, settings: Settings, name: str, program: Sequence[str], ttl_s: int) -> None:
        self._settings = settings
        self._name = os.fsencode(name)
        self._program = program
        self._ttl_s = ttl_s
        self._held = False
        self._failure: Failed | None = None

    async def run(self, client: RemoteClient) -> None:
        # A signal does not cancel this outer part, so the lease is revoked before the connections are closed.
        async with client.session(ttl_s=self._ttl_s) as session:
            signalled = await until_signal(lambda: self._hold(client, session))
        if self._failure is not None:
            raise self._failure
        if signalled and not self._held:
            raise Failed("context canceled")

    async def _hold(self, client: RemoteClient, session: Session) -> None:
        """If cancelled, it releases the lock before it returns."""
        async with session.lock(self._name) as mutex:
            self._held = True
            if self._program:
                self._failure = await self._run_program(mutex)
                return
            await show_key(self._settings, client, mutex.key, "lock lost on init")
            await mutex.wait_lost()
            self._failure = Failed("session expired")

    async def _run_program(self, mutex: Mutex) -> Failed | None:
        environment = {
            "ETCD_LOCK_KEY": os.fsdecode(mutex.key),
            "ETCD_LOCK_REV": str(mutex.fencing_token),
            **os.environ,
        }
        # The program also gets signals from the terminal, and decides whether to exit.
        with trio.CancelScope(shield=True):
            try:
                done = await trio.run_process(list(self._program), env=environment, check=False)
            except OSError as error:
                return Failed(f'exec: "{self._program[0]}": {error.strerror}', EXIT_ERROR)
        return _failure(done.returncode)


def _failure(returncode: int) -> Failed | None:
    if not returncode:
        return None
    if returncode < 0:
        return Failed(f"signal: {signal.strsignal(-returncode) or -returncode}".lower(), 255)
    return Failed(f"exit status {returncode}", returncode)
