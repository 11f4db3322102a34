"""Which command a name runs, and how `--help` groups the commands."""

import re

import pytest
from click.testing import CliRunner

from trimaran.hooks import discovery
from trimaran_cli import main
from trimaran_cli.catalog import Catalog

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
    [
        *[("compact", "compaction"), ("mem", "member"), ("snap", "snapshot"), ("tx", "txn"), ("hist", "history")],
        *[("key", "key"), ("plugin", "plugin")],  # also the prefixes of other names
        *[("t", None), ("l", None), ("builtin:top", None)],
    ],
)
def test_only_a_whole_name_or_an_unambiguous_prefix_runs_a_command(typed, name):
    found = Catalog(quiet=False).find(typed)
    assert (found and found.name) == name


@pytest.mark.parametrize(("name", "runs"), [("backup", "backup"), ("top", "top"), ("doc", "doctor")])
def test_plugins_clashing_name_is_refused(install, name, runs):
    install(name, "hello")
    assert (target(name), target("hello")) == (target(runs), "mine:hello")
    assert target(name).startswith("trimaran_cli.")
    helped = CliRunner().invoke(main, ["--help"])
    assert helped.stderr == f"Warning: command {name!r} of plugin 'mine' is ignored: that name runs {runs!r}\n"
    assert helped.stdout.count("Greet someone.") == 1


def test_plugins_command_can_be_abbreviated_unless_that_runs_a_built_in_one(install):
    install("hello", "topology", "l")
    assert [target(typed) for typed in ("he", "topo", "l")] == ["mine:hello"] * 3
    assert target("to") == "trimaran_cli.ctl.top:top"


def test_help_groups_commands_by_task(install):
    install("hello")
    sections = re.findall(r"^(\w.*):\n((?:  .*\n)+)", CliRunner().invoke(main, ["--help"]).stdout, re.MULTILINE)
    groups = {heading: [line.split()[0] for line in lines.splitlines()] for heading, lines in sections}
    assert {"doctor", "top", "list"} <= set(groups["Diagnose problems"])
    assert groups["Commands from plugins"] == ["hello"]
