"""Where an archive is kept: the interface of a directory and of an S3 prefix. Knows nothing of the files' contents.

All methods block, and raise ArchiveError. Each does a bounded amount of work, so that it can have a deadline.
Invariant: a file appears under its name complete and durable, or not at all.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Protocol


class Download(Protocol):
    def read(self, size: int, /) -> bytes: ...

    def seekable(self) -> bool: ...

    def seek(self, offset: int, whence: int, /) -> int: ...

    def close(self) -> None: ...


class Upload(Protocol):
    def write(self, data: bytes) -> None: ...

    def commit(self) -> None:
        """Create or replace the file."""
        ...

    def close(self) -> None:
        """Discard the data, unless it was committed."""
        ...


class Destination(Protocol):
    """Its `str` is its URL, with a trailing slash."""

    def pages(self) -> Iterator[dict[str, str]]:
        """The files, and the folders with a trailing slash. A missing folder is empty.

        The value is empty, unless the listing shows why the file probably cannot be read.
        """
        ...

    def folder(self, name: str) -> Destination: ...

    def make(self) -> None:
        """Create this folder if it is missing."""
        ...

    def tidy(self) -> None:
        """Delete what interrupted uploads have left."""
        ...

    def create(self, name: str) -> Upload: ...

    def open(self, name: str) -> Download:
        """The caller must close it. Raises UnusableError if the file is missing."""
        ...

    def delete(self, name: str) -> None:
        """Delete a file, or a folder (with a trailing slash) if it is empty. A missing one is not an error."""
        ...


def listing(folder: Destination) -> dict[str, str]:
    return {name: problem for page in folder.pages() for name, problem in page.items()}
