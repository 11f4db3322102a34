"""A client's entry in the run directory: it joins on the terms in force, and joins again if the directory was removed.

Invariants: no client joins a background host that has no other client, because that is either exiting or a command's. A
client that has had a store never creates an empty one in its place.
"""

from __future__ import annotations

import os
from contextlib import ExitStack
from copy import copy

import anyio

from trimaran.disk.datadir import is_used
from trimaran.hooks.storage import StorageError
from trimaran_client.file_locks import is_locked
from trimaran_client.log_relay import LOG
from trimaran_client.remote.endpoint import parse_endpoint
from trimaran_client.remote.visits import Visits
from trimaran_host.shared.plan import Plan
from trimaran_host.shared.run_directory import POLL_S, ClientFile, RunDirectory
from trimaran_host.shared.terms import StoreConflictError, Terms, has_server, read_terms, write_terms


class Entry:
    """Methods raise OSError, or a StartupError."""

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self._run = RunDirectory(plan.data_dir)
        self.file = ClientFile()
        self._visits = Visits()
        #: The terms in force when it last looked, and whether they have ever been its own.
        self.running: Terms | None = None
        self.was_in_force = False
        #: The data directory once it has joined, and whether that has had data.
        self._directory: os.stat_result | None = None
        self._had_data = False

    def for_child(self) -> Entry:
        child = copy(self)
        child.file, child._visits = ClientFile(), Visits()
        return child

    @property
    def is_in_place(self) -> bool:
        return self.file.is_in_place() and self._run.terms.exists()

    def check_store(self) -> None:
        path = self._run.data_dir
        is_same = self._directory is None or (path.exists() and os.path.samestat(path.stat(), self._directory))
        if not is_same or (self._had_data and not is_used(path)):
            raise StorageError(f"{path} was deleted, moved or replaced while the store was open")
        self._had_data = self._had_data or is_used(path)

    def prepare(self) -> None:
        run = self._run
        self.check_store()
        run.create()
        if self._directory is not None:  # the next host must know that this client may hold a lock
            self._visits.add(parse_endpoint(str(run.data_dir)))
        self._directory = run.data_dir.stat()

    async def join(self) -> None:
        run = self._run
        self.prepare()
        with ExitStack() as waiting:
            while not self.try_to_join():
                if lock := run.try_lock(run.next_lock):  # tells a command's host to exit
                    waiting.enter_context(lock)
                await anyio.sleep(POLL_S)  # a wait for flock cannot be cancelled

    def try_to_join(self) -> bool:
        """Only after `prepare`."""
        run, own = self._run, self._plan.terms
        if (lock := run.try_lock(run.join_lock)) is None:
            return False
        with lock:
            if self.running is not None and not run.terms.exists():
                write_terms(run, self.running)
            has_host = is_locked(run.host_lock)
            if run.has_clients() or (has_host and has_server(run)):
                self.check_terms()
            elif has_host:
                return False
            elif not run.terms.exists() or own.may_replace(read_terms(run)):
                write_terms(run, self.running or own)  # pending terms stay pending, until a successor has checked them
            if (file := run.add_client(own.digest)) is not None:
                self.file.move_to(file)
            return file is not None

    def check_terms(self) -> Terms:
        """Returns those in force, and logs once how they differ."""
        running, path = read_terms(self._run), self._run.data_dir
        if running == self.running:
            return running
        differences = self._plan.terms.differences(running, self._plan.named)
        holder = "`trimaran serve`" if running.is_server else "another process"
        if unsafe := "; ".join(str(each) for each in differences if each.is_unsafe):
            raise StoreConflictError(
                f"{path} is open in {holder}, and {unsafe}. Use the same everywhere; to change storage, encryption or "
                "access control, first stop all processes that have the store open"
            )
        if self.running is None:
            self._check_restore(running)
        if differences:
            until = _awaited_event(self._plan.terms, running)
            listed = "; ".join(map(str, differences))
            LOG.warning("%s is open in %s, and %s. The change is pending until %s", path, holder, listed, until)
        elif self.running is not None:
            LOG.info("%s now uses this process's release and settings", path)
        self.running, self.was_in_force = running, self.was_in_force or not differences
        return running

    def _check_restore(self, running: Terms) -> None:
        """A process that has asked for the restored data must not get an empty store instead."""
        own, path = self._plan.terms, self._run.data_dir
        if own.settings.get("tasks.backup.restore") == "true" and running.lacks_backup_of(own):
            from trimaran_settings.backup_mark import is_unrelated_to_backup  # only now, because it loads the node

            if not is_used(path) or is_unrelated_to_backup(path):
                raise StoreConflictError(
                    f"{path} is open in a process without a backup, so backup_restore has had no effect: stop all "
                    "processes that have the store open, and use the same settings everywhere"
                )

    def close(self) -> None:
        self._visits.close()
        self.file.close()


def _awaited_event(own: Terms, running: Terms) -> str:
    if running.is_server:
        return "the server is restarted with it"
    if own.lacks_backup_of(running):
        return "the host restarts, because it would end the backup"
    return "a new host has started" if own.adds_backup_to(running) else "the other processes have left"
