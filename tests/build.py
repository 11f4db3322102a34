"""Selects the build under test: this checkout's source, or an installed wheel.

The test process and every process that it starts import trimaran from IMPORT_PATHS. This module must not import trimaran.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parent.parent


#: The folders of the source. Each imports only from those before it.
SOURCE_FOLDERS = ("kernel", "lib", "plugins", "apps")


def import_dirs(checkout: Path) -> list[str]:
    """The directories of a checkout, also of an earlier release, that contain packages, relative to it."""
    patterns = ("kernel/trimaran", "lib/trimaran_*", "plugins/*/trimaran_*", "apps/trimaran_*")
    packages = [path for pattern in patterns for path in sorted(checkout.glob(f"{pattern}/__init__.py"))]
    return list(dict.fromkeys(path.parent.parent.relative_to(checkout).as_posix() for path in packages))


def source_files(pattern: str = "*.py") -> list[Path]:
    return [path for folder in SOURCE_FOLDERS for path in sorted((REPOSITORY / folder).rglob(pattern))]


IMPORT_DIRS = import_dirs(REPOSITORY)
#: The folder of each package, by name.
PACKAGES = {
    path.parent.name: path.parent
    for folder in IMPORT_DIRS
    for path in sorted((REPOSITORY / folder).glob("trimaran*/__init__.py"))
}
#: Names a directory made by `pip install --no-deps --target DIRECTORY WHEEL`, to test instead of the checkout.
SITE_VARIABLE = "TRIMARAN_SITE"
#: "compiled" or "pure Python". If it is set, tests/project/test_build.py fails on the other build.
EXPECTED_VARIABLE = "TEST_EXPECTED_BUILD"

SITE = Path(os.environ[SITE_VARIABLE]).resolve() if os.environ.get(SITE_VARIABLE) else None
IMPORT_PATHS = [str(SITE)] if SITE else [str(REPOSITORY / part) for part in IMPORT_DIRS]
#: For a child process that gets an environment of its own.
PYTHONPATH = os.pathsep.join(IMPORT_PATHS)


def activate() -> None:
    """Make this process, and children that inherit its environment, import the build under test."""
    if SITE is not None and not (SITE / "trimaran").is_dir():
        raise RuntimeError(f"{SITE_VARIABLE} is {SITE}, but trimaran is not installed there")
    checkout = {str(REPOSITORY / part) for part in IMPORT_DIRS}
    sys.path[:] = [*IMPORT_PATHS, *(path for path in sys.path if path not in checkout)]
    os.environ["PYTHONPATH"] = python_path()


def is_compiled(site: Path | None = SITE) -> bool:
    return site is not None and any(site.glob("trimaran/mvcc/store.*.so"))


def python_path() -> str:
    """PYTHONPATH for a child process: the build under test, followed by the inherited entries."""
    inherited = filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))
    return os.pathsep.join(dict.fromkeys([*IMPORT_PATHS, *inherited]))
