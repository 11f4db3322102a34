"""The releases, and the packages of one of them, taken from the repository's history."""

import os
import subprocess
import tomllib
from pathlib import Path

import pytest

import trimaran
from tests.build import REPOSITORY, import_dirs
from tests.servers import require_tool

#: The commit and the version of each release, oldest first.
RELEASES = {
    "81089b5": "0.1.0",
    "5aff342": "0.1.0",
    "401bb02": "0.2.0",
    "8697483": "0.3.0",
    "43178cb": "0.4.0",
    "e6e00c6": "0.4.1",
    "2e27791": "0.5.0",
    "150a9ec": "0.6.0",
    "74990f9": "0.6.1",
    "f73f774": "0.7.0",
    "35e2a42": "0.8.0",
    "596134e": "0.9.0",
}
#: The release whose surface this build must keep.
NEWEST = list(RELEASES)[-1]
#: The only release whose code a test may run. The data of all others is recorded (recorded.py). Until the version is
#: raised, the newest release is this build itself, and an upgrade from it would test nothing.
PREVIOUS = [commit for commit, version in RELEASES.items() if version != trimaran.__version__][-1]
PREVIOUS_VERSION = RELEASES[PREVIOUS]


def released_build(target: Path, release: str = PREVIOUS) -> Path:
    """Write the release's files to a new directory. Its packages are in `package_path(target)`."""
    command = [require_tool("git"), "archive", release, "--", ".", ":!tests", ":!docs"]
    archive = subprocess.run(command, cwd=REPOSITORY, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip(f"this checkout lacks the history: {archive.stderr.decode().strip()}")
    target.mkdir()
    subprocess.run(["tar", "-x", "-C", target], input=archive.stdout, check=True)
    _write_metadata(target)
    return target


def package_path(checkout: Path) -> str:
    return os.pathsep.join(str(checkout / part) for part in import_dirs(checkout))


def previous_release(folder: Path) -> list[str]:
    """The prefix that makes a command import the previous release, which is written to a new directory in `folder`."""
    return ["env", f"PYTHONPATH={package_path(released_build(folder / 'previous'))}"]


def _write_metadata(target):
    """The release must find its own entry points, not those of the installed build."""
    project = tomllib.loads((target / "pyproject.toml").read_text())["project"]
    folder = target / "kernel" / f"trimaran-{project['version']}.dist-info"
    folder.mkdir()
    (folder / "METADATA").write_text(f"Metadata-Version: 2.1\nName: trimaran\nVersion: {project['version']}\n")
    lines = []
    for group, points in project["entry-points"].items():
        lines += [f"[{group}]", *(f"{name} = {value}" for name, value in points.items())]
    (folder / "entry_points.txt").write_text("\n".join(lines))
