"""The table of docs/plugins/index.md matches the code."""

from __future__ import annotations

import re
import tomllib

import pytest

import trimaran_testing
from tests.servers import REPOSITORY
from trimaran.hooks.discovery import PluginKind
from trimaran.hooks.loader import KINDS
from trimaran_cli.scaffold import render
from trimaran_settings.model import SETTINGS

PAGE = (REPOSITORY / "docs" / "plugins" / "index.md").read_text()
ENTRY_POINTS = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]["entry-points"]


def names(cell: str) -> set[str]:
    return set(re.findall(r"`([^`]+)`", cell))


@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.name)
def test_overview_describes_the_kind(kind: PluginKind) -> None:
    [row] = re.findall(rf"^\| \[`{kind.name}`.*? \| (.*) \|$", PAGE, re.MULTILINE)
    _, flags, built_in, suites = map(names, row.split(" | "))
    assert (kind.hook, kind.group) == (f"trimaran_{kind.name}", f"trimaran.{kind.name}")
    assert built_in == set(ENTRY_POINTS[kind.group])
    assert flags <= {f"--{setting.key}" for setting in SETTINGS.values()}
    assert suites <= set(trimaran_testing.__all__)
    used = set(re.findall(r"\b[A-Z]\w+Contract\b", render(kind.name, "example", "0")["tests/test_contract.py"]))
    assert suites & used if used else not suites
