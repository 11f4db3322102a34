"""A temporary folder for a command that has no other errors to convert."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import click

from trimaran.hooks.storage import StorageError
from trimaran_support.temporary import temporary_folder


@contextmanager
def command_folder() -> Iterator[Path]:
    with ExitStack() as stack:
        try:
            folder = stack.enter_context(temporary_folder())
        except StorageError as error:
            raise click.ClickException(str(error)) from error
        yield folder
