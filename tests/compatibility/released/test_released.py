"""Programs and scripts for an earlier release keep working: every name that they can use still exists."""

from __future__ import annotations

import inspect
from importlib import import_module
from pathlib import Path

import pytest

from tests.build import REPOSITORY
from tests.compatibility.released.released_build import RELEASES
from tests.compatibility.released.surface import as_text, breaks, listed_names, parsed, surface
from tests.public import resolve

HERE = Path(__file__).parent


def rows(name: str) -> dict[str, set[str]]:
    lines = [line.split() for line in (HERE / name).read_text(encoding="utf-8").splitlines() if line[:1] not in "#"]
    return {module: set(names) for module, *names in lines}


def test_modules_and_names_of_the_first_two_releases_still_import() -> None:
    missing = {}
    for module, names in rows("importable.txt").items():
        imported = import_module(module)
        if gone := {name for name in names if not hasattr(imported, name)}:
            missing[module] = gone
    assert missing == rows("removed.txt")


def test_old_path_gives_the_same_module() -> None:
    old, new = import_module("trimaran.client.blocking.faces"), import_module("trimaran_client.blocking.adapters")
    assert old is new
    assert (new.__name__, new.__spec__.name) == ("trimaran_client.blocking.adapters",) * 2
    assert old.Face is new.Adapter
    with pytest.raises(AttributeError, match="has no attribute 'Unknown'"):
        _ = old.Unknown
    with pytest.raises(ModuleNotFoundError):
        import_module("trimaran.client.unknown")


def test_old_module_does_not_replace_a_function_of_the_same_name() -> None:
    assert import_module("trimaran.client.recipes.stm").stm is import_module("trimaran.recipes").stm


def recorded(release: str) -> dict[str, set[str]]:
    return parsed((HERE / f"{release}.txt").read_text(encoding="utf-8"))


def python_paths(released: dict[str, set[str]]) -> list[str]:
    return [path for path in released if path.startswith("trimaran")]


@pytest.mark.source  # compiled methods have other signatures
@pytest.mark.parametrize("release", RELEASES)
def test_surface_of_the_release_is_kept(release: str) -> None:
    released = recorded(release)
    today = parsed(as_text(surface(REPOSITORY, python_paths(released))))
    assert not list(breaks(released, today))


@pytest.mark.source
def test_property_that_only_the_interface_still_has_is_not_in_the_surface(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(resolve("trimaran.raft.Raft"), "commit")
    paths = dict(surface(REPOSITORY, ["trimaran.raft.Raft"]))
    assert "trimaran.raft.Raft.term" in paths
    assert "trimaran.raft.Raft.commit" not in paths


def test_nothing_has_left_the_public_list_since_the_last_release() -> None:
    listed = set(listed_names())
    released = python_paths(recorded(RELEASES[-1]))
    assert not [path for path in released if path not in listed and not is_member_of_a_class(path, listed)]


def is_member_of_a_class(path: str, listed: set[str]) -> bool:
    parent = path.rpartition(".")[0]
    return parent in listed and inspect.isclass(resolve(parent))


@pytest.mark.parametrize(
    ("released", "today", "found"),
    [
        ("f | 0:a", "f | 0:a 1:b? c=?\ng |", []),
        ("f | 0:a", "f | 0:a?", []),
        ("f | 0:a", "g | 0:a", ["f is gone"]),
        ("f | 0:a?", "f | 0:a", ["f: 0:a must now be given"]),
        ("f | 0:a?", "f | a=?", ["f: 0:a is gone"]),
        ("f | 0:a", "f | 0:a b=", ["f: b= must now be given"]),
        ("f | ()", "f | 0:a?", []),
        ("f | ()", "f | 0:a", ["f: 0:a must now be given"]),
        ("$ get | --rev=VALUE", "$ get | --rev", ["$ get: --rev=VALUE is gone"]),
    ],
)
def test_only_incompatible_changes_are_reported(released: str, today: str, found: list[str]) -> None:
    assert list(breaks(parsed(released), parsed(today))) == found
