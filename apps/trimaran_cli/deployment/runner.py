"""Runs members as child processes, until a signal arrives or all have exited.

A member that fails at the cluster's first start stops the others, which would wait for it. Any other member that exits is
reported, and is not restarted.
"""

from __future__ import annotations

import os
import signal
import socket
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import filterfalse
from pathlib import Path
from typing import BinaryIO, Final

import click
import trio

from trimaran.disk.datadir import is_used
from trimaran.file_status import exists
from trimaran.flock import try_lock
from trimaran_cli.deployment.directory import members_in, require_no_copy, shell_word
from trimaran_cli.deployment.plan import CONFIG_FILE, LOG_FILE
from trimaran_cli.deployment.remedies import after_failed_start
from trimaran_cli.deployment.waiting import report_waiting
from trimaran_client.process.file_locks import LockFile, is_locked
from trimaran_settings.config_file import MARKS, REMOVAL_MARK

_POLL_S: Final = 0.25
#: A member may need 12 s to archive its last changes.
_STOP_S: Final = 60.0
_TAIL_BYTES: Final = 4096
_PROGRAM: Final = (sys.executable, "-P", "-m", "trimaran_cli.deployment.child")


class Runner:
    """Runs the members as processes. Prints `greeting` once all members that have not failed serve clients."""

    def __init__(self, directory: Path, greeting: str) -> None:
        self._directory = directory
        self._greeting = greeting
        self._starting = set(filterfalse(_is_removed, members_in(directory)))
        #: Each folder that has been started. Its scope is cancelled once its member has exited, or is to stop.
        self._members: dict[Path, trio.CancelScope] = {}
        self._failures: dict[Path, str] = {}
        self._serving: set[Path] = set()
        self._is_first_start = not any(exists(each / LOG_FILE) or is_used(each / "data") for each in self._starting)

    async def run(self) -> None:
        """Run until signalled or all members exit. Raises ClickException or OSError, maybe in a group, if one fails."""
        if not self._starting:
            raise click.ClickException(f"{self._directory}: {MARKS[REMOVAL_MARK]}")
        # nohup ignores SIGHUP.
        hangup = [] if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN else [signal.SIGHUP]
        with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM, *hangup) as signals, _announced(self._directory):
            async with trio.open_nursery() as listening:
                async with trio.open_nursery() as members:
                    listening.start_soon(_cancel_on_signal, signals, members.cancel_scope)
                    await self._follow_folders(members)
                listening.cancel_scope.cancel()
        if self._failures:
            raise click.ClickException("; ".join(self._failures.values()))

    async def _follow_folders(self, nursery: trio.Nursery) -> None:
        while True:
            for folder in members_in(self._directory):
                if folder not in self._members and not _is_removed(folder):
                    self._members[folder] = trio.CancelScope()
                    nursery.start_soon(self._run_in, self._members[folder], folder)
            for folder in list(filter(_is_removed, self._members)):
                click.echo(f"{folder} was removed.")
                self._members.pop(folder).cancel()
                self._failures.pop(folder, None)
                self._started(folder)
            if all(scope.cancel_called for scope in self._members.values()):
                return
            await trio.sleep(_POLL_S)

    async def _run_in(self, scope: trio.CancelScope, folder: Path) -> None:
        try:
            with scope:
                await self._run_member(folder)
        except (click.ClickException, OSError) as error:
            if folder in self._starting:
                raise
            click.echo(error, err=True)
        scope.cancel()

    async def _run_member(self, folder: Path) -> None:
        require_no_copy(folder, self._directory)
        ours, theirs = socket.socketpair()
        with trio.socket.from_stdlib_socket(ours) as link:
            with theirs, _open_log(folder) as log:
                offset = log.tell()
                # In its own session, so that it does not also get the terminal's signals.
                process = await trio.lowlevel.open_process(
                    _PROGRAM, cwd=folder, stdin=theirs, stdout=log, stderr=log, start_new_session=True
                )
            try:
                async with trio.open_nursery() as waiting:
                    waiting.start_soon(report_waiting, folder, offset)
                    status = await link.recv(4096)
                    waiting.cancel_scope.cancel()
                if status:
                    click.echo(f"{folder} (pid {process.pid}) is {status.decode()}")
                    self._serving.add(folder)
                    self._started(folder)
                self._exited(folder, await process.wait(), was_ready=bool(status))
            finally:
                self._serving.discard(folder)
                if process.returncode is None:
                    await self._stop(folder, process)

    def _started(self, folder: Path) -> None:
        if self._starting == {folder} and self._serving:
            click.echo(self._greeting)
        self._starting.discard(folder)

    def _exited(self, folder: Path, code: int, *, was_ready: bool) -> None:
        if _is_removed(folder):
            return
        reason = _last_line(folder / LOG_FILE).removeprefix("Error: ")
        if not code and "removed" in reason:
            step = "" if was_ready else f" To let it join again: trimaran cluster run {shell_word(folder)}"
            click.echo(f"{folder} has left the cluster.{step}")
            self._started(folder)
            return
        if not was_ready:
            self._failed_to_start(folder, f"{_ending(folder, code)} before it was ready: {reason}")
            return
        click.echo(f"{_ending(folder, code)}. Restart it with: trimaran cluster run {shell_word(folder)}", err=True)
        if code:
            self._failures[folder] = _ending(folder, code)

    def _failed_to_start(self, folder: Path, failure: str) -> None:
        if self._is_first_start or folder not in self._starting:
            raise click.ClickException(failure)
        click.echo("\n".join([failure, *after_failed_start(folder, failure)]), err=True)
        self._failures[folder] = failure
        self._started(folder)

    async def _stop(self, folder: Path, process: trio.Process) -> None:
        with trio.CancelScope(shield=True):
            process.terminate()
            process.send_signal(signal.SIGCONT)  # a suspended process cannot handle SIGTERM
            with trio.move_on_after(_STOP_S):
                await process.wait()
            process.kill()
            if (code := await process.wait()) not in (0, -signal.SIGTERM) and folder in self._members:
                self._failures[folder] = _ending(folder, code)


