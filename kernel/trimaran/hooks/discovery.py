"""Imports a plugin, from its entry point or from the source that the caller has given, and calls its hook.

Imports no plugin interface but that of commands, so `trimaran --help` can use it. loader.py has the kinds of
plugin that a node loads.
"""

from __future__ import annotations

import dataclasses
import sys
import textwrap
import traceback
from functools import lru_cache
from importlib.metadata import EntryPoint, EntryPoints, entry_points
from typing import Any, Final, Protocol, Self

import pluggy

from trimaran.failures import StartupError
from trimaran.hooks import spec
from trimaran.hooks.commands import COMMANDS_API_VERSION, CommandsPlugin

_ERROR_LENGTH_MAX: Final = 300


class PluginError(StartupError):
    """A plugin is missing, ambiguous, cannot be imported, or is incompatible."""


@dataclasses.dataclass(frozen=True, slots=True)
class PluginKind:
    """A kind of plugin: its entry-point group is `trimaran.<name>`, its hook `trimaran_<name>`."""

    name: str
    declaration: type
    api_version: int

    @property
    def group(self) -> str:
        return f"trimaran.{self.name}"

    @property
    def hook(self) -> str:
        return f"trimaran_{self.name}"


COMMANDS: Final = PluginKind("commands", CommandsPlugin, COMMANDS_API_VERSION)


class PluginSource(Protocol):
    """A file or a module that the caller has given in place of a name."""

    @property
    def location(self) -> str: ...

    @property
    def version(self) -> str: ...

    def load(self) -> Any:
        """The module. May raise anything."""
        ...


class GivenName(str):
    """The declared name of a plugin that is not found by its entry point, with its source.

    It is the only way to code that is not installed. So a name that is read from stored data or from a peer, which is a
    plain string, cannot run such code.
    """

    source: PluginSource

    def __new__(cls, name: str, source: PluginSource) -> Self:
        made = super().__new__(cls, name)
        made.source = source
        return made

    def __reduce__(self) -> tuple[Any, ...]:
        return GivenName, (str(self), self.source)


class Loader:
    def __init__(self) -> None:
        self._manager = pluggy.PluginManager(spec.PROJECT)
        self._manager.add_hookspecs(spec)
        self._given: dict[tuple[str, str], PluginSource] = {}

    def load(self, kind: PluginKind, name: str) -> Any:
        """The declaration of a plugin of any kind: an installed one, or one that this loader was given. Raises PluginError."""
        if not isinstance(name, str):
            raise PluginError(
                f"expected the name of a {kind.name} plugin or a {kind.declaration.__name__}, not {name!r}"
            )
        if isinstance(name, GivenName):
            self._given[kind.name, name] = name.source
        if source := self._given.get((kind.name, name)):
            declaration = self.load_source(kind, source)
        else:
            declaration = self._declaration(kind, import_plugin(kind.name, name), f"{kind.name}.{name}")
        if declaration.name != name:
            raise PluginError(
                f"plugin {kind.name}.{name} calls itself {declaration.name!r}, but its entry point is {name!r}: "
                "data directories and configurations need one name"
            )
        return declaration

    def load_source(self, kind: PluginKind, source: PluginSource) -> Any:
        """The declaration in a file or a module. Raises PluginError."""
        try:
            module = source.load()
        except (Exception, SystemExit) as error:
            raise PluginError(f"{kind.name} plugin {source.location} cannot be imported: {_summary(error)}") from error
        return self._declaration(kind, module, source.location)

    def _declaration(self, kind: PluginKind, module: Any, label: str) -> Any:
        self._register(module, label)
        others = [plugin for plugin in self._manager.get_plugins() if plugin is not module]
        try:
            declaration: Any = self._manager.subset_hook_caller(kind.hook, others)()
        except (Exception, SystemExit) as error:
            raise PluginError(f"plugin {label} has failed in {kind.hook}(): {_summary(error)}") from error
        if not isinstance(declaration, kind.declaration):
            raise PluginError(
                f"plugin {label} must implement {kind.hook}() with @hookimpl, and return its {kind.declaration.__name__}"
                + ("" if declaration is None else f", but returned {declaration!r}")
            )
        _check_version(kind, label, declaration)
        return declaration

    def _register(self, module: Any, label: str) -> None:
        if self._manager.is_registered(module):  # it was loaded before, or implements the hooks of several kinds
            return
        self._manager.unregister(name=label)  # an earlier version of a file
        try:
            self._manager.register(module, label)
            self._manager.check_pending()
        except pluggy.PluginValidationError as error:
            self._manager.unregister(name=label)
            raise PluginError(f"plugin {label} does not match the hooks of this version: {error}") from error


def _check_version(kind: PluginKind, label: str, declaration: Any) -> None:
    if declaration.api_version != kind.api_version:
        raise PluginError(
            f"plugin {label} is for version {declaration.api_version} of the {kind.name} interface, but "
            f"trimaran has version {kind.api_version}: install compatible versions of both"
        )


def _summary(error: BaseException) -> str:
    """What a plugin's code has raised, in one line."""
    if isinstance(error, ImportError):
        return str(error)
    last = traceback.extract_tb(error.__traceback__)[-1]
    place = "" if isinstance(error, SyntaxError) else f" ({last.filename}, line {last.lineno})"
    return textwrap.shorten(f"{type(error).__name__}: {error}", _ERROR_LENGTH_MAX) + place


def installed(kind: PluginKind) -> list[EntryPoint]:
    """The installed plugins of a kind, by name. Nothing is imported."""
    return _entry_points(kind.name)


def import_plugin(kind: str, name: str) -> Any:
    """The object that an entry point of the group `trimaran.<kind>` names. Raises PluginError."""
    point = _find(kind, name)
    try:
        return point.load()
    except (Exception, SystemExit) as error:
        package = _distribution(point)
        text = f"{kind} plugin {name!r} ({point.value}, from {package}) cannot be imported: {_summary(error)}"
        advice = f". If a package is missing, reinstall with the extra, as {package}[{name}]; see docs/installing.md"
        raise PluginError(text + advice * isinstance(error, ImportError)) from error


def _find(kind: str, name: str) -> EntryPoint:
    if not any(point.name == name for point in _entry_points(kind)):
        _scan.cache_clear()  # it may have been installed since the last scan
    points = _entry_points(kind)
    found = [point for point in points if point.name == name]
    if not found:
        names = ", ".join(sorted({point.name for point in points})) or "none"
        raise PluginError(
            f"no {kind} plugin is called {name!r}; installed: {names}. "
            f"A plugin is installed with its package and found by the entry-point group 'trimaran.{kind}', or is "
            "given in the settings as the path of its .py file"
        )
    if len(found) > 1:
        distributions = " and ".join(sorted(map(_distribution, found)))
        raise PluginError(f"{kind} plugin {name!r} comes from {distributions}: uninstall all but one")
    return found[0]


def _entry_points(kind: str) -> list[EntryPoint]:
    return sorted(_scan(tuple(sys.path)).select(group=f"trimaran.{kind}"), key=lambda point: point.name)


@lru_cache(maxsize=1)
def _scan(path: tuple[str, ...]) -> EntryPoints:  # noqa: ARG001 - the cache key
    """Find all entry points. This reads one file of every distribution on the path, which takes up to 20 ms."""
    found: Any = entry_points()  # its type has another name in Python 3.11
    return found  # type: ignore[no-any-return]


def _distribution(point: EntryPoint) -> str:
    return point.dist.name if point.dist is not None else "an unknown distribution"
