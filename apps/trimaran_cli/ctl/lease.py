"""`trimaran lease`: grants, renews, shows and revokes leases."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager

import click

from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.api.errors import ApiError
from trimaran_cli.ctl.calls import Caller, ask, call, run_short, whole_client
from trimaran_cli.ctl.exits import EXIT_BAD_CONNECTION, bad_args
from trimaran_cli.ctl.failures import failed
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.grammar import CtlGroup, flag
from trimaran_cli.ctl.printer import Table, emit, show
from trimaran_cli.ctl.printer_json import flat
from trimaran_cli.ctl.values import parse_int64, parse_lease


@click.group(cls=CtlGroup)
def lease() -> None:
    """Manage leases. Keys attached to a lease are deleted when it expires."""


@command("grant", words="TTL")
def grant(settings: Settings, words: tuple[str, ...]) -> None:
    """Grant a lease of TTL seconds. It is not renewed automatically."""
    if len(words) != 1:
        bad_args("lease grant command needs TTL argument")
    try:
        ttl_s = parse_int64(words[0])
    except ValueError as error:
        bad_args(f"bad TTL ({error})")

    async def work(client: Caller) -> pb.LeaseGrantResponse:
        with _error_context("failed to grant lease ({})"):
            return await call(client, "Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=ttl_s), pb.LeaseGrantResponse)

    response = run_short(settings, work)
    show(
        settings,
        response,
        lambda: [f"lease {response.ID:016x} granted with TTL({response.TTL}s)"],
        json=lambda: flat(response.header, ID=response.ID, TTL=response.TTL, Error=response.error),
    )


@contextmanager
def _error_context(template: str) -> Iterator[None]:
    try:
        yield
    except ApiError as error:
        raise failed(error, template=template) from error


@command("revoke", words="LEASE_ID")
def revoke(settings: Settings, words: tuple[str, ...]) -> None:
    """Revoke a lease and delete the keys attached to it."""
    if len(words) != 1:
        bad_args("lease revoke command needs 1 argument")
    lease_id = parse_lease(words[0])

    async def work(client: Caller) -> pb.LeaseRevokeResponse:
        with _error_context("failed to revoke lease ({})"):
            return await call(client, "Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=lease_id), pb.LeaseRevokeResponse)

    response = run_short(settings, work)
    show(settings, response, lambda: [f"lease {lease_id:016x} revoked"])


@command("timetolive", words="LEASE_ID")
@flag("--keys", help="Also print the keys attached to the lease.")
def timetolive(settings: Settings, words: tuple[str, ...], keys: bool) -> None:
    """Show the remaining time of a lease."""
    if len(words) != 1:
        bad_args("lease timetolive command needs lease ID as argument")
    request = pb.LeaseTimeToLiveRequest(ID=parse_lease(words[0]), keys=keys)
    response = ask(settings, "Lease/LeaseTimeToLive", request, pb.LeaseTimeToLiveResponse, EXIT_BAD_CONNECTION)
    show(settings, response, lambda: [_ttl_line(response, keys)], json=lambda: _ttl_json(response))


def _ttl_line(response: pb.LeaseTimeToLiveResponse, keys: bool) -> bytes:
    if response.grantedTTL == 0 and response.TTL == -1:
        return f"lease {response.ID:016x} already expired".encode()
    text = f"lease {response.ID:016x} granted with TTL({response.grantedTTL}s), remaining({response.TTL}s)".encode()
    return text + b", attached keys([" + b" ".join(response.keys) + b"])" if keys else text


def _ttl_json(response: pb.LeaseTimeToLiveResponse) -> dict[str, object]:
    keys = [b64encode(key).decode() for key in response.keys] or None
    return flat(response.header, id=response.ID, ttl=response.TTL, **{"granted-ttl": response.grantedTTL, "keys": keys})


@command("list")
def list_(settings: Settings, words: tuple[str, ...]) -> None:  # noqa: ARG001 - etcdctl ignores extra arguments
    """List all leases."""
    response = ask(settings, "Lease/LeaseLeases", pb.LeaseLeasesRequest(), pb.LeaseLeasesResponse, EXIT_BAD_CONNECTION)
    ids = [each.ID for each in response.leases]
    show(
        settings,
        response,
        lambda: [f"found {len(ids)} leases", *[f"{each:016x}" for each in ids]],
        table=lambda: Table(("ID",), [(f"{each:016x}",) for each in ids]),
        json=lambda: flat(response.header, leases=[{"id": each} for each in ids]),
    )


@command("keep-alive", words="LEASE_ID")
@flag("--once", help="Renew the lease once.")
def keep_alive(settings: Settings, words: tuple[str, ...], once: bool) -> None:
    """Renew a lease until Ctrl-C, or until it no longer exists."""
    if len(words) != 1:
        bad_args("lease keep-alive command needs lease ID as argument")
    lease_id = parse_lease(words[0])

    async def renew(client: Caller) -> pb.LeaseKeepAliveResponse:
        request = pb.LeaseKeepAliveRequest(ID=lease_id)
        return await call(client, "Lease/LeaseKeepAlive", request, pb.LeaseKeepAliveResponse)

    async def renew_once(client: Caller) -> None:
        if (response := await renew(client)).TTL <= 0:
            raise errors.LeaseNotFound
        _show_renewed(settings, response)

    async def keep(client: Caller) -> None:
        import trio

        client = whole_client(client)
        while (response := await renew(client)).TTL > 0:
            _show_renewed(settings, response)
            await trio.sleep(response.TTL / 3)
        if settings.write_out == "simple":
            emit([f"lease {lease_id:016x} expired or revoked."])

    run_short(settings, renew_once if once else keep, EXIT_BAD_CONNECTION)


def _show_renewed(settings: Settings, response: pb.LeaseKeepAliveResponse) -> None:
    show(
        settings,
        response,
        lambda: [f"lease {response.ID:016x} keepalived with TTL({response.TTL})"],
        json=lambda: flat(response.header, ID=response.ID, TTL=response.TTL),
    )


for each in (grant, revoke, timetolive, list_, keep_alive):
    lease.add_command(each)
