"""Runs members as child processes, until a signal arrives or all have exited.

A member that fails to start stops the others. One that exits later is reported, and is not restarted.
"""

from __future__ import annotations

import fcntl
import os
import signal
import socket
import sys
from collections.abc import AsyncIterator, Sequence
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final

import click
import trio

from trimaran_cli.deployment.directory import shell_word

LOG_FILE: Final = "member.log"
#: A member may need 12 s to archive its last changes.
_STOP_S: Final = 60.0
_TAIL_BYTES: Final = 4096
_PROGRAM: Final = (sys.executable, "-P", "-m", "trimaran_cli.deployment.child")


class Runner:
    """Prints `greeting` once all members serve clients."""

    def __init__(self, folders: Sequence[Path], greeting: str) -> None:
        self._folders = folders
        self._greeting = greeting
        self._starting = set(folders)
        self._failures: list[str] = []

    async def run(self) -> None:
        """Raises ClickException or OSError, possibly in a group, if a member has failed."""
        # nohup ignores SIGHUP.
        hangup = [] if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN else [signal.SIGHUP]
        with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM, *hangup) as signals:
            async with trio.open_nursery() as listening:
                async with trio.open_nursery() as members:
                    listening.start_soon(_cancel_on_signal, signals, members.cancel_scope)
                    for folder in self._folders:
                        members.start_soon(self._run_member, folder)
                listening.cancel_scope.cancel()
        if self._failures:
            raise click.ClickException("; ".join(self._failures))

    async def _run_member(self, folder: Path) -> None:
        ours, theirs = socket.socketpair()
        with trio.socket.from_stdlib_socket(ours) as link:
            with theirs, _open_log(folder) as log:
                # In its own session, so that it does not also get the terminal's signals.
                process = await trio.lowlevel.open_process(
                    _PROGRAM, cwd=folder, stdin=theirs, stdout=log, stderr=log, start_new_session=True
                )
            try:
                if status := await link.recv(4096):
                    click.echo(f"{folder} (pid {process.pid}) is {status.decode()}")
                    self._started(folder)
                self._exited(folder, await process.wait())
            finally:
                if process.returncode is None:
                    await self._stop(folder, process)

    def _started(self, folder: Path) -> None:
        self._starting.remove(folder)
        if not self._starting:
            click.echo(self._greeting)

    def _exited(self, folder: Path, code: int) -> None:
        if folder in self._starting:
            reason = _last_line(folder / LOG_FILE).removeprefix("Error: ")
            raise click.ClickException(f"{_ending(folder, code)} before it was ready: {reason}")
        click.echo(f"{_ending(folder, code)}. Restart it with: trimaran cluster run {shell_word(folder)}", err=True)
        if code:
            self._failures.append(_ending(folder, code))

    async def _stop(self, folder: Path, process: trio.Process) -> None:
        with trio.CancelScope(shield=True):
            process.terminate()
            with trio.move_on_after(_STOP_S):
                await process.wait()
            process.kill()
            if (code := await process.wait()) not in (0, -signal.SIGTERM):
                self._failures.append(_ending(folder, code))


async def _cancel_on_signal(signals: AsyncIterator[int], members: trio.CancelScope) -> None:
    async for number in signals:
        members.cancel()
        if number == signal.SIGINT:
            click.echo("Stopping. The data is kept.", err=True)


def _open_log(folder: Path) -> BinaryIO:
    """The member inherits the file's lock, and holds it until it exits."""
    log = open(folder / LOG_FILE, "ab", opener=partial(os.open, mode=0o600))  # noqa: SIM115
    try:
        fcntl.flock(log, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        log.close()
        raise click.ClickException(f"{folder} is already running, or is still shutting down") from None
    return log


def _ending(folder: Path, code: int) -> str:
    how = f"was killed by signal {-code}" if code < 0 else f"exited with status {code}"
    return f"{folder} {how} (see {folder / LOG_FILE})"


def _last_line(path: Path) -> str:
    with path.open("rb") as file:
        file.seek(max(0, path.stat().st_size - _TAIL_BYTES))
        return file.read().decode(errors="replace").strip().rpartition("\n")[2]
