"""Shows a background host's clients that its uploads fail, so that one with other credentials can replace it.

A host has the environment of the process that has launched it. If that was a cron script without the `AWS_` variables,
the application would otherwise keep a host that archives nothing.

The file has a line for each environment whose host has failed since the last good upload, and is locked while the
present host fails. So each environment gets one host, even if the cause is one that no host can fix.
"""

from __future__ import annotations

import logging
import os
from typing import Final

from trimaran.failures import StartupError
from trimaran_client.process.file_locks import LockFile
from trimaran_host.shared.run_directory import RunDirectory

_LOG: Final = logging.getLogger("trimaran")


class BackupFailures:
    """Writes that file for one host, whose `environment` is a hash."""

    def __init__(self, run: RunDirectory, environment: str) -> None:
        self._run = run
        self._environment = environment
        self._lock: LockFile | None = None
        self._is_cleared = False

    def note_upload(self, has_failed: bool) -> None:
        """Call this after each attempt, which also repeats what has failed here."""
        try:
            if has_failed:
                self._show()
            else:
                self._clear()
        except (OSError, StartupError) as error:
            _LOG.warning("the clients cannot see whether the backup works: %s", error)

    def _show(self) -> None:
        self._is_cleared = False
        if self._lock is None:
            with self._run.open(self._run.backup_failures, os.O_APPEND) as file:
                os.write(file.fileno(), f"{self._environment}\n".encode())
            self._lock = self._run.try_lock(self._run.backup_failures)

    def _clear(self) -> None:
        if self._lock is not None:
            self._lock.close()
            self._lock = None
        if not self._is_cleared:
            self._is_cleared = True
            self._run.remove(self._run.backup_failures)
