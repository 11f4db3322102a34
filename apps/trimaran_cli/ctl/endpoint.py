"""`trimaran endpoint`: shows the state of each endpoint, one line each.

Source: etcd etcdctl/ctlv3/command/ep_command.go of 3.6 (columns).
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any, Generic, NamedTuple, TypeVar

import click
from google.protobuf.message import Message

from trimaran.api import messages as pb
from trimaran.api.errors import ApiError, PermissionDenied, UserEmpty
from trimaran.clock import monotonic
from trimaran_cli.ctl.calls import Caller, at_once, call, members_of, run_short
from trimaran_cli.ctl.denials import profile_step, show_profile_step
from trimaran_cli.ctl.exits import EXIT_ERROR, Failed
from trimaran_cli.ctl.failures import text_of
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.gotext import boolean, duration, quote, size
from trimaran_cli.ctl.grammar import CtlGroup, flag
from trimaran_cli.ctl.printer import Table, emit, show_json, show_table, unsupported
from trimaran_cli.ctl.printer_fields import fields_of
from trimaran_cli.ctl.values import Int64

M = TypeVar("M", bound=Message)

_STATUS_HEADINGS = (
    *(
        "endpoint",
        "ID",
        "version",
        "storage version",
        "db size",
        "in use",
        "percentage not in use",
        "quota",
        "is leader",
    ),
    *("is learner", "raft term", "raft index", "raft applied index", "errors", "downgrade target version"),
    "downgrade enabled",
)
cluster_flag = flag("--cluster", help="Use the endpoints of all members from the cluster's member list.")


@click.group(cls=CtlGroup)
def endpoint() -> None:
    """Show the status, health or hash of endpoints."""


async def endpoints_of(client: Caller, settings: Settings, cluster: bool) -> list[str]:
    """The endpoints of `--endpoints`, or the client URLs of all members."""
    return client_urls(await cluster_members(client)) if cluster else list(settings.endpoints)


async def cluster_members(client: Caller) -> list[pb.Member]:
    """The members for `--cluster`. Raises Failed, with etcdctl's message."""
    try:
        return await members_of(client)
    except ApiError as error:
        message = f"failed to fetch endpoints from etcd cluster member list: {text_of(error)}"
        raise Failed(message, next_step=profile_step(error)) from error


def client_urls(members: list[pb.Member]) -> list[str]:
    return [url for member in members for url in member.clientURLs]


# -- health


class Health(NamedTuple):
    endpoint: str
    healthy: bool
    took: str
    error: str

    def json(self) -> dict[str, Any]:
        error = {"error": self.error} if self.error else {}
        return {"endpoint": self.endpoint, "health": self.healthy, "took": self.took, **error}

    def fields(self) -> Iterator[str]:
        yield f'"Endpoint" : {quote(self.endpoint)}'
        yield f'"Health" : {boolean(self.healthy)}'
        yield f'"Took" : {self.took}'
        yield f'"Error" : {self.error}'
        yield ""


@command("health")
@cluster_flag
def health(settings: Settings, words: tuple[str, ...], cluster: bool) -> None:  # noqa: ARG001 - ignored by etcdctl
    """Check whether each endpoint can serve a read, and whether it has alarms or refuses writes."""

    async def work(client: Caller) -> list[Health]:
        return await _all(client, await endpoints_of(client, settings, cluster), settings, _health)

    found = run_short(settings, work)
    _show_health(settings.write_out, found)
    if any(each.error for each in found):
        raise Failed("unhealthy cluster")


async def _all(
    client: Caller,
    endpoints: Iterable[str],
    settings: Settings,
    look: Callable[[Caller, str, str], Any],
) -> list[Any]:
    """Call `look` for all endpoints concurrently; the results are in the order of the endpoints."""
    found: dict[str, Any] = {}

    async def one(endpoint: str) -> None:
        found[endpoint] = await look(client, endpoint, settings.url(endpoint))

    names = list(dict.fromkeys(endpoints))
    await at_once(client, [(settings.url(name), partial(one, name)) for name in names])
    return [found[name] for name in names]


