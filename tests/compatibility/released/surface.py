"""What a release offers to programs and scripts: names, arguments, plugins, commands, flags, routes and chart values.

COMMIT.txt has the surface of a past release; record.py writes it. Each line is a path and its details.
"""

from __future__ import annotations

import dataclasses
import dis
import inspect
import sys
from collections.abc import Iterable, Iterator
from importlib.metadata import distribution
from pathlib import Path
from typing import Any

import click
import yaml

from tests import public

#: A path and its details: arguments with their positions, base classes of an error, options of a command.
Entry = tuple[str, list[str]]
#: An entry without any detail has no known signature.
_NO_ARGUMENTS = "()"


def surface(checkout: Path, names: Iterable[str]) -> Iterator[Entry]:
    """The surface of the trimaran on `sys.path` and of its checkout, with those of `names` that it has."""
    for name in names:
        yield from _name(name)
    yield from _plugins()
    yield from _command("$ trimaran", public.resolve("trimaran_cli.main"))
    yield from _routes()
    yield from _chart("chart ", yaml.safe_load((checkout / "deploy/chart/values.yaml").read_text()))


def _exists(path: str) -> bool:
    try:
        public.resolve(path)
    except ModuleNotFoundError as error:
        if not error.name.startswith("trimaran"):
            raise
        return False
    return True


def _name(path: str) -> Iterator[Entry]:
    """A module, or a name in one. The members of a class come with the class."""
    parent = path.rpartition(".")[0]
    if _exists(path) and (not parent or inspect.ismodule(public.resolve(parent))):
        yield from _value(path, public.resolve(path))


def _plugins() -> Iterator[Entry]:
    points = distribution("trimaran").entry_points
    for group in sorted(points.groups - {"console_scripts", "pyinstaller40", "trimaran.kernel"}):
        yield f"plugins {group}", sorted(points.select(group=group).names)
        for point in points.select(group=group):
            declaration = getattr(point.load(), group.replace(".", "_"))()
            if options := getattr(declaration, "options_type", None):
                yield f"options {group} {point.name}", sorted(map(_option, dataclasses.fields(options)))


def _option(field: dataclasses.Field[Any]) -> str:
    required = field.default is dataclasses.MISSING and field.default_factory is dataclasses.MISSING
    return f"{field.name}={'' if required else '?'}"


def _routes() -> Iterator[Entry]:
    routes = public.resolve("trimaran_etcd.gateway.routes")
    yield from ((f"route {url}", [rpc]) for url, rpc in routes.paths().items())
    pages = [routes.METRICS, routes.VERSION, routes.HEALTH, routes.VARIABLES, *routes.CHECKS]
    yield from ((f"route {url}", []) for url in pages)


def _chart(prefix: str, values: dict[str, Any]) -> Iterator[Entry]:
    for key, value in values.items():
        yield prefix + key, []
        if isinstance(value, dict):
            yield from _chart(f"{prefix}{key}.", value)


def _value(path: str, value: Any) -> Iterator[Entry]:
    if not inspect.isclass(value):
        yield path, _arguments(value) if inspect.isroutine(value) else []
        return
    errors = [f"is {base.__name__}" for base in value.__mro__[1:] if issubclass(base, Exception)]
    yield path, errors + _arguments(value)
    names = _members(value)
    if path in public.INTERFACES:
        assigned = {each.argval for each in dis.get_instructions(value.__init__) if each.opname == "STORE_ATTR"}
        names = (names | assigned) & _members(public.resolve(public.INTERFACES[path]))
    for name in sorted(names):
        if not name.startswith(("_", "test_")):  # the names of tests in a suite may change
            member = getattr(value, name, None)
            yield f"{path}.{name}", _arguments(member) if inspect.isroutine(member) else []


def _members(value: type) -> set[str]:
    """The keys of a TypedDict and the attributes of a Protocol exist only as annotations."""
    ours = [base for base in value.__mro__ if str(base.__module__).startswith("trimaran")]
    return {name for base in ours for name in [*vars(base), *inspect.get_annotations(base)]}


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
    ] or [_NO_ARGUMENTS]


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


def as_text(entries: Iterable[Entry]) -> str:
    return "".join(" ".join([path, "|", *held]).strip() + "\n" for path, held in sorted(dict(entries).items()))


def parsed(text: str) -> dict[str, set[str]]:
    return {path: set(held.split()) for path, _, held in (line.partition(" |") for line in text.splitlines())}


def breaks(released: dict[str, set[str]], today: dict[str, set[str]]) -> Iterator[str]:
    """What would break a program written for the release. New names and new optional arguments do not."""
    for path, held in released.items():
        if path not in today:
            yield f"{path} is gone"
            continue
        missing = {name.rstrip("?") for name in held - {_NO_ARGUMENTS}} - {name.rstrip("?") for name in today[path]}
        required = {name for name in today[path] - held if name[0].isdigit() or name.endswith("=")} if held else set()
        yield from (f"{path}: {name} is gone" for name in sorted(missing))
        yield from (f"{path}: {name} must now be given" for name in sorted(required) if not name.endswith("?"))


if __name__ == "__main__":
    sys.stdout.write(as_text(surface(Path(sys.argv[1]), public.public_names())))
