"""Commands plugins add subcommands to `trimaran`, and cannot break the built-in ones."""

import os
import subprocess
import sys

import pytest

from tests.build import PYTHONPATH

DECLARATION = """
from trimaran.hooks import hookimpl
from trimaran.hooks.commands import Command, CommandsPlugin

@hookimpl
def trimaran_commands():
    return CommandsPlugin("mine", "for tests", [Command({name!r}, "Greet someone.", {target!r})])
"""
COMMAND = """
import click
print("imported")

@click.command()
@click.argument("name")
def hello(name):
    click.echo(f"hello {name}")
"""


@pytest.fixture
def trimaran(tmp_path):
    """Runs the command with one more plugin installed, whose declaring module has the given source."""
    info = tmp_path / "mine-1.dist-info"
    info.mkdir()
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: mine\nVersion: 1\n")
    (info / "entry_points.txt").write_text("[trimaran.commands]\nmine = mine\n")
    (tmp_path / "mine_command.py").write_text(COMMAND)

    def run(source, *arguments, flags=()):
        (tmp_path / "mine.py").write_text(source)
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join([PYTHONPATH, str(tmp_path)])}
        command = [sys.executable, "-B", *flags, "-m", "trimaran", *arguments]
        return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)

    return run


def declaring(name="hello", target="mine_command:hello"):
    return DECLARATION.format(name=name, target=target)


@pytest.mark.parametrize("typed", ["hello", "hel"])
def test_added_command_runs(trimaran, typed):
    assert trimaran(declaring(), typed, "you").stdout == "imported\nhello you\n"


def test_help_lists_the_command_without_importing_it_or_the_server(trimaran):
    done = trimaran(declaring(), "--help", flags=("-X", "importtime"))
    assert "Greet someone." in done.stdout
    assert "imported" not in done.stdout
    modules = {line.rpartition("|")[2].strip() for line in done.stderr.splitlines()}
    assert "trimaran.hooks.commands" in modules
    assert not modules & {"trio", "google.protobuf", "trimaran.hooks.loader", "trimaran.api"}


def test_builtin_command_does_not_import_other_plugins(trimaran):
    done = trimaran("raise SystemExit('imported')", "compact", "--help")
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize("name", ["get", "compact"])
def test_plugin_cannot_take_a_builtin_name_or_its_abbreviation(trimaran, name):
    assert "hello" not in trimaran(declaring(name), name, "--help").stdout
    assert f"command {name!r} of plugin 'mine' is ignored" in trimaran(declaring(name), "--help").stderr


@pytest.mark.parametrize("source", ["import not_installed", "1 / 0", "", "def (", declaring(target=None)])
def test_broken_plugin_is_reported_and_skipped(trimaran, source):
    done = trimaran(source, "--help")
    assert done.returncode == 0
    assert "serve" in done.stdout
    assert done.stderr.startswith("Warning: plugin 'mine' is ignored")
    assert "cannot be used" in trimaran(source, "plugins").stdout


def test_shell_completion_prints_no_warnings(trimaran, monkeypatch):
    for name, value in {"_TRIMARAN_COMPLETE": "bash_complete", "COMP_WORDS": "trimaran se", "COMP_CWORD": "1"}.items():
        monkeypatch.setenv(name, value)
    done = trimaran("1 / 0", flags=("-c", "from trimaran_cli import main; main(prog_name='trimaran')"))
    assert (done.stdout, done.stderr) == ("plain,serve\n", "")


@pytest.mark.parametrize(
    ("target", "problem"), [("missing:hello", "cannot be imported"), ("mine_command:other", "is not a click command")]
)
def test_wrong_target_is_reported(trimaran, target, problem):
    done = trimaran(declaring(target=target), "hello")
    assert done.returncode == 1
    assert problem in done.stderr
    assert "Traceback" not in done.stderr
