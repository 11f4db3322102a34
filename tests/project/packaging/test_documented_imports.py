"""Every name that the manual and the plugin templates import has one path, and type checkers resolve it."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import venv
from collections import defaultdict
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

import pytest

from tests.build import PACKAGES, REPOSITORY
from tests.public import public_names

_LINE_START = r"^\s*(?:>>> |\.\.\. )?"
_FROM = re.compile(rf"{_LINE_START}from (trimaran[\w.]*) import (\([^)]*\)|[^#\n]+)", re.MULTILINE)
_MODULE = re.compile(rf'(?:{_LINE_START}import |pytest_plugins = \[")(trimaran[\w.]*)', re.MULTILINE)
#: `trimaran.connect(...)` after `import trimaran`.
_CALL = re.compile(r"(?<![\w./])trimaran\.(\w+)\(")
#: `recipes.stm(...)` after `from trimaran import recipes`.
_RECIPE_CALL = re.compile(r"(?<![\w./])recipes\.(\w+)\(")


def _texts() -> Iterator[str]:
    docs, templates = REPOSITORY / "docs", REPOSITORY / "apps/trimaran_cli/templates"
    for path in [REPOSITORY / "README.md", *docs.rglob("*.md"), *docs.rglob("*.py"), *templates.rglob("*.tmpl")]:
        if path.name != "replicas_alone.py":  # it shows the kernel's internals, and says so
            yield path.read_text(encoding="utf-8")


def documented_names() -> set[tuple[str, str]]:
    """Pairs of a module and a name imported from it."""
    found = set()
    for text in _texts():
        for module, names in _FROM.findall(text):
            found |= {(module, name.split()[0]) for name in names.strip("() ").split(",") if name.strip()}
        found |= {("trimaran", name) for name in _CALL.findall(text)}
        found |= {("trimaran.recipes", name) for name in _RECIPE_CALL.findall(text)}
    return found


def documented_modules() -> set[str]:
    imported = {module for text in _texts() for module in _MODULE.findall(text)}
    return imported | {module for module, _ in documented_names()}


def test_imports_are_found_in_pages_examples_and_templates() -> None:
    assert documented_names() >= {
        ("trimaran", "connect"),
        ("trimaran.client", "NodeSettings"),
        ("trimaran.hooks.order", "SharedLog"),
        ("trimaran.recipes", "stm_blocking"),
        ("trimaran.recipes", "traced_blocking"),
    }
    assert "trimaran_testing.fixtures" in documented_modules()


def test_no_name_is_documented_under_two_paths() -> None:
    paths = defaultdict(set)
    for module, name in documented_names():
        paths[name, id(getattr(import_module(module), name))].add(module)
    assert not {name: modules for (name, _), modules in paths.items() if len(modules) > 1}


def test_every_documented_import_is_public() -> None:
    documented = documented_modules() | {f"{module}.{name}" for module, name in documented_names()}
    assert not documented - public_names()


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with `program.py`, which has every documented import, and `venv`, laid out as the wheel installs."""
    directory = tmp_path_factory.mktemp("project")
    venv.create(directory / "venv", symlinks=True)
    (site,) = directory.glob("venv/lib/python*/site-packages")
    for name, package in PACKAGES.items():
        shutil.copytree(package, site / name, ignore=shutil.ignore_patterns("__pycache__"))
    lines = [f"import {module}" for module in sorted(documented_modules())]
    lines += [f"from {module} import {name} as _{i}" for i, (module, name) in enumerate(sorted(documented_names()))]
    (directory / "program.py").write_text("\n".join(lines) + "\n", encoding="utf-8")
    return directory


def check(project: Path, checker: str, *arguments: str) -> None:
    pytest.importorskip(checker, reason=f"needs {checker} (the dev extra)")
    environment = {name: value for name, value in os.environ.items() if name not in ("PYTHONPATH", "MYPYPATH")}
    environment["PYRIGHT_PYTHON_IGNORE_WARNINGS"] = "1"  # otherwise it asks PyPI for a newer version
    command = [sys.executable, "-m", checker, *arguments]
    done = subprocess.run(command, cwd=project, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.long
def test_mypy_resolves_every_documented_import(project: Path) -> None:
    check(project, "mypy", "--strict", "--python-executable", "venv/bin/python", "program.py")


@pytest.mark.long
def test_pyright_resolves_every_documented_import_without_warnings(project: Path) -> None:
    check(project, "pyright", "--warnings", "--pythonpath", str(project / "venv/bin/python"), "program.py")
