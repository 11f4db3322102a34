"""Every finding of `trimaran doctor` names a command, and trimaran has the commands and options that are named."""

import ast
import inspect
import re
import sys
from dataclasses import replace

import click
import pytest

from trimaran_cli import main
from trimaran_diagnostics.checkup import rules
from trimaran_diagnostics.checkup.facts import (
    Absent,
    Alarm,
    Backup,
    Certificate,
    Clock,
    Counters,
    Facts,
    Listener,
    Listing,
    Member,
    Reading,
)

OTHER_PROGRAMS = {"export", "openssl", "pg_ctl", "pg_isready", "pip", "psql", "rm", "timedatectl"}
OTHER = Reading(version="1", has_leader=True, committed=10**6, clock=Clock(0, 0), settings={"a": "1"}, backup=Backup())
TROUBLED = Reading(
    version="2",
    has_leader=True,
    is_leader=True,
    are_writes_stalled=True,
    refusal="it is displaced",
    repairs=1,
    uncompared_s=10**6,
    applied=1,
    size_bytes=99,
    quota_bytes=100,
    revision=10**6,
    compact_revision=0,
    uptime_s=1,
    counters=Counters(9, 9, 9),
    clock=Clock(9, 0),
    settings={"a": "2"},
    plugins={"storage.a": "2"},
    bypassed_wrappers=["sealed"],
    certificates=[
        Certificate(f"of --{flag}", -99, end)
        for flag in ("cert-file", "auto-tls", "trusted-ca-file")
        for end in (-1, 1)
    ],
    listeners=[Listener(side, "http://db.example:1") for side in ("client", "peer")],
)
VARIANTS = [
    {"has_leader": False},
    {"has_leader": False, "order": "postgresql"},
    {"order": "postgresql", "is_repairing": True, "used_bytes": 1},
    {"failing_tasks": ["feed"]},
    *({"backup": each} for each in (Backup(has_failed=True), Backup(999), Backup(lag_s=999))),
]


def findings():
    facts = Facts(
        0,
        [],
        absent=[Absent(3, "m3", ""), Absent(4, "m4", "", has_started=False)],
        alarms=[Alarm(1, kind) for kind in ("NOSPACE", "CORRUPT", "UNKNOWN")],
        dead_endpoints={"a": ""},
        cluster_ids={"b": 1, "c": 2},
        listings={"b": Listing(1, 1, frozenset([1])), "d": Listing(1, 2, frozenset([2]))},
    )
    for changes in VARIANTS:
        reading = replace(TROUBLED, **changes)
        member = Member(1, "m1", reading, replace(reading, at=1), allows_anonymous=True)
        for members in ([member], [member, Member(2, "m2", OTHER, OTHER)]):
            yield from (finding for _, finding in rules.examine(replace(facts, members=members)))


def commands_in(finding):
    return re.findall("`(.+?)`", finding.next_step)


def test_examples_reach_every_finding_and_every_step():
    reached, previous = set(), sys.gettrace()

    def trace(frame, _event, _argument):
        if frame.f_globals is vars(rules):
            reached.add(frame.f_lineno)
        return trace

    sys.settrace(trace)
    try:
        list(findings())
        members = [Member(1, "m1", each, each) for each in (TROUBLED, replace(OTHER, plugins={"storage.a": "1"}))]
        list(rules.notes(Facts(0, members)))
    finally:
        sys.settrace(previous)
    nodes = ast.walk(ast.parse(inspect.getsource(rules)))
    wanted = {each.lineno for each in nodes if isinstance(each, ast.Yield) or getattr(each, "id", "") == "step"}
    assert wanted <= reached


def test_every_finding_names_a_command():
    for finding in findings():
        programs = {command.split()[0] for command in commands_in(finding)}
        assert programs, finding
        assert programs <= {"trimaran", *OTHER_PROGRAMS}, finding
        assert not re.search("(?<!`)trimaran ", finding.next_step), finding
        assert finding.next_step.count("`trimaran cluster ") == finding.next_step.count("without a directory"), finding


def test_only_a_slow_database_has_no_command_that_changes_something():
    reads = re.compile("psql|pg_isready|trimaran (usage|doctor|snapshot save|[a-z]+ (list|show|status|can-i))")
    without = {each.summary for each in findings() if all(map(reads.match, commands_in(each)))}
    assert without == {"database commits from m1 are slow"}


@pytest.mark.parametrize(
    "line", sorted({line for each in findings() for line in commands_in(each) if line.startswith("trimaran ")})
)
def test_named_command_exists_with_its_options(line):
    command, words = main, line.split()[1:]
    while isinstance(command, click.Group):
        context = click.Context(command)
        assert words[0] in command.list_commands(context)
        command = command.get_command(context, words.pop(0))
    options = {name for each in command.get_params(click.Context(command)) for name in each.opts}
    assert {word for word in words if word.startswith("--")} <= options
