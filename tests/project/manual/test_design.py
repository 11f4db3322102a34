"""The design page and the walk-throughs in headers name what exists, as does the complete table of uses of frames."""

from __future__ import annotations

import ast
import builtins
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

from tests.build import PACKAGES, source_files
from tests.servers import REPOSITORY

PAGE = (REPOSITORY / "docs" / "design.md").read_text(encoding="utf-8")
FRAMES = (REPOSITORY / "docs/contributing/frames.md").read_text(encoding="utf-8")
SECTIONS = ["Walk-throughs", "State machines", "Where other mechanisms are"]
HEADERS = re.findall(r"(?m)^\| [^|]+ \| `(\S+)` \|$", PAGE.partition("| walk-through |")[2].partition("\n\n")[0])

#: Code spans that look like Python names, but are keywords, settings, files, or names from the API.
NOT_DEFINITIONS = {
    *dir(builtins),
    *("with", "store.lock", "timeout_s", "open_timeout_s", "backup_restore", "host.lock"),
    *("append", "rbac", "WRITE", "MemberAdd", "trimaran_", "trimaran_h2"),
}
#: Names of modules, functions and attributes that give access to frames, the garbage collector or C.
SPECIAL_NAMES = {
    *("_getframe", "_current_frames", "currentframe", "f_back", "f_code", "f_locals", "f_globals"),
    *("tb_frame", "tb_next", "gi_frame", "cr_frame", "ag_frame"),
    *("walk_stack", "walk_tb", "extract_stack", "format_stack", "print_stack", "settrace", "setprofile"),
    *("gc", "__del__", "getrefcount", "ctypes"),
}
SPECIAL_ATTRIBUTES = {"weakref.finalize", "inspect.stack", "sys.monitoring"}
#: The simulator, its command, and the test tools.
EXEMPT = (PACKAGES["trimaran_testing"], PACKAGES["trimaran_cli"] / "sim.py")


def section(title: str) -> str:
    return PAGE.split(f"\n## {title}\n")[1].split("\n## ")[0]


def passages(text: str) -> list[str]:
    """Split the text into paragraphs, numbered steps and table rows."""
    return re.split(r"\n\n|\n(?=\d+\. |\||- )", text)


def code_spans(text: str) -> list[str]:
    return re.findall(r"`([^`]+)`", text)


def files_in(text: str, folder: Path = REPOSITORY) -> list[Path]:
    return [source_file(span, folder) for span in code_spans(text) if span.endswith(".py")]


def source_file(name: str, folder: Path = REPOSITORY) -> Path:
    """A header names the files of its own `folder` without a path."""
    if (folder / name).exists():
        return folder / name
    package = name.partition("/")[0]
    path = PACKAGES[package].parent / name if package in PACKAGES else PACKAGES["trimaran"] / name
    assert path.exists(), f"{name} does not exist"
    return path


@cache
def definitions(path: Path) -> set[str]:
    """The file's functions, classes and constants. A method is listed both with and without its class."""
    names = set()
    for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
        if isinstance(node, ast.ClassDef):
            methods = [each.name for each in node.body if isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef)]
            names |= {node.name, *(f"{node.name}.{method}" for method in methods)}
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            names.add(node.name)
        elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store) and node.id.isupper():
            names.add(node.id)
    return names


def special_uses(source: str) -> Iterator[str]:
    """Find the uses of frames, the garbage collector and ctypes. Comments and docstrings do not count."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Attribute(ast.Name(owner), name) if f"{owner}.{name}" in SPECIAL_ATTRIBUTES:
                yield name
            case ast.ImportFrom(owner, names) if any(f"{owner}.{each.name}" in SPECIAL_ATTRIBUTES for each in names):
                yield str(owner)
            case (
                ast.Name(name) | ast.Attribute(_, name) | ast.FunctionDef(name) | ast.alias(name) | ast.ImportFrom(name)
            ) if name in SPECIAL_NAMES:
                yield str(name)
            case ast.Call(ast.Attribute(ast.Name("weakref"), "ref"), [_, _]):
                yield "a weak reference with a callback"
            case ast.Constant(str(text)) if re.search(r"\bimport (gc|ctypes)\b", text):
                yield "code for another interpreter"


def mechanism_rows() -> list[list[str]]:
    return [line.strip("| ").split(" | ") for line in FRAMES.splitlines() if line.startswith("| `")]


@pytest.mark.parametrize("text", [*map(section, SECTIONS), FRAMES], ids=[*SECTIONS, "frames"])
def test_named_functions_and_classes_are_defined_in_the_files_named_with_them(text: str) -> None:
    check_names(text, REPOSITORY)


def test_map_of_the_client_has_each_folder_and_names_what_exists() -> None:
    table, _, close = section("The client").partition("### A close")
    client = PACKAGES["trimaran_client"]
    assert set(re.findall(r"(?m)^\| `(\w+)/`", table)) == {path.parent.name for path in client.glob("*/__init__.py")}
    assert files_in(table, client)
    check_names(close, client)


def test_walk_throughs_in_headers_name_what_exists() -> None:
    assert HEADERS
    for path in map(source_file, HEADERS):
        header = ast.get_docstring(ast.parse(path.read_text(encoding="utf-8")))
        check_names(header.partition("Walk-through: ")[2], path.parent)


def check_names(text: str, folder: Path) -> None:
    """Each step, paragraph or row must give the file of every name in it, so that a reader need not search."""
    assert files_in(text, folder)
    missing = []
    for passage in passages(text):
        known = NOT_DEFINITIONS.union(*map(definitions, files_in(passage, folder)))
        names = [span for span in code_spans(passage) if re.fullmatch(r"(?!test_)\w+(\.(?!py$)\w+)?", span)]
        missing += [f"{name} in: {passage[:60]}" for name in names if name not in known]
    assert missing == []


def test_table_lists_exactly_the_modules_that_use_frames_the_garbage_collector_or_ctypes() -> None:
    sources = source_files()
    product = [path for path in sources if not any(map(path.is_relative_to, EXEMPT))]
    users = {path for path in product if any(special_uses(path.read_text(encoding="utf-8")))}
    assert users == {path for where, *_ in mechanism_rows() for path in files_in(where)}


def test_tests_in_the_table_exist() -> None:
    sources = (path.read_text(encoding="utf-8") for path in REPOSITORY.glob("tests/**/test_*.py"))
    existing = {name for source in sources for name in re.findall(r"(?m)^(?:async )?def (test_\w+)", source)}
    for where, _, _, tests in mechanism_rows():
        assert code_spans(tests) or tests == "none", where
        assert set(code_spans(tests)) <= existing, where
