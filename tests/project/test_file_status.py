"""The source does not use the methods of Path that hide a failed `stat`. Ruff bans the functions of `os` that do."""

from __future__ import annotations

import ast
from collections.abc import Iterator

import pytest

from tests.build import REPOSITORY, source_files

HIDING = {
    "is_block_device", "is_char_device", "is_dir", "is_fifo", "is_file", "is_junction", "is_mount", "is_socket",
    "is_symlink", "exists", "glob", "rglob", "walk",
}  # fmt: skip
#: These have methods of the same names, which hide nothing.
HARMLESS = {"os.DirEntry", "ast"}


def hiding_lines(source: str) -> Iterator[int]:
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Attribute) and node.attr in HIDING and ast.unparse(node.value).endswith("Path"):
            yield node.lineno  # such as filter(Path.is_file, paths)
        elif isinstance(node, ast.Call) and isinstance(method := node.func, ast.Attribute):
            is_of_path = not (method.attr == "exists" and node.args)  # Path.exists takes no positional argument
            if method.attr in HIDING and is_of_path and ast.unparse(method.value) not in HARMLESS:
                yield node.lineno


@pytest.mark.parametrize(
    "source", ["(a / 'b').exists()", "a.is_dir(follow_symlinks=False)", "map(Path.is_file, a)", "a.glob('*')"]
)
def test_hiding_method_is_found(source: str) -> None:
    assert list(hiding_lines(source)) == [1]


def test_source_uses_no_method_that_hides_errors() -> None:
    files = [*source_files("*.py")]
    found = [f"{path.relative_to(REPOSITORY)}:{line}" for path in files for line in hiding_lines(path.read_text())]
    assert files
    assert not found, "use trimaran.file_status or trimaran.disk.listing.matching"
