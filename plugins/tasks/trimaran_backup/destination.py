"""Where an archive is kept: a directory or an S3 prefix. Knows nothing of the files' contents.

All methods block, and raise ArchiveError. Invariant: a file appears under its name complete and durable, or not at all.
"""

from __future__ import annotations

import re
from typing import BinaryIO, Final, Protocol

from trimaran_backup.directory import Directory
from trimaran_backup.errors import ArchiveError
from trimaran_support.s3_url import SCHEME

#: Also a mistyped URL, such as s3:/bucket, which must not become a local directory.
_HAS_SCHEME: Final = re.compile(r"\s*([a-z][a-z0-9+]*:/|s3:|s3//)", re.IGNORECASE)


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

    def names(self) -> list[str]:
        """The files, and the folders with a trailing slash. A missing folder is empty."""
        ...

    def folder(self, name: str) -> Destination: ...

    def make(self) -> None:
        """Create this folder if it is missing."""
        ...

    def tidy(self) -> None:
        """Delete what interrupted uploads have left."""
        ...

    def create(self, name: str) -> Upload: ...

    def open(self, name: str) -> BinaryIO:
        """A seekable local file, which the caller must close."""
        ...

    def delete(self, name: str) -> None:
        """A missing file is not an error."""
        ...


def open_destination(url: str) -> Destination:
    """Only checks the URL, without any I/O."""
    if url.startswith(SCHEME):
        from trimaran_backup.s3 import S3Prefix

        return S3Prefix.parse(url)
    if not url or _HAS_SCHEME.match(url):
        raise ArchiveError("the backup URL must be the path of a directory, or s3://BUCKET/PREFIX/")
    return Directory.parse(url)
