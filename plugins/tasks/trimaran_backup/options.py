"""The options of the task `backup`."""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final

from trimaran_support.locations import has_variable
from trimaran_support.s3_url import SCHEME

_INTERVAL_MIN_S: Final = 0.1
RETENTION_S: Final = 7 * 86400.0


@dataclass(frozen=True, slots=True)
class BackupOptions:
    """`url` is a directory or an s3:// prefix. The archive is at most `interval_s` behind, can restore the last
    `retention_s`, and gets a full snapshot every `snapshot_interval_s`. `key_file` defaults to that of an encrypted store.
    Without `retention_s`, a folder keeps the one that it has recorded; a new one gets a week.
    With `restore`, a lone member whose directory is empty first restores the archive.
    """

    url: Annotated[str, Path]
    interval_s: float = 10.0
    retention_s: float | None = None
    snapshot_interval_s: float = 86400.0
    key_file: Annotated[str, Path] = ""
    restore: bool = False

    def __post_init__(self) -> None:
        if variable := re.search(r"\$\{[^}]*\}", str(self.url)):
            raise ValueError(f"url has the variable {variable[0]}, which nothing expands: put its value there")
        # In a local path, the other forms are checked later, because a directory with such a name may exist.
        if str(self.url).startswith(SCHEME) and has_variable(str(self.url)):
            raise ValueError("url has a variable such as $NAME, which nothing expands: put its value there")
        for name in ("interval_s", "retention_s", "snapshot_interval_s"):
            if getattr(self, name) is not None and not _INTERVAL_MIN_S <= getattr(self, name) < float("inf"):
                raise ValueError(f"{name} must be at least {_INTERVAL_MIN_S} seconds, not {getattr(self, name)}")

    @property
    def bounds_files(self) -> bool:
        """Whether many files of changes make a snapshot due: a start waits for the restore, and S3 needs a request for each."""
        return self.restore and str(self.url).startswith(SCHEME)
