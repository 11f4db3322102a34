"""Recognizes the folders that are mistaken for a store's directory. A new store there would hide the real one.

Importing this module is quick.
"""

from __future__ import annotations

from pathlib import Path

import trimaran
from trimaran.disk.datadir import is_used
from trimaran.file_status import exists, is_dir
from trimaran_host.shared.profile import SCHEME, is_profile
from trimaran_host.shared.run_directory import RunDirectory


def refuse_other_folder(path: Path) -> None:
    """Raises ConfigError unless `path` has a store, or may get a new one that keeps its data there; StorageError."""
    with RunDirectory(path).explained():
        mistake = _mistake(path) if is_dir(path) and not is_used(path) else ""
    if mistake:
        raise trimaran.ConfigError(f"no store is created in {path}, because {mistake}")


def _mistake(path: Path) -> str:
    if is_profile(path):
        return f"it is a client profile: for its cluster, pass {SCHEME}{path}"
    if is_profile(path / "client"):
        return f"it is a cluster's folder: pass a profile, such as {SCHEME}{path / 'client'}"
    # Only a member that keeps no data in its directory has its record here (trimaran_settings/record.py).
    if exists(path / "trimaran.run" / "trimaran.settings"):
        return (
            "it belongs to a member whose store is in PostgreSQL or another shared log: open that member's "
            f"configuration file, such as member.toml. For a new store, first delete {path / 'trimaran.run'}"
        )
    return ""
