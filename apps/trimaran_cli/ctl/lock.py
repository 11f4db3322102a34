"""`trimaran lock`: holds a lock until a signal, or as long as a program runs.

Source: etcd etcdctl/ctlv3/command/lock_command.go.
"""

from __future__ import annotations

import math
import os
import signal
from collections.abc import Sequence
from contextlib import ExitStack
from typing import Any

import click

from trimaran.api.errors import ApiError
from trimaran.platforms import require_posix
from trimaran_cli.ctl.exits import EXIT_ERROR, EXIT_LOCK_BUSY, Failed, bad_args
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.held_key import show_key
from trimaran_cli.ctl.session import run, until_signal
from trimaran_cli.ctl.values import Int64
from trimaran_cli.interrupts import ending_signals
from trimaran_cli.values import Seconds
from trimaran_client.client import Session
from trimaran_client.locks.mutex import Mutex
from trimaran_client.remote.connecting import RemoteClient


class _Ttl(Int64):
    """An integer, as in etcdctl, or a duration, which is rounded up to seconds."""

    name = "seconds"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        if not str(value).lstrip("+-").isdigit():
            value = str(math.ceil(min(Seconds().convert(value, param, ctx), 2**63)))
        return super().convert(value, param, ctx)


@command("lock", words="NAME [PROGRAM ARGUMENTS...]", runs_program=True)
@click.option(
    "--ttl",
    type=_Ttl(),
    default=10,
    show_default=True,
    help="If its holder dies, the lock is released after this time, such as 30 or 2m.",
)
@click.option(
    "--timeout",
    type=Seconds(),
    help="Exit with code 75 if the lock is still taken after this time, such as 30 or 2m. 0 tries once.",
)
@click.option("--label", help="How others see this holder. The default is HOST:PID.")
def lock(
    settings: Settings,
    words: tuple[str, ...],
    program: list[str] | None,
    ttl: int,
    timeout: float | None,
    label: str | None,
) -> None:
    """Acquire the lock NAME and hold it until Ctrl-C, or while PROGRAM runs. The exit code is then PROGRAM's.

    PROGRAM gets the variables ETCD_LOCK_KEY and ETCD_LOCK_REV. Put its own flags after `--`.
    Signals are forwarded to it. If the lock is lost, its process group is stopped, and the exit code is 76.
    """
    if not words:
        bad_args("lock takes a lock name argument and an optional command to execute")
    if words[1:] or program:
        require_posix("running a program under a lock")
    run(settings, LockHolder(settings, words[0], [*words[1:], *(program or [])], ttl, timeout, label).run)


class LockHolder:
    def __init__(
        self,
        settings: Settings,
        name: str,
        program: Sequence[str],
        ttl_s: int,
        timeout_s: float | None = None,
        label: str | None = None,
    ) -> None:
        self._settings = settings
        self._name = os.fsencode(name)
        self._program = program
        self._ttl_s = ttl_s
        self._timeout_s = timeout_s
        self._label = label
        self._held = False
        self._failure: Failed | None = None

    async def run(self, client: RemoteClient) -> None:
        # A signal does not cancel this outer part, so the lease is revoked before the connections are closed.
        with ExitStack() as restore:
            async with client.session(ttl_s=self._ttl_s) as session:
                if self._program:  # a signal that just misses it must not interrupt the release or change the exit code
                    for number in ending_signals():
                        restore.callback(signal.signal, number, signal.signal(number, lambda *_: None))
                signalled = await until_signal(lambda: self._hold(client, session), *ending_signals())
        if self._failure is not None:
            raise self._failure
        if signalled and not self._held:
            raise Failed("context canceled")

    async def _hold(self, client: RemoteClient, session: Session) -> None:
        """The end of the session releases the lock."""
        mutex = session.lock(self._name, label=self._label)
        try:
            await mutex.acquire(timeout_s=self._timeout_s)
        except ApiError:  # some are also a TimeoutError, but an outage must not look like another holder
            raise
        except TimeoutError as error:
            self._failure = Failed(str(error), EXIT_LOCK_BUSY)
            return
        if self._program:
            self._failure = await self._run_program(mutex)
        self._held = True  # only now, so that a signal just before the program's start is not a success
        if self._program:
            return
        await show_key(self._settings, client, mutex.key, "lock lost on init", with_value=False)
        await mutex.wait_lost()
        self._failure = Failed("session expired")

    async def _run_program(self, mutex: Mutex) -> Failed | None:
        from trimaran_cli.ctl.lock_program import run_program  # only now: it needs the signals of POSIX

        try:
            return _failure(await run_program(self._program, mutex))
        except OSError as error:
            return Failed(f'exec: "{self._program[0]}": {error.strerror}', EXIT_ERROR)


def _failure(returncode: int) -> Failed | None:
    if not returncode:
        return None
    if returncode < 0:
        return Failed(f"signal: {signal.strsignal(-returncode) or -returncode}".lower(), 255)
    return Failed(f"exit status {returncode}", returncode)
