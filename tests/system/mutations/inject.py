"""Injects bugs into the kernel, one at a time.

A mutation is one small edit of one function's source. It replaces the function's code object, so it takes effect wherever the
function was imported. It needs the pure Python build: mark a test that uses one `pytest.mark.source`.
"""

from __future__ import annotations

import inspect
import pkgutil
import textwrap
import tomllib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from types import CodeType, FunctionType
from typing import Final

DATA: Final = Path(__file__).with_name("mutations.toml")


class MutationError(ValueError):
    """A mutation does not fit the source."""


@dataclass(frozen=True)
class Mutation:
    """Replaces `old`, which must occur exactly once in the function's dedented source, with `new`."""

    name: str
    #: The function, or its "module:qualname".
    function: Callable[..., object] | str
    old: str
    new: str
    #: The pytest node ID of a test that fails with this bug.
    test: str = ""


def load(path: Path = DATA) -> dict[str, Mutation]:
    """All mutations in the data file, by name. Imports none of their modules."""
    mutations: dict[str, Mutation] = {}
    for fields in tomllib.loads(path.read_text())["mutation"]:
        if fields["name"] in mutations:
            raise MutationError(f"{path.name} has two mutations named {fields['name']!r}")
        mutations[fields["name"]] = Mutation(**fields)
    return mutations


@contextmanager
def mutated(mutation: Mutation) -> Iterator[None]:
    """Inject the bug until the end of the block. Raises MutationError if the edit does not fit the source."""
    function = _function(mutation)
    original = function.__code__
    function.__code__ = _edited_code(mutation, function)
    try:
        yield
    finally:
        function.__code__ = original


def _function(mutation: Mutation) -> FunctionType:
    found = mutation.function
    if isinstance(found, str):
        try:
            found = pkgutil.resolve_name(found)
        except (ImportError, AttributeError) as error:
            raise MutationError(f"{mutation.name}: cannot find {found} ({error}): update the mutation") from error
    if not isinstance(found, FunctionType):
        raise MutationError(f"{mutation.name}: {found!r} is not a Python function: use the pure Python build")
    return found


def _edited_code(mutation: Mutation, function: FunctionType) -> CodeType:
    source = textwrap.dedent(inspect.getsource(function))
    count = source.count(mutation.old)
    if count != 1:
        raise MutationError(
            f"{mutation.name}: {mutation.old!r} occurs {count} times in {function.__qualname__}, "
            "expected once: update the mutation"
        )
    edited = source.replace(mutation.old, mutation.new)
    try:
        module = compile(edited, f"<{mutation.name}>", "exec")
    except SyntaxError as error:
        raise MutationError(f"{mutation.name}: the edited source is invalid ({error}): update the mutation") from error
    return next(code for code in module.co_consts if isinstance(code, CodeType) and code.co_name == function.__name__)
