"""Programs and scripts for the newest release keep working, apart from what changes.py and the changelog list."""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterable
from enum import EnumType
from pathlib import Path

import pytest

from tests.build import REPOSITORY
from tests.compatibility.released.changes import REMADE, REMOVED, UNLISTED
from tests.compatibility.released.released_build import NEWEST
from tests.compatibility.released.surface import as_text, breaks, parsed, surface
from tests.public import public_names, resolve

RELEASED = parsed(Path(__file__).with_name(f"{NEWEST}.txt").read_text(encoding="utf-8"))
PYTHON_PATHS = [path for path in RELEASED if path.startswith("trimaran")]


def is_below(path: str, parents: Iterable[str]) -> bool:
    return f"{path}.".startswith(tuple(f"{parent}." for parent in parents))


def is_enum(path: str) -> bool:
    return path in PYTHON_PATHS and isinstance(resolve(path), EnumType)


@pytest.mark.source  # compiled methods have other signatures
def test_surface_of_the_release_is_kept() -> None:
    """It lacks exactly the removed names. Unlisted ones still import, with the same arguments."""
    today = parsed(as_text(surface(REPOSITORY, PYTHON_PATHS)))
    assert set(REMOVED) <= RELEASED.keys()
    found = {each for each in breaks(RELEASED, today) if each.partition(": ")[0] not in REMADE}
    # An enum's arguments are Python's, and differ between its versions.
    found -= {each for each in found if ": " in each and is_enum(each.partition(": ")[0])}
    assert found == {f"{path} is gone" for path in RELEASED if is_below(path, REMOVED)}


def test_changelog_has_an_upgrade_step_for_every_removed_or_unlisted_name() -> None:
    changelog = (REPOSITORY / "CHANGELOG.md").read_text(encoding="utf-8")
    newer, heading, _ = changelog.partition(f", commit {NEWEST} (")
    assert heading
    steps = newer.partition("### Upgrade steps")[2].partition("\n### ")[0]
    removed = " ".join(row.split("|")[1] for row in steps.splitlines() if row.startswith("|"))
    names = re.findall(r"`([\w.]+)`", removed)
    assert not [path for path in REMOVED if not any(f".{path}".endswith(f".{name}") for name in names)]
    assert not [path for path in UNLISTED if f"`{path}`" not in steps]


@pytest.mark.source
def test_property_that_only_the_interface_still_has_is_not_in_the_surface(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(resolve("trimaran.raft.Raft"), "commit")
    paths = dict(surface(REPOSITORY, ["trimaran.raft.Raft"]))
    assert "trimaran.raft.Raft.term" in paths
    assert "trimaran.raft.Raft.commit" not in paths


def test_only_removed_and_unlisted_names_have_left_the_public_list() -> None:
    left = [path for path in PYTHON_PATHS if not is_listed(path) and not is_below(path, REMOVED)]
    assert not [path for path in left if not is_below(path, UNLISTED)]
    assert not [entry for entry in UNLISTED if not any(is_below(path, [entry]) for path in left)]


def is_listed(path: str) -> bool:
    """The members of a class come with the class."""
    parent = path.rpartition(".")[0]
    return path in public_names() or (parent in public_names() and inspect.isclass(resolve(parent)))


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
