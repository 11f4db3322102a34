"""Where a member keeps a snapshot in transit. It never depends on the system's temporary directory."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryFile, gettempdir
from typing import BinaryIO, Final

from trimaran.disk.space import free_bytes

#: A snapshot's size is not always known in advance.
_FREE_BYTES_MIN: Final = 1 << 30


def scratch_directory(own: Path | None, size: int = 0) -> Path | None:
    """The member's own directory, or else the system's if that has ample space. None stands for memory."""
    if own is None:
        with suppress(OSError):  # no directory is writable
            if free_bytes(system := Path(gettempdir())) >= size + _FREE_BYTES_MIN:
                return system
    return own


def scratch_file(directory: Path | None) -> BinaryIO:
    """A file without a name, in the result of `scratch_directory`. Only Linux can keep one in memory. Raises OSError."""
    if directory is None and hasattr(os, "memfd_create"):
        return open(os.memfd_create("trimaran"), "r+b")
    return TemporaryFile(dir=directory)
