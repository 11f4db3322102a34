"""Help and reports fit the terminal, and lose no word."""

import os
import re
import subprocess
import sys
from contextlib import suppress

import click
import pytest
from click.testing import CliRunner

from tests.servers import child_environment, running, trimaran
from trimaran_cli import main
from trimaran_cli.wrapping import wrapped


def printed(*words):
    """To a pipe. Libraries such as readline export COLUMNS, so that alone must not wrap anything."""
    return CliRunner(env={"COLUMNS": "80"}).invoke(main, words, terminal_width=80).output


def on_terminal(columns, *words):
    ours, theirs = os.openpty()
    command, environment = [sys.executable, "-m", "trimaran", *words], child_environment() | {"COLUMNS": str(columns)}
    shown = b""
    with subprocess.Popen(command, stdout=theirs, env=environment), open(ours, "rb", buffering=0) as terminal:
        os.close(theirs)
        with suppress(OSError):  # Linux ends a terminal's output with EIO
            while part := terminal.read(4096):
                shown += part
    return shown.decode()


def test_no_help_cuts_a_summary_off():
    context = click.Context(main)
    groups = [name for name in main.list_commands(context) if isinstance(main.get_command(context, name), click.Group)]
    assert len(groups) > 10
    for words in [[], *([name] for name in groups)]:
        assert not re.findall(r"(?m)^  [\w-]+  .*\w[,;]?\.\.\.$", printed(*words, "--help")), words


def test_help_says_that_an_endpoint_can_be_a_directory():
    assert "--endpoints ./data" in printed("--help")


@pytest.mark.parametrize("columns", [80, 160])
def test_plugins_are_wrapped_for_a_terminal_but_not_for_a_script(columns):
    piped, shown = printed("plugins"), on_terminal(columns, "plugins")
    assert max(map(len, shown.splitlines())) <= columns < max(map(len, piped.splitlines()))
    assert shown.split() == piped.split()


@pytest.mark.long
def test_doctor_wraps_its_findings(tmp_path):
    with running(trimaran(tmp_path)) as server:
        endpoints = f"{server.url},unix://{tmp_path}/none"
        lines = on_terminal(60, "doctor", "--endpoints", endpoints).splitlines()
    assert any(line.startswith("  Next: ") for line in lines)
    assert [line for line in lines if len(line) > 60 and len(re.sub("`.*`", "_", line).split()) > 1] == []


def test_command_in_backticks_stays_on_one_line():
    assert list(wrapped("  Next: run `trimaran alarm disarm`, then wait", 20)) == [
        "  Next: run",
        "    `trimaran alarm disarm`,",
        "    then wait",
    ]
