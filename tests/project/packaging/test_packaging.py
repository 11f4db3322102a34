"""The files on disk, the contents of the wheel, and the entry points match."""

from __future__ import annotations

import tomllib
from importlib.metadata import entry_points
from pathlib import Path

import pytest

from tests.build import IMPORT_DIRS, REPOSITORY
from trimaran.hooks.loader import KINDS, PluginKind, Plugins

PROJECT = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())
PACKAGES = sorted(path.parent for path in REPOSITORY.glob("plugins/*/trimaran_*/__init__.py"))
KERNEL = sorted(path for path in (REPOSITORY / "kernel").glob("trimaran*") if path.is_dir())


def test_every_package_on_disk_is_in_the_wheel() -> None:
    packages = PROJECT["tool"]["hatch"]["build"]["targets"]["wheel"]["packages"]
    on_disk = {str(path.relative_to(REPOSITORY)) for path in KERNEL + PACKAGES}
    assert set(packages) == on_disk


def test_every_package_is_an_entry_point_or_a_library() -> None:
    named = {
        target.partition(".")[0].partition(":")[0]
        for group in PROJECT["project"]["entry-points"].values()
        for target in group.values()
    }
    libraries = {
        "trimaran_client",
        "trimaran_django",
        "trimaran_h2",
        "trimaran_host",
        "trimaran_settings",
        "trimaran_snapshot",
        "trimaran_support",
        "trimaran_testing",
        "trimaran_tools",
    }
    assert named - {"trimaran_support"} == {path.name for path in PACKAGES} - libraries  # it has the PyInstaller hook


def test_entry_point_groups_are_the_kinds_of_the_loader() -> None:
    assert set(PROJECT["project"]["entry-points"]) == {
        "pyinstaller40",
        "trimaran.kernel",
        *(kind.group for kind in KINDS),
    }


def test_every_tool_knows_all_import_directories() -> None:
    tool = PROJECT["tool"]
    assert tool["hatch"]["build"]["dev-mode-dirs"] == tool["mypy"]["mypy_path"] == IMPORT_DIRS
    assert tool["pytest"]["ini_options"]["pythonpath"] == [*IMPORT_DIRS, "."]


@pytest.mark.parametrize("package", KERNEL + PACKAGES, ids=lambda path: path.name)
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
