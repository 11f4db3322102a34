"""`trimaran downgrade`: prepares a cluster for an older version."""

from __future__ import annotations

import click

from trimaran.api import messages as pb
from trimaran_cli.ctl.calls import ask
from trimaran_cli.ctl.exits import bad_args
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.grammar import CtlGroup
from trimaran_cli.ctl.printer import show


@click.group(cls=CtlGroup)
def downgrade() -> None:
    """Manage the downgrade of a cluster to an older version."""


@command("validate", words="TARGET_VERSION")
def validate(settings: Settings, words: tuple[str, ...]) -> None:
    """Check whether the cluster can be downgraded."""
    _do(settings, "validate", _version(words))


@command("enable", words="TARGET_VERSION")
def enable(settings: Settings, words: tuple[str, ...]) -> None:
    """Start a downgrade."""
    _do(settings, "enable", _version(words))


@command("cancel")
def cancel(settings: Settings, words: tuple[str, ...]) -> None:  # noqa: ARG001 - ignored by etcdctl
    """Cancel a downgrade."""
    _do(settings, "cancel", "")


def _version(words: tuple[str, ...]) -> str:
    if not words:
        bad_args("TARGET_VERSION not provided")
    if len(words) > 1:
        bad_args("too many arguments")
    return words[0]


def _do(settings: Settings, action: str, version: str) -> None:
    number = pb.DowngradeRequest.DowngradeAction.Value(action.upper())
    request = pb.DowngradeRequest(action=number, version=version)
    response = ask(settings, "Maintenance/Downgrade", request, pb.DowngradeResponse)
    show(settings, response, lambda: [f"Downgrade {action} success, cluster version {response.version}"])


for each in (validate, enable, cancel):
    downgrade.add_command(each)