async def _health(client: Caller, endpoint: str, url: str) -> Health:
    began = monotonic()
    error = ""
    try:
        await call(client, "KV/Range", pb.RangeRequest(key=b"health"), pb.RangeResponse, endpoint=url)
    except PermissionDenied:
        pass  # the permission check needs a leader, so the member is healthy
    except ApiError as failure:
        error = text_of(failure)
        show_profile_step(failure)
    took = duration(monotonic() - began)
    if not error:
        error = await _alarms(client, url) or await _refusal(client, url)
    return Health(endpoint, not error, took, error)


async def _alarms(client: Caller, url: str) -> str:
    request = pb.AlarmRequest(action=pb.AlarmRequest.GET)
    try:
        response = await call(client, "Maintenance/Alarm", request, pb.AlarmResponse, endpoint=url)
    except ApiError:
        return "Unable to fetch the alarm list"
    names = [pb.AlarmType.Name(each.alarm) if each.alarm in (1, 2) else "UNKNOWN" for each in response.alarms]
    return f"Active Alarm(s): {' '.join(names)} " if names else ""


async def _refusal(client: Caller, url: str) -> str:
    """Why the member refuses writes. A standby that only makes them wait is healthy, or it would never be sent one."""
    try:
        status = await call(client, "Maintenance/Status", pb.StatusRequest(), pb.StatusResponse, endpoint=url)
    except (PermissionDenied, UserEmpty):
        return ""  # some releases of etcd show it only to root
    except ApiError:
        return "Unable to fetch the status"
    if not status.errors:
        return ""
    from trimaran_diagnostics.checkup.readings import refusal_in  # only now, so that the command starts faster

    return (reason := refusal_in(status)) and f"writes are refused: {reason}"


def _show_health(form: str, found: list[Health]) -> None:
    if form == "simple":
        for each in found:
            if each.error:
                click.echo(f"{each.endpoint} is unhealthy: failed to commit proposal: {each.error}", err=True)
            else:
                emit([f"{each.endpoint} is healthy: successfully committed proposal: took = {each.took}"])
    elif form == "json":
        show_json([each.json() for each in found])
    elif form == "fields":
        emit(line for each in found for line in each.fields())
    elif form == "table":
        rows = [(each.endpoint, boolean(each.healthy), each.took, each.error) for each in found]
        show_table(Table(("endpoint", "health", "took", "error"), rows))
    else:
        raise unsupported(form)


# -- status and hash


class EndpointResult(NamedTuple, Generic[M]):
    endpoint: str
    response: M | None
    error: str
    next_step: str = ""


@command("status")
@cluster_flag
def status(settings: Settings, words: tuple[str, ...], cluster: bool) -> None:  # noqa: ARG001 - ignored by etcdctl
    """Show the status of each endpoint's member: ID, version, size, leader and Raft state."""

    async def look(client: Caller, endpoint: str, url: str) -> EndpointResult[pb.StatusResponse]:
        return await _call_endpoint(client, endpoint, url, "Status", pb.StatusRequest(), pb.StatusResponse)

    _show_results(settings, cluster, look, "Status", "status", _status_row, _STATUS_HEADINGS, _status_fields)


@command("hashkv")
@cluster_flag
@click.option("--rev", type=Int64(), default=0, help="Read at this revision; defaults to the latest.")
def hashkv(settings: Settings, words: tuple[str, ...], cluster: bool, rev: int) -> None:  # noqa: ARG001
    """Show the hash of each member's keys and their history."""

    async def look(client: Caller, endpoint: str, url: str) -> EndpointResult[pb.HashKVResponse]:
        return await _call_endpoint(client, endpoint, url, "HashKV", pb.HashKVRequest(revision=rev), pb.HashKVResponse)

    headings = ("endpoint", "hash", "hash_revision")
    code = _show_results(settings, cluster, look, "HashKV", "hash", _hash_row, headings, _hash_fields)
    if code:
        raise Failed(code)


