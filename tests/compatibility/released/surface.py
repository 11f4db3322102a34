"""The public interface for users' programs and scripts: names, methods, arguments, plugins, commands and options.

`python -m tests.compatibility.released.surface` prints the installed release's. COMMIT.txt has the interface of a past release.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Iterator
from importlib import import_module
from importlib.metadata import entry_points
from typing import Any

import click

#: The modules that the documentation tells users to import, and the interfaces for plugins.
MODULES = (
    "trimaran",
    "trimaran.api.call",
    "trimaran.client",
    "trimaran.hooks",
    "trimaran.hooks.auth",
    "trimaran.hooks.datadir",
    "trimaran.hooks.framing",
    "trimaran.hooks.frontend",
    "trimaran.hooks.fsync",
    "trimaran.hooks.loader",
    "trimaran.hooks.names",
    "trimaran.hooks.spec",
    "trimaran.hooks.text",
    "trimaran.hooks.order",
    "trimaran.hooks.pages",
    "trimaran.hooks.sockets",
    "trimaran.hooks.storage",
    "trimaran.hooks.tls",
    "trimaran.hooks.transport",
    "trimaran.member.call",
    "trimaran.mvcc.batch",
    "trimaran.mvcc.revision",
    "trimaran.order",
    "trimaran.raft",
    "trimaran.recipes",
    "trimaran.runtime.config",
    "trimaran.testing",
    "trimaran.testing.cluster",
    "trimaran.testing.fixtures",
    "trimaran.testing.recording",
    "trimaran.tls",
)
#: In these modules, only the names that plugins need.
NAMES = {module: ["Entry", "EntryKind", "HardState"] for module in ("trimaran.order", "trimaran.raft")}
GROUPS = (
    "trimaran.storage",
    "trimaran.transport",
    "trimaran.frontend",
    "trimaran.auth",
    "trimaran.pages",
    "trimaran.order",
)

#: A name and its details: arguments with their positions, base classes of an error, options of a command.
Entry = tuple[str, list[str]]


def surface() -> Iterator[Entry]:
    for module_name in MODULES:
        module = import_module(module_name)
        names = (
            NAMES.get(module_name)
            or getattr(module, "__all__", None)
            or [name for name in vars(module) if _is_ours(module, name)]
        )
        for name in [*names, *_former_names(module.__name__)]:
            yield from _value(f"{module_name}.{name}", getattr(module, name))
    errors = import_module("trimaran").errors
    for name in dir(errors):
        value = getattr(errors, name)
        if inspect.isclass(value) and issubclass(value, BaseException):
            yield from _value(f"trimaran.errors.{name}", value)
    for group in GROUPS:
        yield f"plugins {group}", sorted(point.name for point in entry_points(group=group))
    yield from _command("$ trimaran", import_module("trimaran.cli").main)


def _former_names(module: str) -> list[str]:
    rows = getattr(import_module("trimaran.moved"), "_MOVED", ())
    return [row.partition(":")[2] for row in rows if row.startswith(f"{module}:")]


def _is_ours(module: Any, name: str) -> bool:
    value = getattr(module, name)
    home = getattr(value, "__module__", module.__name__)
    return not name.startswith("_") and not inspect.ismodule(value) and home.startswith("trimaran")


def _value(path: str, value: Any) -> Iterator[Entry]:
    if not inspect.isclass(value):
        yield path, _arguments(value) if inspect.isroutine(value) else []
        return
    errors = [f"is {base.__name__}" for base in value.__mro__[1:] if issubclass(base, Exception)]
    yield path, errors + _arguments(value)
    for name in sorted(
        {name for base in value.__mro__ if base.__module__.startswith("trimaran") for name in vars(base)}
    ):
        if not name.startswith(("_", "test_")):  # the names of tests in a suite may change
            member = getattr(value, name, None)
            yield f"{path}.{name}", _arguments(member) if inspect.isroutine(member) else []


def _arguments(function: Any) -> list[str]:
    """`name=` for a keyword argument, `2:name` for one that can be positional; `?` follows if it is optional."""
    try:
        parameters = list(inspect.signature(function).parameters.values())
    except (TypeError, ValueError):  # a class without its own signature, such as a Protocol
        return []
    by_name = (inspect.Parameter.KEYWORD_ONLY, inspect.Parameter.VAR_KEYWORD)
    return [
        (f"{p.name}=" if p.kind in by_name else f"{place}:{p.name}")
        + ("?" if p.default is not p.empty or p.kind in (p.VAR_KEYWORD, p.VAR_POSITIONAL) else "")
        for place, p in enumerate(parameters)
    ]


def _command(path: str, command: click.Command) -> Iterator[Entry]:
    held = []
    for parameter in command.params:
        if isinstance(parameter, click.Option):
            takes = "" if parameter.is_flag or parameter.type.name == "boolean" else "=VALUE"
            held += [f"{option}{takes}" for option in (*parameter.opts, *parameter.secondary_opts)]
    yield path, sorted(held)
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            below = command.get_command(context, name)
            assert below is not None
            yield from _command(f"{path} {name}", below)


def as_text(entries: Iterator[Entry]) -> str:
    return "".join(" ".join([path, "|", *held]).strip() + "\n" for path, held in sorted(dict(entries).items()))


if __name__ == "__main__":
    sys.stdout.write(as_text(surface()))
