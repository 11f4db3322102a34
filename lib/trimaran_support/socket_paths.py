"""Unix sockets whose paths are too long for a socket address."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from trimaran.file_status import is_dir, seems

#: `sun_path` has 104 bytes on macOS and 108 on Linux, including the terminating zero.
_ADDRESS_BYTES_MAX: Final = 103
_OWN_FILES: Final = "/proc/self/fd"


@contextmanager
def socket_address(path: str) -> Iterator[str]:
    """A short name for the same file, to bind or connect to during the block. Raises OSError."""
    directory, name = os.path.split(path)
    if len(os.fsencode(path)) <= _ADDRESS_BYTES_MAX or len(os.fsencode(directory)) < 2 * len(_OWN_FILES):
        yield path
    elif hasattr(os, "O_PATH") and seems(is_dir, _OWN_FILES):
        descriptor = os.open(directory, os.O_PATH)
        try:
            yield f"{_OWN_FILES}/{descriptor}/{name}"
        finally:
            os.close(descriptor)
    else:
        from tempfile import TemporaryDirectory  # only now, so that commands start faster

        with TemporaryDirectory() as folder:
            os.symlink(os.path.abspath(directory), f"{folder}/d")
            yield f"{folder}/d/{name}"
