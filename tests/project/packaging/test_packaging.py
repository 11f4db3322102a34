"""The files on disk, the contents of the wheel, and the entry points match."""

from __future__ import annotations

import tomllib
from importlib.metadata import entry_points
from pathlib import Path

import pytest

from tests.build import IMPORT_DIRS, PACKAGES, REPOSITORY, SOURCE_FOLDERS
from trimaran.hooks.loader import KINDS, PluginKind, Plugins

PROJECT = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())


def test_every_folder_of_packages_is_a_source_of_the_wheel() -> None:
    wheel = PROJECT["tool"]["hatch"]["build"]["targets"]["wheel"]
    assert (wheel["only-include"], wheel["sources"]) == ([*SOURCE_FOLDERS], IMPORT_DIRS)


def test_entry_point_groups_are_the_kinds_of_the_loader() -> None:
    assert set(PROJECT["project"]["entry-points"]) == {
        "pyinstaller40",
        *(kind.group for kind in KINDS),
    }


@pytest.mark.parametrize("package", PACKAGES.values(), ids=list(PACKAGES))
def test_every_package_is_typed(package: Path) -> None:
    assert (package / "py.typed").is_file()


@pytest.mark.parametrize("folder", ["plugins", *IMPORT_DIRS])
def test_folders_of_packages_are_not_packages(folder: str) -> None:
    assert not (REPOSITORY / folder / "__init__.py").exists()


@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.name)
def test_every_installed_plugin_loads_under_its_own_name(kind: PluginKind) -> None:
    points = entry_points(group=kind.group)
    assert points
    for point in points:
        if point.dist is not None and point.dist.name == "trimaran":
            plugin = Plugins().load(kind, point.name)
            assert plugin.name == point.name
            assert plugin.summary
