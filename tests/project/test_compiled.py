"""The list of compiled modules, and mypyc's differences from Python. For all tests: `python -m tests.compiled`."""

from __future__ import annotations

import ast
import importlib
import re
import shutil
import subprocess
import sys
import tomllib
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from hatchling.bridge.app import Application

from hatch_build import (
    COLD,
    COMMIT,
    COMPILING_NEEDS,
    HOT,
    RECORD,
    VARIABLE,
    CompileHook,
    _jobs,
    get_requires_for_build_wheel,
    hot_modules,
)
from tests.build import IMPORT_DIRS, REPOSITORY

PACKAGE_DIRS = [REPOSITORY / folder for folder in IMPORT_DIRS]
MODULES = [folder / path for folder in PACKAGE_DIRS for path in hot_modules(folder)]
#: The modules that a normal install compiles.
DEFAULT = [folder / path for folder in PACKAGE_DIRS for path in hot_modules(folder, HOT)]


def test_build_fails_if_a_listed_module_has_moved(tmp_path: Path) -> None:
    with pytest.raises(SystemExit, match=r"do not exist: trimaran/api/checks\.py"):
        built(hook(tmp_path, [folder for folder in IMPORT_DIRS if folder != "kernel"]))


@pytest.mark.parametrize("pattern", COLD)
def test_listed_modules_exist(pattern: str) -> None:
    assert any(any(folder.glob(pattern if "/" in pattern else f"**/{pattern}")) for folder in PACKAGE_DIRS)


def hook(tmp_path: Path, sources: list[str] = IMPORT_DIRS) -> CompileHook:
    """The build hook as hatchling creates it."""
    config = SimpleNamespace(sources=sources)
    return CompileHook(str(REPOSITORY), {}, config, None, str(tmp_path), "wheel", Application())


def built(hook: CompileHook) -> tuple[str, dict[str, object]]:
    """The record that is added to the package, and the other build data for hatchling."""
    data: dict[str, Any] = {"force_include": {}}
    hook.initialize("standard", data)
    included = {place: source for source, place in data.pop("force_include").items()}
    assert included.keys() - {COMMIT} == {RECORD}
    record = Path(included[RECORD]).read_text()
    hook.finalize("standard", data, "")
    assert not any(Path(source).exists() for source in included.values())
    return record, data


