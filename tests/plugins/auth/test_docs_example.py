"""The template of an auth plugin works, and the manual describes the built-in plugins."""

from __future__ import annotations

import dataclasses
import hashlib
import re
import sys
from pathlib import Path
from types import ModuleType

import pytest

from tests.build import REPOSITORY
from tests.plugins.auth.asking import asked
from trimaran.hooks.auth import AuthError, Bearer
from trimaran.hooks.loader import AUTH, Plugins, installed
from trimaran_cli.scaffold import render

PAGE = REPOSITORY / "docs" / "auth.md"


def _shown() -> ModuleType:
    """The plugin, as `trimaran plugin new` writes it; tests/project/packaging runs the plugin's own test."""
    module = ModuleType("trimaran_static")
    sys.modules[module.__name__] = module  # dataclasses look there for the module they are in
    plugin = render("auth", "static", "0")["src/trimaran_static/__init__.py"]
    exec(compile(plugin, "trimaran_static", "exec"), module.__dict__)
    return module


SHOWN = _shown()


def test_the_documented_example_file_is_parsed(tmp_path: Path) -> None:
    path = tmp_path / "tokens.toml"
    shown = SHOWN.__doc__[SHOWN.__doc__.index("[tokens]") :]
    # The docstring has the hash of an unknown token, so that a copied example lets no one in. The test needs a known one.
    path.write_text(re.sub("[0-9a-f]{64}", hashlib.sha256(b"known").hexdigest(), shown, count=1))
    tokens = SHOWN.StaticTokens(asked(SHOWN.trimaran_auth(), file=str(path)))
    assert tokens.resolve("known") == Bearer("alice", 0)
    assert tokens.resolve("Known") is None


@pytest.mark.parametrize("content", [None, "", "[tokens", "[tokens]\nshort = 'alice'", f"[tokens]\n{'a' * 64} = 5"])
def test_an_invalid_file_is_refused(content: str | None, tmp_path: Path) -> None:
    path = tmp_path / "tokens.toml"
    if content is not None:
        path.write_text(content)
    with pytest.raises(AuthError, match=r"tokens\.toml"):
        SHOWN.StaticTokens(asked(SHOWN.trimaran_auth(), file=str(path)))


@pytest.mark.parametrize("name", [point.name for point in installed(AUTH) if point.value.startswith("trimaran_")])
def test_every_option_of_every_plugin_is_documented(name: str) -> None:
    assert f"\n### {name}:" in PAGE.read_text()
    reference = (PAGE.parent / "reference" / "plugin-options.md").read_text()
    section = reference.partition(f"\n## `auth.{name}`")[2].partition("\n## ")[0]
    options_type = Plugins().auth(name).options_type
    assert options_type is not None
    for field in dataclasses.fields(options_type):
        assert re.search(rf"\| `{field.name}` \|.*\. \|", section), f"{name} does not describe its option {field.name}"