def _is_removed(folder: Path) -> bool:
    try:
        return (folder / CONFIG_FILE).read_bytes().startswith(REMOVAL_MARK.encode())
    except OSError:  # an editor may remove the file for a moment
        with suppress(OSError):  # a member is not stopped for a read error
            return not exists(folder)
        return False


@contextmanager
def _announced(directory: Path) -> Iterator[None]:
    with LockFile(directory, os.open(directory, os.O_RDONLY)) as lock:
        with suppress(OSError):  # the file system cannot lock a directory, so commands will not wait for new members
            lock.try_lock()
        yield


def has_runner(directory: Path) -> bool:
    """Whether a new member's folder will be started."""
    return is_locked(directory)


async def _cancel_on_signal(signals: AsyncIterator[int], members: trio.CancelScope) -> None:
    async for number in signals:
        members.cancel()
        if number == signal.SIGINT:
            click.echo("Stopping. The data is kept.", err=True)


def _open_log(folder: Path) -> BinaryIO:
    """Open and lock a member's log file. The member inherits the lock, and holds it until it exits."""
    log = open(folder / LOG_FILE, "ab", opener=partial(os.open, mode=0o600))  # noqa: SIM115
    if not try_lock(log.fileno()):
        log.close()
        raise click.ClickException(f"{folder} is already running, or is still shutting down")
    return log


def _ending(folder: Path, code: int) -> str:
    how = f"was killed by signal {-code}" if code < 0 else f"exited with status {code}"
    return f"{folder} {how} (see {folder / LOG_FILE})"


def _last_line(path: Path) -> str:
    with path.open("rb") as file:
        file.seek(max(0, path.stat().st_size - _TAIL_BYTES))
        return (
            file.read().decode(errors="replace").rstrip("\n +-").rpartition("\n")[2].lstrip(" |")
        )  # an exception group has a border
