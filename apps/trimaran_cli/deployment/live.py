"""Reads and changes the members of the running cluster, as root. Each change can be repeated."""

from __future__ import annotations

import json
import socket
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from statistics import median_low
from typing import Final

import click

from trimaran import connect_blocking
from trimaran.api import messages as pb
from trimaran.api.errors import ApiError, PermissionDenied
from trimaran_cli.deployment.differences import LiveState
from trimaran_cli.deployment.existing import Deployment, MemberFolder
from trimaran_cli.deployment.plan import PROFILE
from trimaran_client.blocking.adapters import inner_of
from trimaran_client.blocking.remote_client import BlockingRemoteClient
from trimaran_client.data.values_cluster import Member
from trimaran_client.remote.backend import RemoteBackend
from trimaran_client.remote.certificates import client_context

_PATIENCE_S: Final = 60.0
_POLL_S: Final = 0.25


def observe(client: BlockingRemoteClient) -> LiveState:
    """Raises ApiError without a quorum."""
    members, described = client.cluster.members(), {}
    with suppress(ApiError):  # the caller reports the members that are missing
        response = pb.DescribeResponse.FromString(client.backend.call("/trimaran.Diagnostics/Describe", b""))
        described = {each.member_id: json.loads(each.json) for each in response.descriptions}
    files = {member_id: each["files"] for member_id, each in described.items() if each.get("files")}
    times = [each["time"] for each in described.values() if "time" in each]
    return LiveState(members, files, median_low(times) if times else None)


class LiveCluster:
    """A command plans from `compared`. Its steps read the members again, because a failed attempt may have succeeded."""

    def __init__(self, client: BlockingRemoteClient, compared: LiveState) -> None:
        self._client = client
        self.compared = compared

    def _entry_of(self, member: MemberFolder, others: Sequence[MemberFolder] = ()) -> Member | None:
        return member.entry_in(self._client.cluster.members(), others)

    def is_serving(self, member: MemberFolder) -> bool:
        """Whether it is a voter that knows its leader. Raises ApiError if the cluster does not respond."""
        if (entry := self._entry_of(member)) is None or entry.is_learner:
            return False
        return _responds(self._client, member, require_leader=True)

    def add(self, member: MemberFolder) -> None:
        urls = member.config.initial_advertise_peer_urls
        wait_until(lambda: self._entry_of(member) or self._client.cluster.add(urls, learner=True), "the cluster")

    def remove(self, member: MemberFolder, others: Sequence[MemberFolder]) -> None:
        """The cluster refuses that if it would lose its quorum."""
        self._client.set_endpoints([each.client_url for each in others])
        wait_until(
            lambda: not (entry := self._entry_of(member, others)) or self._client.cluster.remove(entry.id),
            "the cluster",
        )

    def ban(self, name: str) -> None:
        self._send_ban(pb.BanRequest(name=name))

    def lift_ban(self, name: str) -> None:
        self._send_ban(pb.BanRequest(name=name, lift=True))

    def _send_ban(self, request: pb.BanRequest) -> None:
        def attempt() -> bool:
            self._client.backend.call("/trimaran.Members/Ban", request.SerializeToString())
            return True

        wait_until(attempt, "the cluster")


def _root_files(deployment: Deployment) -> list[Path]:
    return [deployment.directory / PROFILE.parent / name for name in ("ca.crt", "root.crt", "root.key")]


def rejects_root(deployment: Deployment, member: MemberFolder) -> bool:
    """A member closes the connection of a revoked certificate after the handshake. Other mistakes cause a TLS alert."""
    names = member.values["client_cert_allowed_cn"]
    if names and isinstance(names, str):
        names = [each.strip() for each in names.split(",")]
    if member.values["client_cert_allowed_hostname"] or (names and "root" not in names):  # except these
        return False
    return all(_closes_after_handshake(deployment, member) for _ in range(2))  # a stopping member does so only once


def _closes_after_handshake(deployment: Deployment, member: MemberFolder) -> bool:
    ca, cert, key = _root_files(deployment)
    with (
        suppress(OSError),
        socket.create_connection((member.host, member.ports[0]), 2) as plain,
        client_context(ca, cert, key).wrap_socket(plain, server_hostname=member.host) as secure,
    ):
        return not secure.recv(1)
    return False


def connect_as_root(deployment: Deployment, endpoints: Sequence[str]) -> BlockingRemoteClient:
    ca, cert, key = _root_files(deployment)
    client = connect_blocking(endpoints, ca_file=ca, cert_file=cert, key_file=key, dial_timeout_s=2, timeout_s=10)
    backend = inner_of(client).backend
    assert isinstance(backend, RemoteBackend)
    backend.caller.seeks_leader = True  # as for other commands: one of the members may be cut off
    return client


def advice_without_quorum(client: BlockingRemoteClient, members: Sequence[MemberFolder]) -> Iterator[str]:
    if down := [each.name for each in members if not each.is_listening]:
        yield f"Members that are down: {', '.join(down)}. Start them."
    if silent := [each.name for each in members if each.name not in down and not _responds(client, each)]:
        yield f"Members that listen but do not respond: {', '.join(silent)}."
        yield "After a TLS error above, check the clocks and certificates. Otherwise read their logs, and restart any that hang."
    if not down and not silent:
        yield "All members respond: run `trimaran doctor`."
    yield "Then repeat this command. If a majority is lost, see docs/disaster-recovery.md#the-quorum-is-lost"


def _responds(client: BlockingRemoteClient, member: MemberFolder, *, require_leader: bool = False) -> bool:
    try:
        client.using(timeout_s=5, require_leader=require_leader).maintenance.status(endpoint=member.client_url)
    except ApiError:
        return False
    return True


def wait_until(attempt: Callable[[], object], what: str) -> None:
    """Repeat it until its result is true, and print each new reason to wait."""
    ends_at, printed = time.monotonic() + _PATIENCE_S, set()
    while True:
        try:
            if attempt():
                return
            reason = what
        except PermissionDenied:
            raise
        except ApiError as error:
            reason = f"{what}: {error}"
        if time.monotonic() > ends_at:
            raise click.ClickException(
                f"still waiting for {reason}. Run `trimaran doctor`, and repeat this command to continue"
            )
        if reason not in printed:
            printed.add(reason)
            click.echo(f"Waiting for {reason}", err=True)
        time.sleep(_POLL_S)