async def _call_endpoint(
    client: Caller, endpoint: str, url: str, method: str, request: Message, response: type[M]
) -> EndpointResult[M]:
    try:
        return EndpointResult(
            endpoint, await call(client, f"Maintenance/{method}", request, response, endpoint=url), ""
        )
    except ApiError as error:
        return EndpointResult(endpoint, None, text_of(error), profile_step(error))


def _show_results(
    settings: Settings,
    cluster: bool,
    look: Callable[[Caller, str, str], Any],
    title: str,
    noun: str,
    row: Callable[[str, Any], tuple[str, ...]],
    headings: tuple[str, ...],
    fields: Callable[[str, Any, bool], Iterable[str]],
) -> str:
    """Print the responses; returns the last error. Raises SystemExit where etcdctl exits without another message."""

    async def work(client: Caller) -> list[EndpointResult[Any]]:
        return await _all(client, await endpoints_of(client, settings, cluster), settings, look)

    found = run_short(settings, work)
    for each in found:
        if each.response is None:
            click.echo(f"Failed to get the {noun} of endpoint {each.endpoint} ({each.error})", err=True)
        if each.next_step:
            click.echo(f"Next: {each.next_step}", err=True)
    responses = [(each.endpoint, each.response) for each in found if each.response is not None]
    form = settings.write_out
    if form == "simple":
        emit(", ".join(row(*each)) for each in responses)
    elif form == "table":
        show_table(Table(headings, [row(*each) for each in responses]))
    elif form == "json":
        show_json([{"Endpoint": endpoint, title: response} for endpoint, response in responses])
    elif form == "fields":
        emit(line for each in responses for line in fields(*each, settings.hex))
    else:
        raise unsupported(form)
    errors = [each.error for each in found if each.error]
    if errors and noun == "status":
        sys.exit(EXIT_ERROR)
    return errors[-1] if errors else ""


def _status_row(endpoint: str, response: pb.StatusResponse) -> tuple[str, ...]:
    unused = 100 - response.dbSizeInUse * 100 // response.dbSize if response.dbSize else 0
    return (
        endpoint,
        f"{response.header.member_id:x}",
        response.version,
        response.storageVersion,
        size(response.dbSize),
        size(response.dbSizeInUse),
        f"{unused}%",
        size(response.dbSizeQuota),
        boolean(response.leader == response.header.member_id),
        boolean(response.isLearner),
        str(response.raftTerm),
        str(response.raftIndex),
        str(response.raftAppliedIndex),
        ", ".join(response.errors),
        response.downgradeInfo.targetVersion,
        boolean(response.downgradeInfo.enabled),
    )


def _status_fields(endpoint: str, response: pb.StatusResponse, hexadecimal: bool) -> Iterator[str]:
    yield from fields_of(response, hexadecimal=hexadecimal) or ()
    yield f'"Endpoint" : {quote(endpoint)}'
    yield f'"DowngradeTargetVersion" : {quote(response.downgradeInfo.targetVersion)}'
    yield f'"DowngradeEnabled" : {boolean(response.downgradeInfo.enabled)}'
    yield ""


def _hash_row(endpoint: str, response: pb.HashKVResponse) -> tuple[str, ...]:
    return endpoint, str(response.hash), str(response.hash_revision)


def _hash_fields(endpoint: str, response: pb.HashKVResponse, hexadecimal: bool) -> Iterator[str]:
    yield from fields_of(response, hexadecimal=hexadecimal) or ()
    yield f'"Endpoint" : {quote(endpoint)}'
    yield f'"Hash" : {response.hash}'
    yield f'"HashRevision" : {response.hash_revision}'
    yield ""


for each in (health, status, hashkv):
    endpoint.add_command(each)
