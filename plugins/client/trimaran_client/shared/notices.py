"""Passes a background host's warnings that need a decision to its clients' logs, because nobody reads `host.log`.

The host appends them to the file `notices` in the run directory, one per line. Each host begins a new file.
"""

from __future__ import annotations

import logging
import os
from typing import Final

import anyio

from trimaran_client.log_relay import NODE_LOG
from trimaran_client.shared.run_directory import RunDirectory

_FILE: Final = "notices"
_EVENTS: Final = ("history_large", "history_dropped", "downgrade_pending", "backup_not_restored", "backup_damaged")
_POLL_S: Final = 2.0


class NoticeWriter(logging.Handler):
    """For the host's logger. It writes each event once. The constructor raises OSError."""

    def __init__(self, run: RunDirectory) -> None:
        super().__init__(logging.WARNING)
        self._run = run
        self._unwritten = set(_EVENTS)
        (run.path / _FILE).unlink(missing_ok=True)

    def emit(self, record: logging.LogRecord) -> None:
        message = record.getMessage()
        if events := self._unwritten.intersection(message.split()):
            self._unwritten -= events
            try:
                with self._run.open(self._run.path / _FILE, os.O_APPEND) as file:
                    os.write(file.fileno(), f"{message}\n".encode())
            except OSError:
                self.handleError(record)


class NoticeReader:
    def __init__(self, run: RunDirectory) -> None:
        self._run = run
        self._logged: list[str] = []

    async def follow(self) -> None:
        while True:
            await anyio.sleep(_POLL_S)
            self.log_new()

    def log_new(self) -> None:
        try:
            lines = (self._run.path / _FILE).read_text("utf-8", "replace").split("\n")[:-1]
        except FileNotFoundError:
            return
        except OSError as error:
            lines = [f"the host's warnings cannot be read: {error}"]
        for line in lines:
            if line not in self._logged:
                NODE_LOG.warning("%s: %s", self._run.data_dir, line)
        self._logged = lines
