"""Compares a cluster's directory with the running cluster, for the `cluster` commands and `trimaran doctor`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import click

from trimaran.api.errors import ApiError
from trimaran.api.gotext import escaped
from trimaran_cli.deployment.differences import Difference, LiveState, differences, problems_within, rejected_root
from trimaran_cli.deployment.existing import Deployment, maintaining
from trimaran_cli.deployment.live import LiveCluster, connect_as_root, rejects_root


class Comparison(NamedTuple):
    """`unchecked` says what could not be compared, and why."""

    differences: list[Difference]
    unchecked: list[str]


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
    unchecked = [f"the files of {silent} (no response, or a release before 0.6)"] if silent else []
    return Comparison([*differences(deployment, live), *within], unchecked)


def _observe(deployment: Deployment, endpoints: Sequence[str]) -> LiveState:
    if not endpoints:
        with ThreadPoolExecutor(len(deployment.listed)) as pool:
            endpoints = list(
                filter(None, pool.map(lambda each: each.is_listening and each.client_url, deployment.listed))
            )
    if not endpoints:
        raise ConnectionError("no member is reachable")
    with connect_as_root(deployment, endpoints) as client:
        return LiveCluster(client).state()


@contextmanager
def compared(directory: Path) -> Iterator[Deployment]:
    """Like `maintaining`. It prints the differences first, and refuses a directory that would undo a revocation."""
    with maintaining(directory) as deployment:
        found, unchecked = compare(deployment)
        for each in found:
            click.echo(escaped(f"Found: {each.summary}. Unless this command fixes that, {each.next_step}."), err=True)
        for text in unchecked:
            click.echo(escaped(f"Not checked: {text}"), err=True)
        if any(each.is_directory_outdated for each in found):
            raise click.ClickException("the cluster has revocations that this directory lacks, so nothing was changed")
        yield deployment
