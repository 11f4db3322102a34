"""Turns a Top response into the lines or the JSON document of `trimaran top`. No I/O.

The console's top.js shows the same sections.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from operator import attrgetter
from typing import Any, Final, NamedTuple

from trimaran.api import messages as pb
from trimaran_cli.ctl import gotext
from trimaran_cli.ctl.columns import Column, cut, lay_out
from trimaran_cli.ctl.diagnostics import (
    client_text,
    member_names,
    members_json,
    missing_members,
    range_text,
    record_json,
    watch_columns,
)
from trimaran_cli.ctl.flags import Settings
from trimaran_cli.ctl.printer_keys import counted, key_text, printable

#: The response's table for each value of --by.
TABLES: Final = {
    "client": "clients",
    "host": "hosts",
    "user": "users",
    "prefix": "prefixes",
    "key": "keys",
    "rpc": "rpcs",
    "plugin": "plugins",
}
#: The row's field for each value of --sort.
MEASURES: Final = {
    "work": "work_microseconds",
    "requests": "requests",
    "time": "total_microseconds",
    "errors": "errors",
    "received": "received_bytes",
    "sent": "sent_bytes",
    "events": "events",
    "watches": "watches",
    "leases": "leases",
}
#: A narrow terminal loses the last columns first.
_COLUMN_ORDER: Final = ("requests", "work", "sent", "received", "time", "errors", "events", "watches", "leases")
_NAMELESS: Final = {"user": "(anonymous)", "prefix": "(no prefix)", "key": "(no key)"}
#: The overview adds the hosts if the leading one has this many times the load of the leading client. A program that
#: reconnects for each request is many clients, but one host.
_HOST_FACTOR: Final = 2


class Screen(NamedTuple):
    width: int
    height: int


@dataclass(frozen=True, slots=True)
class View:
    """What to show. Without `by`, it is the overview. `limit` is the number of rows of each table."""

    by: str | None
    sort: str
    limit: int


class _Section(NamedTuple):
    """`lines` takes the number of rows to show, and the width."""

    rows: int
    lines: Callable[[int, int | None], list[str]]


class Report:
    """One window's counts."""

    def __init__(self, settings: Settings, response: pb.TopResponse) -> None:
        self._settings = settings
        self._response = response
        self._seconds = max(response.milliseconds, 1) / 1000
        self._names = member_names(response.members)

    def document(self, sort: str) -> dict[str, Any]:
        """All tables, with counts instead of rates."""
        response = self._response
        tables = {name: [self._row_json(by, row) for row in self._ranked(by, sort)] for by, name in TABLES.items()}
        return {
            "milliseconds": response.milliseconds,
            "members": members_json(response.members),
            "total": record_json(self._settings, response.total, self._names),
            **tables,
            "lagging": [record_json(self._settings, each, self._names) for each in response.lagging],
        }

    def lines(self, view: View, time: str, screen: Screen | None = None) -> list[str]:
        """With a `screen`, rows and columns are left out until the rest fits."""
        head = [*self._summary(time), *missing_members(self._response.members)]
        sections = self._overview() if view.by is None else [self._table(view.by, view.sort, with_idle=True)]
        sections = [each for each in sections if each.rows]
        limit = view.limit
        while screen and limit > 1 and len(head) + sum(2 + min(each.rows, limit) for each in sections) > screen.height:
            limit -= 1
        body = [line for each in sections for line in ("", *each.lines(limit, screen.width if screen else None))]
        lines = head + (body or ["", "No activity."])
        return lines if screen is None else [cut(line, screen.width) for line in lines[: screen.height]]

    def _summary(self, time: str) -> list[str]:
        total, members = self._response.total, self._response.members
        reporting = sum(not each.error for each in members)
        counted_members = ("" if reporting == len(members) else f"{reporting} of ") + counted(len(members), "member")
        return [
            f"{time}  {counted_members}, {self._seconds:.1f}s window. Open: watches {total.watches:,}, "
            f"leases {total.leases:,}",
            f"Per second: requests {self._rate(total.requests)}, errors {self._rate(total.errors)}, "
            f"events {self._rate(total.events)}, work {self._time_rate(total.work_microseconds)}, "
            f"in {self._byte_rate(total.received_bytes)}, out {self._byte_rate(total.sent_bytes)}",
        ]

    def _overview(self) -> list[_Section]:
        return [
            *self._clients("work"),
            self._table("key", "requests"),
            *self._clients("leases"),
            self._lagging(),
            self._table("plugin", "time"),
        ]

    def _clients(self, sort: str) -> list[_Section]:
        client, host = (
            max((getattr(row, MEASURES[sort]) for row in rows if not row.is_rest), default=0)
            for rows in (self._response.clients, self._response.hosts)
        )
        return [self._table(by, sort) for by in (("client", "host") if host > _HOST_FACTOR * client else ("client",))]

    def _ranked(self, by: str, sort: str) -> list[pb.TopRow]:
        measure = _measure(by, sort)
        return sorted(getattr(self._response, TABLES[by]), key=lambda row: (row.is_rest, -measure(row), row.name))

    def _table(self, by: str, sort: str, *, with_idle: bool = False) -> _Section:
        """`with_idle` includes the rest, and rows whose measure is 0."""
        rows = [row for row in self._ranked(by, sort) if with_idle or (_measure(by, sort)(row) and not row.is_rest)]
        if by == "plugin":
            return _section(self._plugin_columns(sort), rows)
        name = Column(f"{TABLES[by]} by {sort}".upper(), partial(self._name, by), is_text=True)
        example = Column("EXAMPLE", partial(self._example, by), is_text=True)
        if sort == "leases" and not with_idle:
            return _section([name, *self._measure_columns(sort, ("leases", "requests"))], rows)
        return _section([name, *self._measure_columns(sort, _COLUMN_ORDER), example], rows)

    def _lagging(self) -> _Section:
        rows = [each for each in self._response.lagging if each.lag or each.is_blocked]
        return _section(watch_columns(self._settings, self._names, "WATCHES BY LAG"), rows)

    def _measure_columns(self, sort: str, measures: Sequence[str]) -> list[Column[pb.TopRow]]:
        cells: dict[str, tuple[str, Callable[[int], str]]] = {
            "requests": ("REQ/S", self._rate),
            "work": ("WORK/S", self._time_rate),
            "sent": ("OUT/S", self._byte_rate),
            "received": ("IN/S", self._byte_rate),
            "time": ("TIME/S", self._time_rate),
            "errors": ("ERR/S", self._rate),
            "events": ("EVENTS/S", self._rate),
            "watches": ("WATCHES", "{:,}".format),
            "leases": ("LEASES", "{:,}".format),
        }

        def column(measure: str) -> Column[pb.TopRow]:
            heading, text = cells[measure]
            is_optional = measure not in (sort, "requests")
            return Column(heading, lambda row: text(getattr(row, MEASURES[measure])), is_optional=is_optional)

        return [column(each) for each in measures]

    def _plugin_columns(self, sort: str) -> list[Column[pb.TopRow]]:
        heading = "PLUGINS BY REQUESTS" if sort == "requests" else "PLUGINS BY TIME"
        return [
            Column(heading, partial(self._name, "plugin"), is_text=True),
            Column("REQ/S", lambda row: self._rate(row.requests)),
            Column("TIME/S", lambda row: self._time_rate(row.plugin_microseconds)),
            Column("AVERAGE", lambda row: _time(row.plugin_microseconds / max(row.requests, 1))),
        ]

    def _name(self, by: str, row: pb.TopRow) -> str:
        if row.is_rest:
            return "(others)"
        if by == "client":
            return client_text(row.name, row.user)
        return self._plain_name(by, row) or _NAMELESS.get(by, "(unknown)")

    def _plain_name(self, by: str, row: pb.TopRow) -> str:
        return key_text(self._settings, row.name) if by in ("prefix", "key") else printable(row.name)

    def _example(self, by: str, row: pb.TopRow) -> str:
        """The request with the most work, without what the row's name says."""
        if not row.rpc:
            return ""
        rpc = "" if by == "rpc" else printable(row.rpc.rpartition("/")[2])
        keys = "" if by == "key" else range_text(self._settings, row.key, row.range_end)
        client = "" if by == "client" else f"by {client_text(row.address, row.user)}"
        return " ".join(filter(None, (rpc, keys, client)))

    def _row_json(self, by: str, row: pb.TopRow) -> dict[str, Any]:
        return record_json(self._settings, row, self._names) | {"name": self._plain_name(by, row)}

    def _rate(self, count: int) -> str:
        rate = count / self._seconds
        return f"{rate:.1f}" if 0 < rate < 10 else f"{rate:,.0f}"

    def _byte_rate(self, size_bytes: int) -> str:
        return gotext.size(round(size_bytes / self._seconds))

    def _time_rate(self, microseconds: int) -> str:
        return _time(microseconds / self._seconds)


def _measure(by: str, sort: str) -> Callable[[pb.TopRow], int]:
    """A plugin has only requests and time."""
    return attrgetter("plugin_microseconds" if by == "plugin" and sort != "requests" else MEASURES[sort])


def _section(columns: Sequence[Column[Any]], rows: Sequence[object]) -> _Section:
    return _Section(len(rows), lambda limit, width: lay_out(columns, rows[:limit], width))


def _time(microseconds: float) -> str:
    if microseconds >= 999_500:
        return f"{microseconds / 1e6:.1f}s"
    return f"{microseconds / 1000:.1f}ms" if 0 < microseconds < 9_950 else f"{microseconds / 1000:.0f}ms"
