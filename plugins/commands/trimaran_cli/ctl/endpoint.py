"""`trimaran endpoint`: shows the state of each endpoint, one line each.

Source: etcd etcdctl/ctlv3/command/ep_command.go of 3.6 (columns).
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

import click
import trio
from google.protobuf.message import Message

from trimaran.api import messages as pb
from trimaran.api.errors import ApiError, PermissionDenied
from trimaran_cli.ctl.exits import EXIT_ERROR, Failed
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.gotext import boolean, duration, quote, size
from trimaran_cli.ctl.grammar import CtlGroup, flag
from trimaran_cli.ctl.printer import Table, emit, show_json, show_table, unsupported
from trimaran_cli.ctl.printer_fields import fields_of
from trimaran_cli.ctl.session import call, run, text_of
from trimaran_cli.ctl.values import Int64
from trimaran_client.remote.connecting import RemoteClient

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


async def endpoints_of(client: RemoteClient, settings: Settings, cluster: bool) -> list[str]:
    """The endpoints of `--endpoints`, or the client URLs of all members."""
    if not cluster:
        return list(settings.endpoints)
    try:
        answer = await call(
            client, "Cluster/MemberList", pb.MemberListRequest(linearizable=True), pb.MemberListResponse
        )
    except ApiError as error:
        raise Failed(f"failed to fetch endpoints from etcd cluster member list: {text_of(error)}") from error
    return [url for member in answer.members for url in member.clientURLs]


# -- health


@dataclass(frozen=True, slots=True)
class Health:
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
def health(settings: Settings, words: tuple[str, ...], cluster: bool) -> None:  # noqa: ARG001 - etcdctl takes any
    """Check whether each endpoint answers a read, and whether there are alarms."""

    async def work(client: RemoteClient) -> list[Health]:
        return await _all(client, await endpoints_of(client, settings, cluster), settings, _health)

    found = run(settings, work)
    _show_health(settings.write_out, found)
    if any(each.error for each in found):
        raise Failed("unhealthy cluster")


async def _all(
    client: RemoteClient,
    endpoints: Iterable[str],
    settings: Settings,
    look: Callable[[RemoteClient, str, str], Any],
) -> list[Any]:
    """Call `look` for all endpoints at once; the results are in the order of the endpoints."""
    found: dict[str, Any] = {}

    async def one(endpoint: str) -> None:
        found[endpoint] = await look(client, endpoint, settings.url(endpoint))

    names = list(dict.fromkeys(endpoints))
    async with trio.open_nursery() as nursery:
        for name in names:
            nursery.start_soon(one, name)
    return [found[name] for name in names]


async def _health(client: RemoteClient, endpoint: str, url: str) -> Health:
    began = trio.current_time()
    error = ""
    try:
        await call(client, "KV/Range", pb.RangeRequest(key=b"health"), pb.RangeResponse, endpoint=url)
    except PermissionDenied:
        pass  # the permission check needs a leader, so the member is healthy
    except ApiError as failure:
        error = text_of(failure)
    took = duration(trio.current_time() - began)
    if not error:
        error = await _alarms(client, url)
    return Health(endpoint, not error, took, error)


async def _alarms(client: RemoteClient, url: str) -> str:
    request = pb.AlarmRequest(action=pb.AlarmRequest.GET)
    try:
        answer = await call(client, "Maintenance/Alarm", request, pb.AlarmResponse, endpoint=url)
    except ApiError:
        return "Unable to fetch the alarm list"
    names = [pb.AlarmType.Name(each.alarm) if each.alarm in (1, 2) else "UNKNOWN" for each in answer.alarms]
    return f"Active Alarm(s): {' '.join(names)} " if names else ""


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


@dataclass(frozen=True, slots=True)
class Answered(Generic[M]):
    endpoint: str
    answer: M | None
    error: str


@command("status")
@cluster_flag
def status(settings: Settings, words: tuple[str, ...], cluster: bool) -> None:  # noqa: ARG001 - etcdctl takes any
    """Show the status of each endpoint's member: ID, version, size, leader and Raft state."""

    async def look(client: RemoteClient, endpoint: str, url: str) -> Answered[pb.StatusResponse]:
        return await _answered(client, endpoint, url, "Status", pb.StatusRequest(), pb.StatusResponse)

    _show_answers(settings, cluster, look, "Status", "status", _status_row, _STATUS_HEADINGS, _status_fields)


