"""Where a member keeps a snapshot in transit. It never depends on the system's temporary directory."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryFile, gettempdir
from typing import BinaryIO, Final

from trimaran.disk.space import free_bytes

#: A member without a directory has its whole state in memory, where a small /tmp could not hold a copy.
_FREE_BYTES_MIN: Final = 1 << 30


def scratch_directory(own: Path | None) -> Path | None:
    """The member's own directory, or else the system's if that has ample space. None stands for memory."""
    if own is None:
        with suppress(OSError):  # no directory is writable
            if free_bytes(system := Path(gettempdir())) >= _FREE_BYTES_MIN:
                return system
    return own


def scratch_file(own: Path | None = None) -> BinaryIO:
    """A file without a name, so a crash leaves nothing behind. Only Linux can keep one in memory. Raises OSError."""
    if (directory := scratch_directory(own)) is None and hasattr(os, "memfd_create"):
        return open(os.memfd_create("trimaran"), "r+b")
    return TemporaryFile(dir=directory)
