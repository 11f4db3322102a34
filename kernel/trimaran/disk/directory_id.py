"""The ID of a data directory, under which a storage backend keeps its data on a server.

It has 24 random hexadecimal digits and their CRC-32, so the name on the server is enough to write it down again.
Invariant: a damaged ID is never taken for a missing one, and stops only a backend that uses it.
"""

from __future__ import annotations

import os
import re
import zlib
from collections.abc import Mapping
from pathlib import Path
from typing import NoReturn, cast

from trimaran.hooks.storage import StorageError

#: The name of its line in the file `format`.
ID_LINE = "id"
_RANDOM_DIGITS = 24


class DamagedId:
    """Stands for an ID, so that options can still be copied and shown. Raises StorageError if it is used as text."""

    __hash__ = None  # type: ignore[assignment]

    def __init__(self, file: Path) -> None:
        self._file = file

    def __str__(self) -> NoReturn:
        raise StorageError(
            f"the line `{ID_LINE}` in {self._file} is damaged, so the storage backend cannot find its data: write it "
            "again (docs/disaster-recovery.md#state-on-a-server)"
        )


def new_directory_id(digits: str = "") -> str:
    """Draw an ID, with its checksum.

    It does not use the runtime's System, because directories are also created outside a trio run.
    """
    digits = digits[:_RANDOM_DIGITS] or os.urandom(_RANDOM_DIGITS // 2).hex()
    return f"{digits}{zlib.crc32(digits.encode()):08x}"


def checked_id(lines: Mapping[str, str], file: Path) -> str | None:
    """The ID in these lines of `format`, or a DamagedId. None if the directory has never had one."""
    found = lines.get(ID_LINE, "").strip()
    if found and found == new_directory_id(found):
        return found
    is_misnamed = any(re.search("[0-9a-f]{32}", f"{name} {value}") for name, value in lines.items())
    return cast("str", DamagedId(file)) if ID_LINE in lines or is_misnamed else None
