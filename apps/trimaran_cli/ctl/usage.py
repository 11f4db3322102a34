"""`trimaran usage`: what fills the store, by key prefix. Uses only Range and Watch, so it works with etcd too."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from dataclasses import asdict, dataclass
from typing import Any, Final

import click
import trio

from trimaran.api.errors import Compacted, PermissionDenied, UserEmpty
from trimaran_cli.ctl import gotext
from trimaran_cli.ctl.denials import profile_step
from trimaran_cli.ctl.exits import EXIT_ERROR, Failed, bad_args
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.grammar import flag
from trimaran_cli.ctl.printer import Table, emit, show_json, show_table, unsupported
from trimaran_cli.ctl.printer_keys import key_text
from trimaran_cli.ctl.progress import counting
from trimaran_cli.ctl.ranges import key_bytes
from trimaran_cli.ctl.session import run
from trimaran_client.calls.scanning import Pages
from trimaran_client.calls.watching import Watch
from trimaran_client.client import Client
from trimaran_client.data.requests import prefix_bounds
from trimaran_client.data.values import EventKind, KeyValue
from trimaran_client.undo.times import oldest_revision

#: After this long without events, the server is asked whether the history has ended.
_SILENCE_S: Final = 5.0


@dataclass(slots=True)
class Usage:
    """The space that a group of keys takes. Sizes are those of keys plus values."""

    keys: int = 0
    live_bytes: int = 0
    history_bytes: int = 0

    def add(self, other: Usage) -> None:
        self.keys += other.keys
        self.live_bytes += other.live_bytes
        self.history_bytes += other.history_bytes


def group_of(key: bytes, prefix: bytes, separator: bytes, depth: int) -> bytes:
    """The key up to the end of `depth` path elements after `prefix`, or up to its last separator if it has fewer."""
    end = len(prefix)
    if key.startswith(separator, end):  # a leading separator does not end an element
        end += len(separator)
    for _ in range(depth):
        found = key.find(separator, end)
        if found < 0:
            break
        end = found + len(separator)
    return key[:end]


class Survey:
    """Collects the usage of the keys with a prefix, at one revision. `progress` is called with the records read."""

    def __init__(self, prefix: bytes, separator: bytes, depth: int, progress: Callable[[float], None]) -> None:
        self.groups: defaultdict[bytes, Usage] = defaultdict(Usage)
        self.revision = 0
        self._prefix = prefix
        self._separator = separator
        self._depth = depth
        self._progress = progress
        self._records = 0

    def _usage_of(self, key: bytes) -> Usage:
        return self.groups[group_of(key, self._prefix, self._separator, self._depth)]

    def _read(self, records: int) -> None:
        self._records += records
        self._progress(self._records)

    async def read_live(self, client: Client) -> None:
        pages = Pages(client.backend, prefix_bounds(self._prefix))
        while page := await pages.next_page():
            pages.revision = pages.revision or pages.store_revision
            for kv in page:
                usage = self._usage_of(kv.key)
                usage.keys += 1
                usage.live_bytes += _size(kv)
            self._read(len(page))
        self.revision = pages.revision or pages.store_revision

    async def read_history(self, client: Client) -> None:
        """Add up the history: each retained change has replaced one version, and a deletion also leaves its key.

        All keys are watched: only then does an event mark the last revision. etcd 3.4 answers a progress request too
        early while a watch catches up.
        """
        first = await oldest_revision(client.backend, b"\0") + 1
        if first > self.revision:
            return
        async with client.watch_prefix(b"", start_revision=first, prev_kv=True) as watch:
            while watch.next_revision <= self.revision:
                await self._read_batch(watch)

    async def _read_batch(self, watch: Watch) -> None:
        with trio.move_on_after(_SILENCE_S):
            events = (await watch.next_batch()).events
            for event in events:
                if event.revision <= self.revision and event.kv.key.startswith(self._prefix):
                    replaced = 0 if event.prev_kv is None else _size(event.prev_kv)
                    tombstone = len(event.kv.key) if event.kind is EventKind.DELETE else 0
                    self._usage_of(event.kv.key).history_bytes += replaced + tombstone
            self._read(len(events))
            return
        await watch.request_progress()  # a restored store may have no event at its revision


def _size(kv: KeyValue) -> int:
    return len(kv.key) + len(kv.value)


@command("usage", words="[PREFIX]")
@click.option(
    "--depth", type=click.IntRange(min=0), default=2, show_default=True, help="Path elements to group by, after PREFIX."
)
@click.option("--separator", default="/", show_default=True, help="What separates the path elements of a key.")
@click.option(
    "--limit", type=click.IntRange(min=0), default=20, show_default=True, help="Number of prefixes to list; 0 for all."
)
@flag("--no-history", help="Skip the history. Reading it takes longer, and needs read permission for all keys.")
def usage(settings: Settings, words: tuple[str, ...], depth: int, separator: str, limit: int, no_history: bool) -> None:
    """Show which key prefixes fill the store, largest first.

    Live bytes are the current keys and values. History bytes are the older versions and deleted keys that a compaction
    would remove. The command reads all of them from the server.
    """
    if len(words) > 1:
        bad_args("usage takes at most one prefix")
    if not separator:
        bad_args("--separator must not be empty")
    if settings.write_out not in ("simple", "table", "json"):
        raise unsupported(settings.write_out)
    with counting("records read") as progress:
        survey = Survey(key_bytes(words[0] if words else ""), key_bytes(separator), depth, progress)
        run(settings, lambda client: _read(survey, client, history=not no_history))
    ranked = sorted(survey.groups.items(), key=lambda row: (-row[1].live_bytes - row[1].history_bytes, row[0]))
    listed = ranked[: limit or None]
    others, total = _sum(ranked[len(listed) :]), _sum(ranked)
    if settings.write_out == "json":
        prefixes = [{"prefix": key_text(settings, prefix), **_fields(each, no_history)} for prefix, each in listed]
        sums = {"others": _fields(others, no_history), "total": _fields(total, no_history)}
        show_json({"revision": survey.revision, "prefixes": prefixes, **sums})
        return
    rows = [(key_text(settings, prefix) or "(no prefix)", each) for prefix, each in listed]
    rows += [(f"({len(ranked) - len(listed):,} more)", others)] if len(ranked) > len(listed) else []
    table = Table(
        ("keys", "live", "history", "prefix"), [_cells(*row, no_history) for row in (*rows, ("(total)", total))]
    )
    if settings.write_out == "table":
        show_table(table)
    else:
        lines = [[heading.upper() for heading in table.headings], *table.rows]
        emit(f"{keys:>10}  {live:>8}  {history:>8}  {prefix}" for keys, live, history, prefix in lines)


async def _read(survey: Survey, client: Client, *, history: bool) -> None:
    try:
        await survey.read_live(client)
        if history:
            try:
                await survey.read_history(client)
            except (PermissionDenied, UserEmpty) as error:
                step = profile_step(error) or "history needs read permission for all keys: add --no-history"
                raise Failed(error.text, EXIT_ERROR, step) from error
    except Compacted as error:
        raise Failed("the store was compacted while it was being read", EXIT_ERROR, "run the command again") from error


def _sum(rows: list[tuple[bytes, Usage]]) -> Usage:
    total = Usage()
    for _, each in rows:
        total.add(each)
    return total


def _fields(usage: Usage, no_history: bool) -> dict[str, Any]:
    return asdict(usage) | ({"history_bytes": None} if no_history else {})


def _cells(name: str, usage: Usage, no_history: bool) -> tuple[str, ...]:
    history = "-" if no_history else gotext.size(usage.history_bytes)
    return f"{usage.keys:,}", gotext.size(usage.live_bytes), history, name
