"""The task itself, and its metrics. All I/O runs on threads, so a slow destination delays only the archive."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final

import trio

from trimaran.api.errors import ApiError
from trimaran.client import Client
from trimaran.failures import failures_of
from trimaran.hooks.tasks import Family, TaskOptions, counter, gauge
from trimaran_backup.changes import Changes
from trimaran_backup.destination import open_destination
from trimaran_backup.options import BackupOptions
from trimaran_backup.run import Counters, Run
from trimaran_backup.snapshots import Snapshots
from trimaran_encrypted import Keyring
from trimaran_encrypted.cipher import Key
from trimaran_support.journal import Point

#: Each half uses one. The others are for abandoned ones, which a hanging destination would accumulate.
_THREADS_MAX: Final = 8
_NO_POINT: Final = Point(0, 0, 0, 0)


class Archiver:
    """Raises ArchiveError for an invalid URL, and StorageError for an invalid key file."""

    def __init__(self, given: TaskOptions) -> None:
        self._options: BackupOptions = given.options
        self._log = given.log
        self._destination = open_destination(self._options.url)
        self._keys = Keyring(Path(self._options.key_file), given.log) if self._options.key_file else None
        store = {name.replace("-", "_"): value for name, value in given.wrappers.get("encrypted", {}).items()}
        self._store_key_file = Path(store["key_file"]).absolute() if "key_file" in store else None
        self._counters = Counters()
        self._threads = trio.CapacityLimiter(_THREADS_MAX)
        self._run: Run | None = None

    def _active_key(self) -> Key | None:
        if self._keys is None and self._store_key_file is not None:  # the store has checked this file at startup
            self._keys = Keyring(self._store_key_file, self._log)
        return None if self._keys is None else self._keys.active()

    async def __call__(self, client: Client) -> None:
        run = Run(client, self._destination, self._options, self._active_key, self._log, self._counters, self._threads)
        self._run = run
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(Changes(run).archive)
                nursery.start_soon(Snapshots(run).archive)
        except* ApiError as failed:
            self._counters.failures += 1
            raise failures_of(failed)[0] from None
        finally:
            self._run = None

    def metrics(self) -> Sequence[Family]:
        run, counters = self._run, self._counters
        families = [
            gauge("trimaran_backup_active", "Whether this member is archiving.", int(run is not None)),
            counter("trimaran_backup_failures_total", "Failed attempts to update the archive.", counters.failures),
            counter("trimaran_backup_gaps_total", "Times that changes were missed by the archive.", counters.gaps),
        ]
        if run is not None:
            for end, point in (("oldest", run.oldest or _NO_POINT), ("newest", run.newest or _NO_POINT)):
                text = f"of the {end} point that the archive can restore; 0 if there is none."
                families.append(gauge(f"trimaran_backup_{end}_timestamp_seconds", f"Unix time {text}", point.second))
                families.append(gauge(f"trimaran_backup_{end}_revision", f"Revision {text}", point.revision))
        return families
