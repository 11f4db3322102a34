"""Writes the directory of a new cluster, and finds the members in an existing one.

Invariants: no existing file is changed, and every file is private from its creation. The functions raise OSError and
ClickException.
"""

from __future__ import annotations

import shlex
import tomllib
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import click

from trimaran.disk.datadir import make_dirs
from trimaran.disk.fsync import fsync_dir
from trimaran.disk.listing import matching, names_in
from trimaran.file_status import exists, is_dir
from trimaran_cli.deployment.plan import CA_FOLDER, CONFIG_FILE, HOSTS_FOLDER
from trimaran_support.key_files import write_private
from trimaran_support.text import text_of

#: Exists until all other files are on disk.
INCOMPLETE: Final = "init-incomplete"


def shell_word(path: Path) -> str:
    return shlex.quote(f"./{path}" if str(path).startswith("-") else str(path))


def read_text(path: Path) -> str:
    """Any bytes survive being written again."""
    return path.read_bytes().decode(errors="surrogateescape")


def require_empty(directory: Path) -> None:
    require_complete(directory)
    if exists(directory) and names_in(directory):
        step = "choose a new or empty directory"
        if members_in(directory):
            step = f"start its cluster with: trimaran cluster run {shell_word(directory)}"
        raise click.ClickException(f"{directory} is not empty, so nothing was written; {step}")


def write_files(directory: Path, files: Mapping[Path, str]) -> None:
    with writing_files(directory, files):
        pass


@contextmanager
def writing_files(directory: Path, files: Mapping[Path, str]) -> Iterator[None]:
    """The files exist in the block, but the directory is complete only after it."""
    make_dirs(directory)
    try:
        (directory / CA_FOLDER).mkdir(mode=0o700)  # of several concurrent commands, only one gets past this
    except FileExistsError:
        raise click.ClickException(f"another command has just initialized {directory}; nothing was written") from None
    _create(directory / INCOMPLETE, "")
    for path, text in files.items():
        _create(directory / path, text)
    yield
    (directory / INCOMPLETE).unlink()
    fsync_dir(directory)


@contextmanager
def creating_backup_folder(folder: Path, directory: Path) -> Iterator[None]:
    """Create the folder, without which an empty member does not start. If the block fails, it is removed again."""
    missing = [each for each in (folder, *folder.parents) if not exists(each)]
    if len(missing) > 1 and not folder.is_relative_to(directory.absolute()):
        raise click.ClickException(
            f"{folder.parent} does not exist, so nothing was written; mount the backup's disk, or run: "
            f"mkdir -p {shell_word(folder.parent)}"
        )
    make_dirs(folder)
    try:
        yield
    except BaseException:
        with suppress(OSError):  # it is not empty
            for each in missing:
                each.rmdir()
        raise


def member_folders(directory: Path) -> list[Path]:
    """`directory` is a cluster's, or one member's."""
    require_complete(directory)
    if folders := members_in(directory):
        return folders
    step = f"create a cluster with: trimaran cluster init {shell_word(directory)}"
    if is_dir(directory / HOSTS_FOLDER):
        step = f"copy each folder in {directory / HOSTS_FOLDER} to its machine, and run it there"
    raise click.ClickException(f"{directory} has no member to run on this machine; {step}")


def members_in(directory: Path) -> list[Path]:
    if exists(directory / CONFIG_FILE):
        return [directory]
    return sorted(path.parent for path in matching(directory, f"*/{CONFIG_FILE}", skip_forbidden=True))


def require_no_copy(folder: Path, directory: Path) -> None:
    """A copy has older data, and the same ports."""
    name = _name_in(folder)
    for other in members_in(directory):
        if name and other != folder and _name_in(other) == name:
            raise click.ClickException(
                f"{folder} and {other} are both the member {name}: move the copy out of {directory}"
            )


def _name_in(folder: Path) -> object:
    try:
        return tomllib.loads(text_of((folder / CONFIG_FILE).read_bytes())).get("name")
    except (OSError, ValueError):  # the step that needs the file reports this
        return None


def require_complete(directory: Path) -> None:
    if exists(directory / INCOMPLETE):
        raise click.ClickException(
            f"`trimaran cluster init` has not finished in {directory}; if it was interrupted, empty the directory and repeat it"
        )


def _create(path: Path, text: str) -> None:
    make_dirs(path.parent)
    write_private(path, text.encode(errors="surrogateescape"), is_new=True)
