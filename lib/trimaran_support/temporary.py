"""Temporary folders of commands. A member needs none."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from trimaran.failures import reason_of
from trimaran.hooks.storage import StorageError


@contextmanager
def temporary_folder(parent: Path | None = None) -> Iterator[Path]:
    """By default in the system's temporary directory. Raises StorageError if it cannot be created."""
    try:
        folder = TemporaryDirectory(prefix="trimaran-", dir=parent)
    except OSError as error:
        advice = f"check {parent}" if parent else "set TMPDIR to a writable directory"
        raise StorageError(f"cannot create a temporary folder: {reason_of(error)}; {advice}") from error
    with folder as name:
        yield Path(name)
