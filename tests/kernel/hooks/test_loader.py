"""The loader finds plugins by name, and explains the error if it cannot."""

from __future__ import annotations

import re
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from importlib.metadata import EntryPoint, EntryPoints
from types import ModuleType
from typing import Any, Literal

import pytest

from trimaran.hooks import discovery, hookimpl
from trimaran.hooks.loader import PluginError, Plugins, make_options
from trimaran.hooks.storage import STORAGE_API_VERSION, StoragePlugin


@dataclass(frozen=True)
class Options:
    page_bytes: int = 4096

    def __post_init__(self) -> None:
        if self.page_bytes < 512:
            raise ValueError(f"page_bytes is {self.page_bytes}; at least 512")


def declaration(name: str = "mine", **changes: Any) -> StoragePlugin:
    return StoragePlugin(name, "for tests", None, None, **changes)


def plugin_module(name: str, declared: object) -> ModuleType:
    module = ModuleType(name)

    @hookimpl
    def trimaran_storage() -> object:
        return declared

    module.trimaran_storage = trimaran_storage  # type: ignore[attr-defined]
    return module


@pytest.fixture
def install(monkeypatch: pytest.MonkeyPatch) -> Any:
    """Pretend that entry points are installed: install(("name", module or a name that cannot be imported), ...)."""

    made: list[EntryPoint] = []
    monkeypatch.setattr(discovery, "_scan", cache(lambda path: EntryPoints(made)))

    def pretend(*points: tuple[str, ModuleType | str]) -> None:
        for name, target in points:
            value = target if isinstance(target, str) else target.__name__
            if isinstance(target, ModuleType):
                monkeypatch.setitem(sys.modules, value, target)
            made.append(EntryPoint(name, value, "trimaran.storage"))

    return pretend


def test_a_plugin_is_loaded_by_name_and_only_that_one(install: Any) -> None:
    mine = declaration()
    install(("mine", plugin_module("mine_plugin", mine)), ("other", "a_module_that_is_not_there"))
    assert Plugins().storage("mine") is mine


def test_two_plugins_of_one_kind_are_independent(install: Any) -> None:
    first, second = declaration("first"), declaration("second")
    install(("first", plugin_module("first_plugin", first)), ("second", plugin_module("second_plugin", second)))
    plugins = Plugins()
    assert plugins.storage("first") is first
    assert plugins.storage("second") is second
    assert plugins.storage("first") is first


def test_a_plugin_that_was_installed_since_is_found(install: Any) -> None:
    with pytest.raises(PluginError, match="installed: none"):
        Plugins().storage("mine")
    mine = declaration()
    install(("mine", plugin_module("mine_plugin", mine)))
    assert Plugins().storage("mine") is mine


def test_a_declaration_may_be_passed_in_place_of_a_name() -> None:
    mine = declaration()
    assert Plugins().storage(mine) is mine


def test_missing_plugin_error_lists_the_installed_ones(install: Any) -> None:
    install(("b", "x"), ("a", "x"))
    with pytest.raises(PluginError, match=r"no storage plugin is called 'mine'; installed: a, b\."):
        Plugins().storage("mine")


def test_ambiguous_plugin_is_reported(install: Any) -> None:
    install(("mine", "x"), ("mine", "y"))
    with pytest.raises(PluginError, match="uninstall all but one"):
        Plugins().storage("mine")


def test_a_plugin_whose_import_fails_names_the_extra(install: Any) -> None:
    install(("mine", "a_module_that_is_not_there"))
    with pytest.raises(
        PluginError, match=r"cannot be imported: No module named 'a_module_that_is_not_there'.*\[mine\]"
    ):
        Plugins().storage("mine")


def test_plugin_for_another_interface_version_is_refused(install: Any) -> None:
    install(("mine", plugin_module("old_plugin", declaration(api_version=STORAGE_API_VERSION + 1))))
    with pytest.raises(PluginError, match="is for version"):
        Plugins().storage("mine")


def test_a_plugin_that_declares_nothing_is_refused(install: Any) -> None:
    install(("mine", plugin_module("empty_plugin", None)))
    with pytest.raises(PluginError, match=r"must implement trimaran_storage\(\)"):
        Plugins().storage("mine")


def test_a_plugin_with_a_hook_that_does_not_exist_is_refused(install: Any) -> None:
    module = plugin_module("odd_plugin", declaration())

    @hookimpl
    def trimaran_storrage() -> None: ...

    module.trimaran_storrage = trimaran_storrage  # type: ignore[attr-defined]
    install(("mine", module))
    with pytest.raises(PluginError, match="does not match the hooks"):
        Plugins().storage("mine")


def test_a_plugin_with_two_names_is_refused(install: Any) -> None:
    install(("mine", plugin_module("renamed_plugin", declaration(name="yours"))))
    with pytest.raises(PluginError, match="calls itself 'yours', but its entry point is 'mine'"):
        Plugins().storage("mine")


@dataclass(frozen=True)
class Typed:
    count: int = 1
    share: float | None = None
    on: bool = False
    mode: Literal["fast", "safe"] = "safe"
    names: Sequence[str] = ()
    secret: str = ""
    users: Mapping[str, str] = field(default_factory=dict)
    own: Options = Options()


@pytest.mark.parametrize(
    ("given", "made"),
    [
        ({"count": "12", "share": "0.5", "on": "true"}, {"count": 12, "share": 0.5, "on": True}),
        ({"share": 2, "mode": "fast", "names": ["a"]}, {"share": 2, "mode": "fast", "names": ["a"]}),
        ({"share": None, "count": 1e6, "on": 1}, {"share": None, "count": 1_000_000, "on": True}),
        ({"users": {"a": "b"}, "own": {"page_bytes": 1}}, {"users": {"a": "b"}, "own": {"page_bytes": 1}}),
    ],
)
def test_options_are_converted_to_the_types_of_the_dataclass(given: dict[str, Any], made: dict[str, Any]) -> None:
    assert make_options(declaration(options_type=Typed), given) == Typed(**made)


@pytest.mark.parametrize(
    ("given", "told"),
    [
        ({"count": "many"}, "count is 'many'; it must be a whole number"),
        ({"count": 1.5}, "count is 1.5; it must be a whole number"),
        ({"count": True}, "count is True; it must be a whole number"),
        ({"share": []}, "share is []; it must be a number"),
        ({"on": 2}, "on is 2; it must be true or false"),
        ({"secret": 1234}, "secret must be text"),
        ({"mode": "quick"}, "mode is 'quick'; it must be 'fast' or 'safe'"),
        ({"users": "a"}, "users is 'a'; it must be a table"),
    ],
)
def test_an_option_of_another_type_is_refused(given: dict[str, Any], told: str) -> None:
    with pytest.raises(PluginError, match=re.escape(told)):
        make_options(declaration(options_type=Typed), given)


def test_options_are_made_by_the_plugins_own_dataclass() -> None:
    plugin = declaration(options_type=Options)
    assert make_options(plugin, {"page_bytes": 1024}) == Options(1024)
    assert make_options(plugin, {}) == Options()
    with pytest.raises(PluginError, match="has no option pages; its options are page_bytes"):
        make_options(plugin, {"pages": 1})
    with pytest.raises(PluginError, match="page_bytes is 1; at least 512"):
        make_options(plugin, {"page_bytes": 1})
    assert make_options(declaration(), {}) is None
    with pytest.raises(PluginError, match="takes no options"):
        make_options(declaration(), {"a": 1})
