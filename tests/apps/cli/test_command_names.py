"""Which command a name runs, and how `--help` groups the commands."""

import re

import pytest
from click.testing import CliRunner

from trimaran.hooks import discovery
from trimaran_cli import main
from trimaran_cli.catalog import Catalog
from trimaran_cli.command_list import LATER_NAMES

DECLARATION = """
from trimaran.hooks import hookimpl
from trimaran.hooks.commands import Command, CommandsPlugin

@hookimpl
def trimaran_commands():
    return CommandsPlugin("mine", "for tests", [Command(name, "Greet someone.", "mine:hello") for name in {names!r}])
"""


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Installs a plugin that declares commands with the given names."""

    def install_plugin(*names):
        module = f"plugin_{'_'.join(names)}"
        info = tmp_path / "mine-1.dist-info"
        info.mkdir()
        (info / "METADATA").write_text("Metadata-Version: 2.1\nName: mine\nVersion: 1\n")
        (info / "entry_points.txt").write_text(f"[trimaran.commands]\nmine = {module}\n")
        (tmp_path / f"{module}.py").write_text(DECLARATION.format(names=names))
        monkeypatch.syspath_prepend(tmp_path)
        discovery._scan.cache_clear()

    yield install_plugin
    discovery._scan.cache_clear()


def target(name):
    found = Catalog(quiet=False).find(name)
    return found and found.target


@pytest.mark.parametrize(
    ("typed", "name"),
    [("t", "txn"), ("do", "downgrade"), ("r", "role"), ("to", "top"), ("hist", "history"), ("l", None)],
)
def test_later_commands_do_not_take_over_abbreviations(typed, name):
    found = Catalog(quiet=False).find(typed)
    assert (found and found.name) == name


@pytest.mark.parametrize("name", ["backup", "doctor", "history", "list", "revert", "top"])
def test_plugin_keeps_a_name_that_became_built_in(install, capsys, name):
    built_in = target(name)
    assert built_in.startswith("trimaran_cli.")
    install(name)
    assert (target(name), target(f"builtin:{name}")) == ("mine:hello", built_in)
    assert capsys.readouterr().err == ""
    helped = CliRunner().invoke(main, ["--help"])
    assert f"run that as `trimaran builtin:{name}`" in helped.stderr
    assert re.findall(rf"^  {name} +(.*)", helped.stdout, re.MULTILINE) == ["Greet someone."]


def test_plugin_keeps_its_abbreviations_but_not_a_whole_built_in_name(install):
    install("hello", "doc", "topology")
    assert [target(typed) for typed in ("h", "doc", "to")] == ["mine:hello"] * 3
    assert target("top") == "trimaran_cli.ctl.top:top"


def test_help_groups_commands_by_task(install):
    install("hello")
    sections = re.findall(r"^(\w.*):\n((?:  .*\n)+)", CliRunner().invoke(main, ["--help"]).stdout, re.MULTILINE)
    groups = {heading: [line.split()[0] for line in lines.splitlines()] for heading, lines in sections}
    assert {"doctor", "top", "list"} <= set(groups["Diagnose problems"])
    assert groups["Commands from plugins"] == ["hello"]
    assert {name for names in groups.values() for name in names} > LATER_NAMES
