"""Passes a background host's lasting warnings and errors to its clients' logs, because `host.log` goes unread.

The file `notices` in the run directory has one line for each kind of event, with its date. Each host begins a new file.
"""

from __future__ import annotations

import logging
import os
import re
import threading
from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final

import anyio

from trimaran.hooks.log import Logger
from trimaran_client.process.log_relay import NODE_LOG
from trimaran_client.process.system import SYSTEM
from trimaran_host.shared.run_directory import RunDirectory

_FILE: Final = "notices"
#: Gives the reason why a shared log does not serve. It names hosts and roles, so only the clients on this machine get it.
#: Each reason is a kind of its own, because the last may only be that a connection broke.
_OUTAGE: Final = "order_not_reached"
_OUTAGE_ENDS: Final = ("order_reached", "order_accepts_writes")
_REASON: Final = re.compile(rf": {_OUTAGE} reason=(.*?)( next_step=.*)? \(on [\d-]+\)$")
_REASONS_MAX: Final = 3
#: The kinds that concern one request, connection or moment. All others are passed on, including those of plugins.
PASSING: Final = frozenset({
    "accept_failed", "client_revoked", "connection_failed", "dead_client_not_released", "disk_resumed", "disk_stalled",
    "letter_refused", "limit_exceeded", "members_not_compared", "membership_change_refused", "message_dropped",
    "no_space_cleared", "peer_accept_failed", "peer_refused", "peer_unreachable", "publish_failed",
    "sign_ins_delayed", "slow_disk", "slow_network", "slow_request", "slow_turn", "snapshot_not_sent",
    "state_cache_discarded", "task_stalled", "tls_failed", "waiting_for_majority", "writes_stalled",
})  # fmt: skip
#: The kinds that describe a present condition of some members, with the event that ends it. Each occurrence is passed on.
_ENDED_BY: Final = {
    **dict.fromkeys(("member_up", "member_gone"), "member_down"),
    **dict.fromkeys(("joining", "bootstrapped"), "waiting_to_join"),
    "members_reached": "waiting_for_members",
}
#: A plugin may put a changing value into the name of an event.
_KINDS_MAX: Final = 100
_POLL_S: Final = 2.0


class NoticeLog:
    """Wraps the node's log, and notes each lasting kind of `level` or above once a day. The constructor raises OSError."""

    def __init__(self, log: Logger, run: RunDirectory, member: str, level: int) -> None:
        self._log, self._run, self._member, self._level = log, run, member, level
        self.debug = log.debug
        self._lines: dict[str, str] = {}
        self._lock = threading.Lock()
        run.remove(run.path / _FILE)

    def info(self, event: str, **values: Any) -> None:
        self._log.info(event, **values)
        if (kind := _kind(_ENDED_BY.get(event, ""), values)) in self._lines:
            self._write(kind, None)
        if event in _OUTAGE_ENDS:
            for kind in [each for each in self._lines if each.startswith(_OUTAGE)]:
                self._write(kind, None)

    def warning(self, event: str, **values: Any) -> None:
        self._log.warning(event, **values)
        self._note(logging.WARNING, event, values)

    def error(self, event: str, **values: Any) -> None:
        self._log.error(event, **values)
        self._note(logging.ERROR, event, values)

    def _note(self, level: int, event: str, values: Mapping[str, Any]) -> None:
        kind, now = _kind(event, values), datetime.fromtimestamp(SYSTEM.unix_time()).astimezone()
        ending = f" (on {now:%Y-%m-%d at %H:%M:%S})\n" if event in _ENDED_BY.values() else f" (on {now.date()})\n"
        if level >= self._level and event not in PASSING and not self._lines.get(kind, "").endswith(ending):
            shown = " ".join(f"{name}={value}".partition("\n")[0] for name, value in values.items())
            self._write(kind, f"{self._member}: {event} {shown}{ending}")

    def _write(self, kind: str, line: str | None) -> None:
        fresh = self._run.path / f"{_FILE}.new"
        with self._lock:
            lines = {each: text for each, text in [*self._lines.items()][-_KINDS_MAX:] if each != kind}
            lines |= {kind: line} if line else {}
            try:
                with self._run.open(fresh, os.O_TRUNC) as file:
                    os.write(file.fileno(), "".join(lines.values()).encode(errors="replace"))
                self._run.rename(fresh, self._run.path / _FILE)
                self._lines = lines
            except OSError as error:
                self._log.warning("sharing_failed", reason=f"{kind} was not passed to the clients: {error}")


def _kind(event: str, values: Mapping[str, Any]) -> str:
    if event == _OUTAGE:
        return f"{event} {values.get('reason')}"
    return f"{event} {values.get('peer')}" if event == "member_down" else event


class NoticeReader:
    def __init__(self, run: RunDirectory) -> None:
        self._run = run
        self._logged: list[str] = []

    async def follow(self) -> None:
        while True:
            await anyio.sleep(_POLL_S)
            self.log_new()

    def outage(self) -> str:
        """Why the store's database does not serve; "" if the host knows no reason."""
        matches = filter(None, map(_REASON.search, self._read()))
        reasons = [match[1] for match in matches][-_REASONS_MAX:]
        return f"the database does not serve: {'; '.join(reasons)}" if reasons else ""

    def _read(self) -> list[str]:
        try:
            return (self._run.path / _FILE).read_text("utf-8", "replace").split("\n")[:-1]
        except FileNotFoundError:
            return []
        except OSError as error:
            return [f"the host's warnings cannot be read: {error}"]

    def log_new(self) -> None:
        lines = self._read()
        for line in lines:
            if line not in self._logged:
                NODE_LOG.warning("%s: %s", self._run.data_dir, line)
        self._logged = lines