@command("hashkv")
@cluster_flag
@click.option("--rev", type=Int64(), default=0, help="Read at this revision; the newest by default.")
def hashkv(settings: Settings, words: tuple[str, ...], cluster: bool, rev: int) -> None:  # noqa: ARG001 - etcdctl takes any
    """Show the hash of each member's keys and their history."""

    async def look(client: RemoteClient, endpoint: str, url: str) -> Answered[pb.HashKVResponse]:
        return await _answered(client, endpoint, url, "HashKV", pb.HashKVRequest(revision=rev), pb.HashKVResponse)

    headings = ("endpoint", "hash", "hash_revision")
    code = _show_answers(settings, cluster, look, "HashKV", "hash", _hash_row, headings, _hash_fields)
    if code:
        raise Failed(code)


async def _answered(
    client: RemoteClient, endpoint: str, url: str, method: str, request: Message, answer: type[M]
) -> Answered[M]:
    try:
        return Answered(endpoint, await call(client, f"Maintenance/{method}", request, answer, endpoint=url), "")
    except ApiError as error:
        return Answered(endpoint, None, text_of(error))


def _show_answers(
    settings: Settings,
    cluster: bool,
    look: Callable[[RemoteClient, str, str], Any],
    title: str,
    noun: str,
    row: Callable[[str, Any], tuple[str, ...]],
    headings: tuple[str, ...],
    fields: Callable[[str, Any, bool], Iterable[str]],
) -> str:
    """Print the answers; returns the last error. Raises SystemExit where etcdctl exits without another message."""

    async def work(client: RemoteClient) -> list[Answered[Any]]:
        return await _all(client, await endpoints_of(client, settings, cluster), settings, look)

    found = run(settings, work)
    for each in found:
        if each.answer is None:
            click.echo(f"Failed to get the {noun} of endpoint {each.endpoint} ({each.error})", err=True)
    answers = [(each.endpoint, each.answer) for each in found if each.answer is not None]
    form = settings.write_out
    if form == "simple":
        emit(", ".join(row(*each)) for each in answers)
    elif form == "table":
        show_table(Table(headings, [row(*each) for each in answers]))
    elif form == "json":
        show_json([{"Endpoint": endpoint, title: answer} for endpoint, answer in answers])
    elif form == "fields":
        emit(line for each in answers for line in fields(*each, settings.hex))
    else:
        raise unsupported(form)
    errors = [each.error for each in found if each.error]
    if errors and noun == "status":
        sys.exit(EXIT_ERROR)
    return errors[-1] if errors else ""


def _status_row(endpoint: str, answer: pb.StatusResponse) -> tuple[str, ...]:
    unused = 100 - answer.dbSizeInUse * 100 // answer.dbSize if answer.dbSize else 0
    return (
        endpoint,
        f"{answer.header.member_id:x}",
        answer.version,
        answer.storageVersion,
        size(answer.dbSize),
        size(answer.dbSizeInUse),
        f"{unused}%",
        size(answer.dbSizeQuota),
        boolean(answer.leader == answer.header.member_id),
        boolean(answer.isLearner),
        str(answer.raftTerm),
        str(answer.raftIndex),
        str(answer.raftAppliedIndex),
        ", ".join(answer.errors),
        answer.downgradeInfo.targetVersion,
        boolean(answer.downgradeInfo.enabled),
    )


def _status_fields(endpoint: str, answer: pb.StatusResponse, hexadecimal: bool) -> Iterator[str]:
    yield from fields_of(answer, hexadecimal=hexadecimal) or ()
    yield f'"Endpoint" : {quote(endpoint)}'
    yield f'"DowngradeTargetVersion" : {quote(answer.downgradeInfo.targetVersion)}'
    yield f'"DowngradeEnabled" : {boolean(answer.downgradeInfo.enabled)}'
    yield ""


def _hash_row(endpoint: str, answer: pb.HashKVResponse) -> tuple[str, ...]:
    return endpoint, str(answer.hash), str(answer.hash_revision)


def _hash_fields(endpoint: str, answer: pb.HashKVResponse, hexadecimal: bool) -> Iterator[str]:
    yield from fields_of(answer, hexadecimal=hexadecimal) or ()
    yield f'"Endpoint" : {quote(endpoint)}'
    yield f'"Hash" : {answer.hash}'
    yield f'"HashRevision" : {answer.hash_revision}'
    yield ""


for each in (health, status, hashkv):
    endpoint.add_command(each)
