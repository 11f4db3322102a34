"""`trimaran list`: the open connections, watches and leases of the whole cluster. recipe_lists.py has the rest."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, TypeAlias, TypeVar

import click
from google.protobuf.message import Message

from trimaran.api import messages as pb
from trimaran_cli.ctl import gotext
from trimaran_cli.ctl.columns import Column, lay_out
from trimaran_cli.ctl.diagnostics import (
    client_text,
    diagnose,
    member_name,
    member_names,
    members_json,
    missing_members,
    record_json,
    watch_columns,
)
from trimaran_cli.ctl.exits import bad_args
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.grammar import CtlGroup, flag
from trimaran_cli.ctl.printer import Table, emit, show_json, show_table, unsupported
from trimaran_cli.ctl.printer_keys import key_text, printable
from trimaran_cli.ctl.ranges import key_range, one_key
from trimaran_cli.ctl.recipe_lists import locks, periodic, queues
from trimaran_cli.ctl.session import run

M = TypeVar("M", bound=Message)
_Response: TypeAlias = pb.ConnectionsResponse | pb.WatchesResponse | pb.LeasesResponse

_LIMIT_MAX: Final = 1_000
_KEYS_SHOWN: Final = 3

_client = click.option("--client", default="", metavar="CLIENT", help="Match only this host, HOST:PORT or user.")
_limit = click.option(
    "--limit", type=click.IntRange(1, _LIMIT_MAX), default=100, show_default=True, help="Number of rows to list."
)
_prefix = flag("--prefix", help="Match all keys that begin with KEY.")


@click.group("list", cls=CtlGroup)
def list_() -> None:
    """List connections, watches, leases, locks, periodic jobs or queues.

    The first three cover all members, and need admin permission. The others scan the keys under a prefix, need read
    permission for it, and also work with etcd.
    """


@command("connections")
@_client
@_limit
def connections(settings: Settings, words: tuple[str, ...], client: str, limit: int) -> None:
    """List the client connections; those with the most unread responses come first."""
    if words:
        bad_args("list connections takes no arguments: select a client with --client")
    request = pb.ConnectionsRequest(client=client, limit=limit)
    response = _ask(settings, "Connections", request, pb.ConnectionsResponse)
    _show(settings, response, "connections", response.connections, _connection_columns(member_names(response.members)))


@command("watches", words="[KEY]")
@_prefix
@_client
@_limit
def watches(settings: Settings, words: tuple[str, ...], prefix: bool, client: str, limit: int) -> None:
    """List the watches, or those on KEY; those furthest behind come first.

    The lag is the number of revisions that the watch has not been sent yet.
    """
    key, range_end = _keys("list watches", words, prefix)
    request = pb.WatchesRequest(client=client, limit=limit, key=key, range_end=range_end)
    response = _ask(settings, "Watches", request, pb.WatchesResponse)
    columns = watch_columns(settings, member_names(response.members), "CLIENT")
    _show(settings, response, "watches", response.watches, columns)


@command("leases", words="[KEY]")
@_prefix
@_client
@_limit
def leases(settings: Settings, words: tuple[str, ...], prefix: bool, client: str, limit: int) -> None:
    """List the leases, or those of KEY, with the client that renews each.

    With KEY, the lease of the oldest key comes first, so `trimaran list leases NAME/ --prefix` begins with the holder
    of the lock NAME.
    """
    key, range_end = _keys("list leases", words, prefix)
    request = pb.LeasesRequest(client=client, limit=limit, key=key, range_end=range_end)
    response = _ask(settings, "Leases", request, pb.LeasesResponse)
    _show(settings, response, "leases", response.leases, _lease_columns(settings, member_names(response.members)))
    if response.keys_without_lease:
        count = f"{response.keys_without_lease:,}"
        click.echo(f"Keys in this range without a lease: {count}. If it is a lock, such a key may hold it.", err=True)


def _keys(name: str, words: tuple[str, ...], prefix: bool) -> tuple[bytes, bytes]:
    if not words and not prefix:
        return b"", b""
    one_key(name, words, prefix=prefix)
    return key_range(words, prefix=prefix, from_key=False)


def _ask(settings: Settings, method: str, request: Message, response: type[M]) -> M:
    if settings.write_out not in ("simple", "table", "json"):
        raise unsupported(settings.write_out)
    return run(settings, lambda client: diagnose(client, method, request, response))


def _show(settings: Settings, response: _Response, noun: str, rows: Sequence[M], columns: list[Column[M]]) -> None:
    if settings.write_out == "json":
        names = member_names(response.members)
        records = [record_json(settings, each, names) for each in rows]
        show_json({"members": members_json(response.members), "count": response.count, noun: records})
    elif settings.write_out == "table":
        show_table(Table([each.heading for each in columns], [[each.cell(row) for each in columns] for row in rows]))
    else:
        emit(lay_out(columns, rows) if rows else [f"No {noun} found."])
    for line in missing_members(response.members):
        click.echo(line, err=True)
    if response.count > len(rows):
        remedy = "narrow the selection" if len(rows) == _LIMIT_MAX else "raise --limit, or narrow the selection"
        click.echo(f"Showing {len(rows):,} of {response.count:,} {noun}: {remedy}.", err=True)


def _connection_columns(names: Mapping[int, str]) -> list[Column[pb.ConnectionInfo]]:
    return [
        Column("CLIENT", lambda each: client_text(each.address, each.user), is_text=True),
        Column("MEMBER", lambda each: member_name(names, each.member_id), is_text=True),
        Column("PROTOCOL", lambda each: printable(each.protocol) + (" TLS" if each.tls else ""), is_text=True),
        Column("AGE", lambda each: gotext.duration(each.age_seconds)),
        Column("IDLE", lambda each: gotext.duration(each.idle_seconds)),
        Column("CALLS", lambda each: f"{each.calls:,}"),
        Column("WATCHES", lambda each: f"{each.watches:,}"),
        Column("UNREAD", lambda each: gotext.size(each.unread_bytes)),
    ]


def _lease_columns(settings: Settings, names: Mapping[int, str]) -> list[Column[pb.LeaseInfo]]:
    return [
        Column("LEASE", lambda each: f"{each.ID:016x}", is_text=True),
        Column("TTL", lambda each: f"{each.granted_ttl}s"),
        Column("LEFT", lambda each: "?" if each.ttl < 0 else f"{each.ttl}s"),
        Column("CLIENT", _lease_client, is_text=True),
        Column("MEMBER", lambda each: member_name(names, each.member_id) or "-", is_text=True),
        Column("LAST SEEN", _last_seen, is_text=True),
        Column("KEYS", lambda each: _lease_keys(settings, each), is_text=True),
    ]


def _lease_client(lease: pb.LeaseInfo) -> str:
    return client_text(lease.address, lease.user) if lease.member_id else "(unknown)"


def _last_seen(lease: pb.LeaseInfo) -> str:
    if not lease.member_id:
        return "-"
    return f"{'renewed' if lease.is_renewed else 'granted'} {gotext.duration(lease.idle_milliseconds // 1000)} ago"


def _lease_keys(settings: Settings, lease: pb.LeaseInfo) -> str:
    shown = [key_text(settings, key) for key in lease.keys[:_KEYS_SHOWN]]
    more = lease.key_count - len(shown)
    return ", ".join(shown) + (f" and {more:,} more" if more > 0 else "") if shown else "-"


for each in (connections, watches, leases, locks, periodic, queues):
    list_.add_command(each)
