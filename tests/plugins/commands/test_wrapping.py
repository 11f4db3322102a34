"""Help and reports fit the terminal, and lose no word."""

import re

import click
import pytest
from click.testing import CliRunner

from tests.servers import running, trimaran
from trimaran_cli import main
from trimaran_cli.wrapping import wrapped


def printed(*words, columns=None):
    return CliRunner(env={"COLUMNS": columns}).invoke(main, words, terminal_width=80).output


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
    piped, shown = printed("plugins"), printed("plugins", columns=str(columns))
    assert max(map(len, shown.splitlines())) <= columns < max(map(len, piped.splitlines()))
    assert shown.split() == piped.split()


@pytest.mark.long
def test_doctor_wraps_its_findings(tmp_path):
    with running(trimaran(tmp_path)) as server:
        endpoints = f"{server.url},unix://{tmp_path}/none"
        lines = printed("doctor", "--endpoints", endpoints, columns="60").splitlines()
    assert any(line.startswith("  Next: ") for line in lines)
    assert [line for line in lines if len(line) > 60 and len(re.sub("`.*`", "_", line).split()) > 1] == []


def test_command_in_backticks_stays_on_one_line():
    assert list(wrapped("  Next: run `trimaran alarm disarm`, then wait", 20)) == [
        "  Next: run",
        "    `trimaran alarm disarm`,",
        "    then wait",
    ]