@pytest.mark.parametrize("word", ["0", "no", "OFF"])
def test_pure_python_build_can_be_requested(word: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(VARIABLE, word)
    assert get_requires_for_build_wheel() == []
    record, data = built(hook(tmp_path))
    assert record == f"pure Python: {VARIABLE}={word} asked for it when it was installed\n"
    assert data == {}


@pytest.mark.parametrize(
    ("compiler", "headers", "said"),
    [
        ("no-such-compiler", True, "no C compiler was found (no-such-compiler: No such file or directory)"),
        ('gcc "', True, 'no C compiler was found (gcc ": No closing quotation)'),
        ("gcc", False, "Python's C headers were not found (Debian has them in python3-dev)"),
        ("{}/broken", True, "the C compiler failed (cc: fatal error: its disk is full)"),
    ],
)
def test_without_a_compiler_that_works_the_build_is_pure_python_and_says_why(
    compiler: str, headers: bool, said: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    broken = tmp_path / "broken"
    broken.write_text("#!/bin/sh\necho 'cc: fatal error: its disk is full\ncompilation terminated.' >&2; exit 1\n")
    broken.chmod(0o755)
    (tmp_path / "include").mkdir()
    if headers:
        (tmp_path / "include" / "Python.h").touch()
    monkeypatch.setattr("sysconfig.get_path", lambda name: str(tmp_path / name))
    monkeypatch.setenv("CC", compiler.format(tmp_path))
    monkeypatch.delenv(VARIABLE, raising=False)
    assert get_requires_for_build_wheel() == []
    record, data = built(hook(tmp_path))
    assert record.startswith(f"pure Python: {said}. ")
    assert "--force-reinstall" in record
    assert data == {}
    monkeypatch.setenv(VARIABLE, "1")
    assert get_requires_for_build_wheel() == COMPILING_NEEDS
    with pytest.raises(SystemExit, match=re.escape(f"{VARIABLE} is set, but {said}")):
        built(hook(tmp_path))


@pytest.mark.parametrize("word", ["auto", "1"])
def test_build_on_windows_is_pure_python(word: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(VARIABLE, word)
    monkeypatch.setattr("hatch_build.sys", SimpleNamespace(platform="win32"))
    assert get_requires_for_build_wheel() == []
    assert built(hook(tmp_path)) == ("pure Python: it was built on Windows, where only the client runs\n", {})


def test_failed_compile_fails_under_cibuildwheel(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    settings = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["tool"]["cibuildwheel"]
    monkeypatch.setenv(VARIABLE, settings["environment"][VARIABLE])
    monkeypatch.setenv("CC", "false")
    with pytest.raises(SystemExit, match=f"{VARIABLE} is set, but"):
        built(hook(tmp_path))


def test_unknown_compile_setting_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(VARIABLE, "perhaps")
    with pytest.raises(SystemExit, match="'perhaps' is invalid: use 0, 1, all or auto"):
        get_requires_for_build_wheel()


def test_an_editable_install_stays_python(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(VARIABLE, "1")
    build_data: dict[str, object] = {}
    hook(tmp_path).initialize("editable", build_data)
    assert not build_data


@pytest.mark.parametrize(
    ("memory", "jobs"), [(256 << 20, 1), (1 << 30, 1), (1200 << 20, 2), (24 << 30, 8)], ids=lambda value: str(value)
)
def test_with_little_memory_files_are_compiled_one_at_a_time(
    memory: int, jobs: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("os.cpu_count", lambda: 8)
    monkeypatch.setattr("os.sysconf", {"SC_PHYS_PAGES": (24 << 30) // 4096, "SC_PAGE_SIZE": 4096}.__getitem__)
    limit = tmp_path / "memory.max"
    limit.write_text(f"{memory}\n")
    monkeypatch.setattr("hatch_build._CGROUP_LIMITS", (limit, tmp_path / "none"))
    assert _jobs() == jobs
    limit.write_text("max\n")
    assert _jobs() == 8


@pytest.mark.parametrize("path", MODULES, ids=lambda path: path.relative_to(REPOSITORY).as_posix())
def test_an_error_name_is_of_one_type_in_a_function(path: Path) -> None:
    """In compiled code a name keeps its first type, so a second `except ... as error` would raise TypeError."""
    for function in ast.walk(ast.parse(path.read_text())):
        if isinstance(function, (ast.FunctionDef, ast.AsyncFunctionDef)):
            types: dict[str, set[str]] = defaultdict(set)
            for name, caught in _handlers(function):
                types[name].add(caught)
            mixed = {name for name, caught in types.items() if len(caught) > 1}
            assert not mixed, f"{path.name}:{function.lineno} {function.name} gives {mixed} errors of two types"


@pytest.mark.parametrize("path", MODULES, ids=lambda path: path.relative_to(REPOSITORY).as_posix())
def test_no_final_constant_is_a_fixed_length_tuple_of_floats(path: Path) -> None:
    """Compiled code raises NameError when it reads one. `Final[tuple[float, ...]]` works."""
    folder = next(folder for folder in PACKAGE_DIRS if path.is_relative_to(folder))
    module = importlib.import_module(".".join(path.relative_to(folder).with_suffix("").parts))
    for owner, constant in _final_constants(module, ast.parse(path.read_text())):
        name, annotation = ast.unparse(constant.target), ast.unparse(constant.annotation)
        # A call has a declared return type, which may have a variable length.
        if "..." not in annotation and not (annotation == "Final" and isinstance(constant.value, ast.Call)):
            value = getattr(owner, name, None)
            assert not (isinstance(value, tuple) and _only_floats(value)), f"{name} needs Final[tuple[float, ...]]"


@pytest.mark.parametrize("modules", [DEFAULT, MODULES], ids=["default", "all"])
def test_no_interpreted_class_inherits_from_a_compiled_one(modules: list[Path]) -> None:
    """mypyc forbids such a class. Protocols, errors and named tuples stay Python classes."""
    plain = {
        (path.relative_to(folder).with_suffix("").as_posix().replace("/", "."), node.name)
        for folder in PACKAGE_DIRS
        for path in modules
        if path.is_relative_to(folder)
        for node in ast.parse(path.read_text()).body
        if isinstance(node, ast.ClassDef)
        and not any(re.search("Protocol|Error|NamedTuple", ast.unparse(base)) for base in node.bases)
    }
    assert plain
    for path in (path for folder in PACKAGE_DIRS for path in folder.rglob("*.py") if path not in modules):
        tree = ast.parse(path.read_text())
        imported = {
            alias.asname or alias.name: (node.module, alias.name)
            for node in ast.walk(tree)
            if isinstance(node, ast.ImportFrom)
            for alias in node.names
        }
        for node in ast.walk(tree):
            if isinstance(node, ast.ClassDef):
                bases = {imported.get(ast.unparse(base)) for base in node.bases}
                assert not bases & plain, f"{path.relative_to(REPOSITORY)}: {node.name} inherits from {bases & plain}"


def _final_constants(owner: object, scope: ast.Module | ast.ClassDef) -> Iterator[tuple[object, ast.AnnAssign]]:
    for node in scope.body:
        if isinstance(node, ast.ClassDef):
            yield from _final_constants(getattr(owner, node.name), node)
        elif isinstance(node, ast.AnnAssign) and ast.unparse(node.annotation).startswith("Final"):
            yield owner, node


def _only_floats(value: object) -> bool:
    return bool(value) and all(map(_only_floats, value)) if isinstance(value, tuple) else isinstance(value, float)


def _handlers(function: ast.AST) -> Iterator[tuple[str, str]]:
    for node in ast.walk(function):
        if isinstance(node, ast.ExceptHandler) and node.name and node.type is not None:
            yield node.name, ast.unparse(node.type)


@pytest.mark.long
@pytest.mark.timeout(900)  # about a minute of CPU time
def test_mypyc_accepts_the_modules_that_only_compile_all_adds(tmp_path: Path) -> None:
    """CI builds the default wheel. This generates the C code of the larger one, without compiling it."""
    for package in (package for folder in IMPORT_DIRS for package in (REPOSITORY / folder).glob("trimaran*")):
        shutil.copytree(package, tmp_path / package.name, ignore=shutil.ignore_patterns("__pycache__"))
    arguments = ["--config-file=", "--ignore-missing-imports", *hot_modules(tmp_path)]
    command = [sys.executable, "-I", "-c", f"from mypyc.build import mypycify; mypycify({arguments})"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
