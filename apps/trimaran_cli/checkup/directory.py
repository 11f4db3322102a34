"""The check `directory`: with root's profile from `trimaran cluster init`, compares its directory with the cluster."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

import click

from trimaran.failures import StartupError
from trimaran.platforms import IS_WINDOWS
from trimaran_cli.ctl.flags import Settings
from trimaran_diagnostics.checkup.facts import Facts
from trimaran_diagnostics.checkup.rules import Finding, Severity, unlisted_endpoints

DIRECTORY: Final = "directory"


def check_directory(settings: Settings, facts: Facts) -> tuple[list[Finding], list[str]]:
    """The findings, and what could not be checked."""
    certificate = Path(os.path.expanduser(settings.cert)).absolute()
    if IS_WINDOWS or not certificate.match("client/root.crt"):
        return [], []
    # Only now, because these load the server's modules.
    from trimaran_cli.deployment.comparison import compare
    from trimaran_cli.deployment.directory import members_in
    from trimaran_cli.deployment.existing import Deployment
    from trimaran_cli.deployment.plan import HOSTS_FOLDER

    directory = certificate.parents[1]
    if not (members_in(directory) or members_in(directory / HOSTS_FOLDER)):
        return [], []  # a copy of the profile
    if not any(each.last.has_leader for each in facts.members):
        return [], ["whether the cluster matches its directory (there is no leader)"]
    if unlisted_endpoints(facts):  # the advice would be to remove the members of the other side
        return [], ["whether the cluster matches its directory (the endpoints do not list each other)"]
    try:
        deployment = Deployment(directory)
        found, unchecked, _ = compare(deployment, list(facts.cluster_ids))
    except (OSError, ValueError, StartupError, click.ClickException) as error:
        return [
            Finding(Severity.WARNING, f"{directory} cannot be read", str(error), "correct or restore that file")
        ], []
    findings = [Finding(Severity.CRITICAL if each.is_critical else Severity.WARNING, *each[:3]) for each in found]
    if disagreement := deployment.disagreement():
        step = "repeat the `trimaran cluster` command that was missed, or copy the current files"
        findings.append(Finding(Severity.CRITICAL, "the members' folders disagree", disagreement, step))
    return findings, unchecked
