"""`trimaran doctor`: checks a cluster, and prints its problems. The package `checkup` has the parts."""

from __future__ import annotations

from dataclasses import replace

import click

from trimaran_cli.checkup import report
from trimaran_cli.checkup.directory import DIRECTORY, check_directory
from trimaran_cli.checkup.survey import Survey
from trimaran_cli.checkup.visits import client_for, visiting
from trimaran_cli.ctl.exits import EXIT_ERROR, bad_args
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.printer import emit, unsupported
from trimaran_cli.ctl.session import run_trio
from trimaran_cli.wrapping import terminal_width, wrapped
from trimaran_diagnostics.checkup.facts import Facts
from trimaran_diagnostics.checkup.rules import CHECKS, examine

_CHECKS = (*CHECKS, DIRECTORY)


@command("doctor")
@click.option("--skip", default="", metavar="CHECKS", help=f"Comma-separated checks to omit: {', '.join(_CHECKS)}.")
def doctor(settings: Settings, words: tuple[str, ...], skip: str) -> None:
    """Check the cluster and list its problems, worst first, each with the evidence and the next step.

    One endpoint is enough, and no leader is needed. Without admin permission, or against etcd, it says what it could
    not check. Exits with 0 if it finds no problem, 1 if it finds any, and 2 if no endpoint responds.
    """
    if words:
        bad_args("doctor command accepts no arguments")
    skipped = [each.strip() for each in skip.split(",") if each.strip()]
    if unknown := [each for each in skipped if each not in _CHECKS]:
        bad_args(f"--skip has the unknown check {unknown[0]!r}; the checks are {', '.join(_CHECKS)}")
    if settings.write_out not in ("simple", "json"):
        raise unsupported(settings.write_out)
    facts = _facts(settings)
    findings = examine(facts, skipped)
    if DIRECTORY not in skipped:
        found, unchecked = check_directory(settings, facts)
        findings = sorted(findings + [(DIRECTORY, each) for each in found], key=lambda each: each[1].severity)
        facts = replace(facts, unchecked=[*facts.unchecked, *unchecked])
    if settings.write_out == "json":
        emit([report.as_json(facts, findings)])
    else:
        emit([part for line in report.as_lines(facts, findings) for part in wrapped(line, terminal_width())])
    if findings:
        click.get_current_context().exit(EXIT_ERROR)


def _facts(settings: Settings) -> Facts:
    try:
        connection = client_for(settings)
    except (ValueError, OSError) as error:
        bad_args(str(error))

    async def survey() -> Facts:
        async with connection as client, visiting(settings, client) as visitor:
            return await Survey(visitor).facts([settings.url(each) for each in settings.endpoints], settings.cert)

    return run_trio(survey)
