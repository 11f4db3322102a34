"""Empty files in a data directory that say whether its store belongs to a backup."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from trimaran.file_status import exists

#: The store has run with a backup. A server writes it only if the store would otherwise count as unrelated.
HAD_BACKUP: Final = "trimaran.backup"
#: A lone server has created the store empty, without a backup.
BEGAN_EMPTY: Final = "trimaran.no-backup"
#: Only a store that a program has created empty has this file (trimaran_server/upkeep/history_stage.py).
_HISTORY_STAGE: Final = "trimaran.history"


def is_unrelated_to_backup(data_dir: Path) -> bool:
    """Whether the store began empty, and has never run with a backup. Raises OSError."""
    began_empty = exists(data_dir / BEGAN_EMPTY) or exists(data_dir / _HISTORY_STAGE)
    return began_empty and not exists(data_dir / HAD_BACKUP)
