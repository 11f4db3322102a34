"""The empty file `trimaran.backup`: an embedded store has run with a backup, which a later process may omit by mistake."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from trimaran.disk.datadir import is_used
from trimaran.disk.fsync import replace_file
from trimaran.hooks.log import Logger
from trimaran.node import NodeConfig

_FILE: Final = "trimaran.backup"
#: Only a store that a program has created empty has this file (trimaran_parts/upkeep/history_stage.py); a restored one lacks it.
_BEGAN_EMPTY: Final = "trimaran.history"


def update_mark(config: NodeConfig, log: Logger) -> None:
    """Call this once the node is open."""
    path = config.data_dir / _FILE
    if "backup" not in config.tasks:
        if path.exists():
            reason = "this store had a backup, but none is running"
            log.warning(
                "backup_omitted", reason=reason, next_step=f"pass backup_url in every process, or delete {path}"
            )
    elif is_used(config.data_dir) and not path.exists():
        try:
            replace_file(path, b"")
        except OSError as error:
            log.warning("settings_not_recorded", reason=str(error))


def is_unrelated_to_backup(data_dir: Path) -> bool:
    """Whether the store began empty, and has never run with a backup."""
    return (data_dir / _BEGAN_EMPTY).exists() and not (data_dir / _FILE).exists()
