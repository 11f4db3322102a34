"""Compares a cluster's directory with the running cluster, for the `cluster` commands and `trimaran doctor`."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import click

from trimaran.api.errors import ApiError
from trimaran.api.gotext import escaped
from trimaran_cli.deployment.certificates import BACKDATED
from trimaran_cli.deployment.differences import Difference, LiveState, differences, problems_within, rejected_root
from trimaran_cli.deployment.existing import Deployment, maintaining
from trimaran_cli.deployment.live import LiveCluster, advice_without_quorum, connect_as_root, observe, rejects_root


class Comparison(NamedTuple):
    """`unchecked` says what could not be compared, and why. `live` is None if the cluster did not respond."""

    differences: list[Difference]
    unchecked: list[str]
    live: LiveState | None = None


def compare(deployment: Deployment, endpoints: Sequence[str] = ()) -> Comparison:
    """By default, it asks the directory's members. Raises OSError or ValueError."""
    within = list(problems_within(deployment))
    try:
        live = _observe(deployment, endpoints)
    except (ApiError, OSError, ValueError) as error:  # a command must work with a stopped cluster or a broken profile
        for member in deployment.members if isinstance(error, ApiError) else ():
            if member.is_remote and rejects_root(deployment, member):
                within += rejected_root(deployment, member)
        return Comparison(within, [f"whether the cluster matches its directory ({error})"])
    silent = ", ".join(each.name for each in live.members if each.has_started and each.id not in live.files)
    unchecked = [f"the files of {silent} (no response)"] if silent else []
    return Comparison([*differences(deployment, live), *within], unchecked, live)


def _observe(deployment: Deployment, endpoints: Sequence[str]) -> LiveState:
    if not endpoints:
        with ThreadPoolExecutor(len(deployment.listed)) as pool:
            endpoints = list(
                filter(None, pool.map(lambda each: each.is_listening and each.client_url, deployment.listed))
            )
    if not endpoints:
        raise ConnectionError("no member is reachable")
    with connect_as_root(deployment, endpoints) as client:
        return observe(client)


@contextmanager
def compared(directory: Path) -> Iterator[Deployment]:
    """`maintaining`, after a comparison. For commands that also work while the cluster is down."""
    with maintaining(directory) as deployment:
        _report(compare(deployment))
        yield deployment


@contextmanager
def connected(directory: Path) -> Iterator[tuple[Deployment, LiveCluster]]:
    """Like `compared`, for commands that need a quorum."""
    with maintaining(directory) as deployment:
        click.echo("Connecting to the cluster.", err=True)
        _report(comparison := compare(deployment, deployment.endpoints))
        with connect_as_root(deployment, deployment.endpoints) as client:
            if comparison.live is None:
                advice = " ".join(advice_without_quorum(client, deployment.listed))
                raise click.ClickException(f"cannot reach a majority of the members. {advice}")
            yield deployment, LiveCluster(client, comparison.live)


def _report(comparison: Comparison) -> None:
    """Print the differences, and refuse a directory or a clock that would do harm."""
    for each in comparison.differences:
        click.echo(escaped(f"Found: {each.summary}. Unless this command fixes that, {each.next_step}."), err=True)
    for text in comparison.unchecked:
        click.echo(escaped(f"Not checked: {text}"), err=True)
    if any(each.is_directory_outdated for each in comparison.differences):
        raise click.ClickException("the cluster has revocations that this directory lacks, so nothing was changed")
    members_time = comparison.live.unix_time if comparison.live else None
    if members_time is not None and time.time() > members_time + BACKDATED.total_seconds():
        raise click.ClickException(
            "this machine's clock is over a day ahead of the members', so they would reject what it signs: correct the clocks"
        )
