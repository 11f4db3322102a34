"""The source has no `raise` in `except*`: Python before 3.11.4, as in Debian 12, would wrap that error in a group."""

import ast

from tests.build import REPOSITORY, source_files


def raising_lines(source):
    handlers = [each for node in ast.walk(ast.parse(source)) if isinstance(node, ast.TryStar) for each in node.handlers]
    return [node.lineno for handler in handlers for node in ast.walk(handler) if isinstance(node, ast.Raise)]


def test_raise_in_such_a_handler_is_found():
    assert raising_lines("try:\n    raise OSError\nexcept* OSError:\n    raise KeyError") == [4]


def test_source_has_no_raise_in_such_a_handler():
    files = [*source_files("*.py")]
    found = [f"{path.relative_to(REPOSITORY)}:{line}" for path in files for line in raising_lines(path.read_text())]
    assert files
    assert not found, "catch the group with a plain `except`"
