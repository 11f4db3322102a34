"""Passes a background host's lasting warnings and errors to its clients' logs, because `host.log` goes unread.

The file `notices` in the run directory has one line for each kind of event, with its date. Each host begins a new file.
"""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Mapping
from datetime import date
from typing import Any, Final

import anyio

from trimaran.hooks.log import Logger
from trimaran_client.log_relay import NODE_LOG
from trimaran_client.system import SYSTEM
from trimaran_host.shared.run_directory import RunDirectory

_FILE: Final = "notices"
#: The kinds that concern one request, connection or moment. All others are passed on, including those of plugins.
PASSING: Final = frozenset({
    "accept_failed", "client_revoked", "connection_failed", "dead_client_not_released", "disk_resumed", "disk_stalled",
    "letter_refused", "limit_exceeded", "members_not_compared", "membership_change_refused", "message_dropped",
    "no_space_cleared", "order_not_reached", "peer_accept_failed", "peer_unreachable", "publish_failed",
    "sign_ins_delayed", "slow_disk", "slow_network", "slow_request", "slow_turn", "snapshot_not_sent",
    "state_cache_discarded", "task_stalled", "tls_failed", "waiting_for_majority", "writes_stalled",
})  # fmt: skip
#: A plugin may put a changing value into the name of an event.
_KINDS_MAX: Final = 100
_POLL_S: Final = 2.0


class NoticeLog:
    """Wraps the node's log, and notes each lasting kind of `level` or above once a day. The constructor raises OSError."""

    def __init__(self, log: Logger, run: RunDirectory, member: str, level: int) -> None:
        self._log, self._run, self._member, self._level = log, run, member, level
        self.debug, self.info = log.debug, log.info
        self._lines: dict[str, str] = {}
        self._lock = threading.Lock()
        run.remove(run.path / _FILE)

    def warning(self, event: str, **values: Any) -> None:
        self._log.warning(event, **values)
        self._note(logging.WARNING, event, values)

    def error(self, event: str, **values: Any) -> None:
        self._log.error(event, **values)
        self._note(logging.ERROR, event, values)

    def _note(self, level: int, event: str, values: Mapping[str, Any]) -> None:
        ending, fresh = f" (on {date.fromtimestamp(SYSTEM.unix_time())})\n", self._run.path / f"{_FILE}.new"
        if level < self._level or event in PASSING or self._lines.get(event, "").endswith(ending):
            return
        shown = " ".join(f"{name}={value}".partition("\n")[0] for name, value in values.items())
        with self._lock:
            lines = dict([*self._lines.items()][-_KINDS_MAX:]) | {event: f"{self._member}: {event} {shown}{ending}"}
            try:
                with self._run.open(fresh, os.O_TRUNC) as file:
                    os.write(file.fileno(), "".join(lines.values()).encode(errors="replace"))
                self._run.rename(fresh, self._run.path / _FILE)
                self._lines = lines
            except OSError as error:
                self._log.warning("sharing_failed", reason=f"{event} was not passed to the clients: {error}")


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
