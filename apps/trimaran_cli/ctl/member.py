"""`trimaran member`: lists and changes the members of the cluster."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeAlias

import click

from trimaran.api import messages as pb
from trimaran.api.errors import ApiError
from trimaran.file_status import seems
from trimaran_cli.ctl.calls import Caller, ask, call, find_endpoint, run_short, whole_client
from trimaran_cli.ctl.exits import bad_args
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.get import is_serializable
from trimaran_cli.ctl.gotext import boolean, quote
from trimaran_cli.ctl.grammar import CtlGroup, flag
from trimaran_cli.ctl.member_names import find_member
from trimaran_cli.ctl.printer import Table, show
from trimaran_cli.ctl.printer_json import in_hex

_HEADINGS = ("ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner")
_Changed: TypeAlias = pb.MemberRemoveResponse | pb.MemberUpdateResponse | pb.MemberPromoteResponse
_Request: TypeAlias = pb.MemberRemoveRequest | pb.MemberUpdateRequest | pb.MemberPromoteRequest
_NO_ID = "member ID is not provided"
_LIST_S = 2.0
_REJOINS = (
    "Warning: a member from `trimaran cluster init` rejoins at its next start, and immediately if it runs inside an "
    "application. To keep it out, run `trimaran cluster remove-member DIRECTORY NAME`."
)


@click.group(cls=CtlGroup)
def member() -> None:
    """Manage the members of the cluster."""


@command("add", words="NAME")
@click.option("--peer-urls", default="", help="Comma-separated peer URLs of the member.")
@flag("--learner", help="Add the member as a learner, without a vote until it is promoted.")
def add(settings: Settings, words: tuple[str, ...], peer_urls: str, learner: bool) -> None:
    """Add a member, and print the settings to start it with."""
    if not words:
        bad_args("member name not provided")
    if len(words) > 1:
        meant = [f", did you mean --peer-urls={word}" for word in words if word.lower().startswith("http")]
        bad_args("too many arguments" + "".join(meant))
    if not peer_urls:
        bad_args("member peer urls not provided")
    request = pb.MemberAddRequest(peerURLs=peer_urls.split(","), isLearner=learner)

    async def work(client: Caller) -> pb.MemberAddResponse:
        if not learner:
            await _warn_of_quorum(whole_client(client))
        return await call(client, "Cluster/MemberAdd", request, pb.MemberAddResponse)

    response = run_short(settings, work)
    show(settings, response, lambda: _added(response, words[0], peer_urls), json=_json(settings, response))


async def _warn_of_quorum(client: Caller) -> None:
    """Warn if adding a voter would break quorum. Listing the members needs no quorum, and errors are ignored."""
    import trio

    with trio.move_on_after(_LIST_S), suppress(ApiError):
        listed = await call(client, "Cluster/MemberList", pb.MemberListRequest(), pb.MemberListResponse)
        voters = [each for each in listed.members if not each.isLearner]
        quorum, started = (len(voters) + 1) // 2 + 1, sum(bool(each.name) for each in voters)
        if started < quorum:
            click.echo(
                f"Warning: the new quorum is {quorum} of {len(voters) + 1} members, with only {started} started. Until "
                "another one starts, the cluster accepts no writes, and this addition cannot be undone. "
                "It is safer to add a member with --learner, and promote it once it runs.",
                err=True,
            )


def _added(response: pb.MemberAddResponse, name: str, peer_urls: str) -> Iterator[str]:
    new = response.member
    learner = " as learner " if new.isLearner else " "
    yield f"Member {new.ID:16x} added{learner}to cluster {response.header.cluster_id:16x}"
    yield ""
    members = [
        f"{name if each.ID == new.ID else each.name}={url}" for each in response.members for url in each.peerURLs
    ]
    yield f"ETCD_NAME={quote(name)}"
    yield f"ETCD_INITIAL_CLUSTER={quote(','.join(members))}"
    yield f"ETCD_INITIAL_ADVERTISE_PEER_URLS={quote(peer_urls)}"
    yield 'ETCD_INITIAL_CLUSTER_STATE="existing"'


def _json(settings: Settings, response: pb.MemberListResponse | pb.MemberAddResponse | _Changed) -> Callable[[], Any]:
    return lambda: in_hex(response) if settings.hex else response


@command("remove", words="MEMBER")
def remove(settings: Settings, words: tuple[str, ...]) -> None:
    """Remove a member, given its name or ID."""
    from trimaran_host.shared.profile import is_profile

    _change(settings, _only(words), "Remove", pb.MemberRemoveRequest(), pb.MemberRemoveResponse, "removed from")
    certificate = Path(os.path.expanduser(settings.cert))
    if certificate.name == "root.crt" and seems(is_profile, certificate.parent):
        click.echo(_REJOINS, err=True)


@command("update", words="MEMBER")
@click.option("--peer-urls", default="", help="New comma-separated peer URLs of the member.")
def update(settings: Settings, words: tuple[str, ...], peer_urls: str) -> None:
    """Change the peer URLs of a member, given its name or ID."""
    word = _only(words)
    if not peer_urls:
        bad_args("member peer urls not provided")
    request = pb.MemberUpdateRequest(peerURLs=peer_urls.split(","))
    _change(settings, word, "Update", request, pb.MemberUpdateResponse, "updated in")


@command("promote", words="MEMBER")
def promote(settings: Settings, words: tuple[str, ...]) -> None:
    """Promote a learner to a voting member, given its name or ID."""
    _change(settings, _only(words), "Promote", pb.MemberPromoteRequest(), pb.MemberPromoteResponse, "promoted in")


async def _endpoint_for_promotion(client: Caller, settings: Settings) -> str | None:
    """A voter with a leader. Unlike other calls, a promotion is not safe to repeat after "no leader" (retrying.py)."""
    if len(settings.endpoints) < 2:
        return None
    found = await find_endpoint(client, settings, lambda status: status.leader != 0 and not status.isLearner)
    return None if found is None else found[0]


def _only(words: tuple[str, ...]) -> str:
    if len(words) != 1:
        bad_args(_NO_ID)
    return words[0]


def _change(settings: Settings, word: str, verb: str, request: _Request, kind: type[_Changed], done: str) -> None:
    """Send `request` with the ID of the member that `word` names, and print the response."""

    async def work(client: Caller) -> _Changed:
        request.ID = await find_member(client, word)
        endpoint = await _endpoint_for_promotion(client, settings) if verb == "Promote" else None
        return await call(client, f"Cluster/Member{verb}", request, kind, endpoint=endpoint)

    response = run_short(settings, work)
    line = f"Member {request.ID:16x} {done} cluster {response.header.cluster_id:16x}"
    show(settings, response, lambda: [line], json=_json(settings, response))


@command("list")
@click.option(
    "--consistency",
    default="l",
    show_default=True,
    help="Read consistency: l (linearizable) or s (serializable).",
)
def list_(settings: Settings, words: tuple[str, ...], consistency: str) -> None:  # noqa: ARG001 - ignored by etcdctl
    """List the members."""
    request = pb.MemberListRequest(linearizable=not is_serializable(consistency))
    response = ask(settings, "Cluster/MemberList", request, pb.MemberListResponse)
    show(
        settings,
        response,
        lambda: [", ".join(row) for row in _rows(response.members)],
        table=lambda: Table(_HEADINGS, list(_rows(response.members))),
        json=_json(settings, response),
    )


def _rows(members: Iterable[pb.Member]) -> Iterator[tuple[str, ...]]:
    for each in members:
        status = "started" if each.name else "unstarted"
        learner = boolean(each.isLearner)
        yield f"{each.ID:x}", status, each.name, ",".join(each.peerURLs), ",".join(each.clientURLs), learner


for each in (add, remove, update, list_, promote):
    member.add_command(each)
