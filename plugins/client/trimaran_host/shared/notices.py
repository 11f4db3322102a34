"""Passes a background host's warnings that need a decision to its clients' logs, because `host.log` goes unread.

The file `notices` in the run directory has one line for each kind, with its date. Each host begins a new file.
"""

from __future__ import annotations

import logging
import os
from datetime import date
from typing import Final

import anyio

from trimaran_client.log_relay import NODE_LOG
from trimaran_host.shared.run_directory import RunDirectory

_FILE: Final = "notices"
_EVENTS: Final = frozenset(
    {"history_large", "history_dropped", "downgrade_pending", "task_failed", "task_denied"}
    | {"certificate_expiring", "certificate_expired"}
    | {"backup_failed", "backup_gap", "backup_damaged", "backup_omitted", "backup_restore_problem"}
    | {"backup_not_flushed", "backup_not_restored", "backup_not_reviewed", "backup_new_history"}
)
_POLL_S: Final = 2.0


class NoticeWriter(logging.Handler):
    """For the host's logger. It writes each event at most once a day. The constructor raises OSError."""

    def __init__(self, run: RunDirectory) -> None:
        super().__init__(logging.WARNING)
        self._run = run
        self._lines: dict[str, str] = {}
        (run.path / _FILE).unlink(missing_ok=True)

    def emit(self, record: logging.LogRecord) -> None:
        message, ending = record.getMessage().partition("\n")[0], f" (on {date.fromtimestamp(record.created)})\n"
        event = next(filter(_EVENTS.__contains__, message.split()), None)
        if event is None or self._lines.get(event, "").endswith(ending):
            return
        lines, fresh = self._lines | {event: message + ending}, self._run.path / f"{_FILE}.new"
        try:
            with self._run.open(fresh, os.O_TRUNC) as file:
                os.write(file.fileno(), "".join(lines.values()).encode(errors="replace"))
            fresh.replace(self._run.path / _FILE)
        except OSError:
            self.handleError(record)
        else:
            self._lines = lines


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
