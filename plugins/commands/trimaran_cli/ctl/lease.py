"""`trimaran lease`: grants, renews, shows and revokes leases."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager

import click
import trio

from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.api.errors import ApiError
from trimaran_cli.ctl.exits import EXIT_BAD_CONNECTION, bad_args
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.grammar import CtlGroup, flag
from trimaran_cli.ctl.printer import Table, emit, show
from trimaran_cli.ctl.printer_json import flat
from trimaran_cli.ctl.session import ask, call, failed, run
from trimaran_cli.ctl.values import parse_int64, parse_lease
from trimaran_client.remote.connecting import RemoteClient

_RENEW = "/etcdserverpb.Lease/LeaseKeepAlive"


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

    async def work(client: RemoteClient) -> pb.LeaseGrantResponse:
        with _saying("failed to grant lease ({})"):
            return await call(client, "Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=ttl_s), pb.LeaseGrantResponse)

    answer = run(settings, work)
    show(
        settings,
        answer,
        lambda: [f"lease {answer.ID:016x} granted with TTL({answer.TTL}s)"],
        json=lambda: flat(answer.header, ID=answer.ID, TTL=answer.TTL, Error=answer.error),
    )


@contextmanager
def _saying(said: str) -> Iterator[None]:
    try:
        yield
    except ApiError as error:
        raise failed(error, said=said) from error


@command("revoke", words="LEASE_ID")
def revoke(settings: Settings, words: tuple[str, ...]) -> None:
    """Revoke a lease and delete the keys attached to it."""
    if len(words) != 1:
        bad_args("lease revoke command needs 1 argument")
    lease_id = parse_lease(words[0])

    async def work(client: RemoteClient) -> pb.LeaseRevokeResponse:
        with _saying("failed to revoke lease ({})"):
            return await call(client, "Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=lease_id), pb.LeaseRevokeResponse)

    answer = run(settings, work)
    show(settings, answer, lambda: [f"lease {lease_id:016x} revoked"])


@command("timetolive", words="LEASE_ID")
@flag("--keys", help="Also print the keys attached to the lease.")
def timetolive(settings: Settings, words: tuple[str, ...], keys: bool) -> None:
    """Show the remaining time of a lease."""
    if len(words) != 1:
        bad_args("lease timetolive command needs lease ID as argument")
    request = pb.LeaseTimeToLiveRequest(ID=parse_lease(words[0]), keys=keys)
    answer = ask(settings, "Lease/LeaseTimeToLive", request, pb.LeaseTimeToLiveResponse, EXIT_BAD_CONNECTION)
    show(settings, answer, lambda: [_told(answer, keys)], json=lambda: _told_json(answer))


def _told(answer: pb.LeaseTimeToLiveResponse, keys: bool) -> bytes:
    if answer.grantedTTL == 0 and answer.TTL == -1:
        return f"lease {answer.ID:016x} already expired".encode()
    text = f"lease {answer.ID:016x} granted with TTL({answer.grantedTTL}s), remaining({answer.TTL}s)".encode()
    return text + b", attached keys([" + b" ".join(answer.keys) + b"])" if keys else text


def _told_json(answer: pb.LeaseTimeToLiveResponse) -> dict[str, object]:
    keys = [b64encode(key).decode() for key in answer.keys] or None
    return flat(answer.header, id=answer.ID, ttl=answer.TTL, **{"granted-ttl": answer.grantedTTL, "keys": keys})


@command("list")
def list_(settings: Settings, words: tuple[str, ...]) -> None:  # noqa: ARG001 - as etcdctl, which takes any
    """List all leases."""
    answer = ask(settings, "Lease/LeaseLeases", pb.LeaseLeasesRequest(), pb.LeaseLeasesResponse, EXIT_BAD_CONNECTION)
    ids = [each.ID for each in answer.leases]
    show(
        settings,
        answer,
        lambda: [f"found {len(ids)} leases", *[f"{each:016x}" for each in ids]],
        table=lambda: Table(("ID",), [(f"{each:016x}",) for each in ids]),
        json=lambda: flat(answer.header, leases=[{"id": each} for each in ids]),
    )


@command("keep-alive", words="LEASE_ID")
@flag("--once", help="Renew the lease once.")
def keep_alive(settings: Settings, words: tuple[str, ...], once: bool) -> None:
    """Renew a lease until Ctrl-C, or until it no longer exists."""
    if len(words) != 1:
        bad_args("lease keep-alive command needs lease ID as argument")
    lease_id = parse_lease(words[0])

    async def work(client: RemoteClient) -> None:
        answer = await _renewed(client, lease_id)
        if answer.TTL <= 0 and once:
            raise errors.LeaseNotFound
        while answer.TTL > 0:
            _show_renewed(settings, answer)
            if once:
                return
            await trio.sleep(answer.TTL / 3)
            answer = await _renewed(client, lease_id)
        if settings.write_out == "simple":
            emit([f"lease {lease_id:016x} expired or revoked."])

    run(settings, work, EXIT_BAD_CONNECTION)


async def _renewed(client: RemoteClient, lease_id: int) -> pb.LeaseKeepAliveResponse:
    """Returns the whole message, because `Client.lease_renew` returns only the TTL."""
    request = pb.LeaseKeepAliveRequest(ID=lease_id).SerializeToString()
    stream = await client.backend.stream(_RENEW, request)
    try:
        return pb.LeaseKeepAliveResponse.FromString(await stream.receive())
    finally:
        await stream.close()


def _show_renewed(settings: Settings, answer: pb.LeaseKeepAliveResponse) -> None:
    show(
        settings,
        answer,
        lambda: [f"lease {answer.ID:016x} keepalived with TTL({answer.TTL})"],
        json=lambda: flat(answer.header, ID=answer.ID, TTL=answer.TTL),
    )


for each in (grant, revoke, timetolive, list_, keep_alive):
    lease.add_command(each)
