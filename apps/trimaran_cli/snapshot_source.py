"""The FILE argument of `snapshot status` and `snapshot restore`: a path, - for standard input, or an s3:// URL."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click

from trimaran.file_status import is_file, seems
from trimaran.hooks.storage import StorageError
from trimaran_cli.ctl.progress import counting
from trimaran_cli.values import UserPath
from trimaran_support.locations import path_mistake
from trimaran_support.s3 import S3Store
from trimaran_support.s3_url import SCHEME, S3Error, S3Url
from trimaran_support.temporary import temporary_folder
from trimaran_tools.snapshot_file import RestoreError

STDIN = Path("-")


class SnapshotSource(UserPath):
    def __init__(self, *, dir_okay: bool = False) -> None:
        super().__init__(exists=True, dir_okay=dir_okay, allow_dash=True, path_type=Path)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if value == "-":
            if sys.stdin.isatty():
                self.fail("standard input is a terminal: redirect it, or name a file", param, ctx)
            return STDIN
        if not str(value).startswith(SCHEME):
            if (mistake := path_mistake(str(value))) and not seems(is_file, value):
                self.fail(f"expected a path or an s3:// URL, but {mistake}", param, ctx)
            path = Path(os.fsdecode(super().convert(value, param, ctx)))
            return path.absolute() if path == STDIN or path_mistake(str(path)) else path  # Path drops a leading ./
        try:
            return S3Url.parse(str(value))
        except S3Error as error:
            self.fail(str(error), param, ctx)


@contextmanager
def local_file(source: Path | S3Url) -> Iterator[Path]:
    """The file itself, or a temporary copy of a pipe or an object. Raises RestoreError, which names the source."""
    if isinstance(source, Path) and source != STDIN and seems(is_file, source):  # or the copy reports the error
        yield source
        return
    with temporary_folder() as folder:
        file = Path(folder, "snapshot.db")
        name = _copy_stream(source, file) if isinstance(source, Path) else _download(source, file)
        try:
            yield file
        except (RestoreError, StorageError) as error:
            raise RestoreError(str(error).replace(str(file), name)) from error


def _copy_stream(source: Path, file: Path) -> str:
    """A snapshot cannot be read sequentially. Returns the name of the source."""
    name = "standard input" if source == STDIN else str(source)
    try:
        with click.open_file(source, "rb") as stream, file.open("wb") as copy:
            shutil.copyfileobj(stream, copy)
    except OSError as error:
        raise RestoreError(f"cannot copy {name} to {file}: {error}; TMPDIR needs space for the snapshot") from error
    return name


def _download(source: S3Url, file: Path) -> str:
    """Returns the URL of the object."""
    try:
        store = S3Store(counting)
        if source.is_prefix:
            source = store.newest(source)
            click.echo(f"newest backup: {source}", err=True)
        store.download(source, file)
    except S3Error as error:
        raise RestoreError(str(error)) from error
    return str(source)
