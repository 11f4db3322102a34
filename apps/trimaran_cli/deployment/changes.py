"""The steps of a command: all are announced before the first is taken.

Invariants: each step is atomic and can be repeated, and none deletes a file. A command orders its steps so that it plans
the remaining ones again after an interruption.
"""

from __future__ import annotations

import itertools
import shlex
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import Any

import click

from trimaran.disk.datadir import make_dirs
from trimaran.disk.fsync import fsync_dir
from trimaran.disk.listing import matching
from trimaran.file_status import exists, lexists
from trimaran.hooks.storage import StorageError
from trimaran_cli.deployment.directory import read_text, shell_word
from trimaran_cli.deployment.existing import Deployment, MemberFolder, read_toml
from trimaran_cli.deployment.plan import CONFIG_FILE, REMOVED_FOLDER
from trimaran_cli.values import UserPath
from trimaran_settings.config_file import REMOVAL_MARK
from trimaran_support import revoked_keys
from trimaran_support.key_files import write_private
from trimaran_tools.snapshot_file import RestoreError

directory_argument = click.argument("directory", type=UserPath(file_okay=False, path_type=Path))
dry_run_flag = click.option("--dry-run", is_flag=True, help="Only show what would change.")


class Changes:
    """Attributes: `notes` are printed at the end. No files are copied to the member that is `leaving`."""

    def __init__(self, deployment: Deployment, leaving: str = "") -> None:
        self._leaving = leaving
        self.notes: list[str] = []
        self._deployment = deployment
        self._steps: list[tuple[str, Callable[[], object]]] = []
        self._documents: dict[Path, Any] = {}
        #: Also those that are up to date here, because an interrupted command has not said where to copy them.
        self._files: dict[Path, str] = {}

    def step(self, description: str, action: Callable[[], object]) -> None:
        self._steps.append((description, action))

    def write(self, files: Mapping[Path, str], purpose: str) -> None:
        self._files |= files
        if changed := {path: text for path, text in files.items() if not exists(path) or read_text(path) != text}:
            self.step(f"{purpose}: {', '.join(map(self.shown, changed))}", partial(write_all, changed))

    def text_of(self, path: Path) -> str:
        """With the changes of the earlier steps."""
        return self._files.get(path) or read_text(path)

    def edit(self, paths: Iterable[Path], change: Callable[[Any], object], purpose: str) -> None:
        """`change` gets each TOML document, with the changes of the earlier steps."""
        texts = {}
        for path in dict.fromkeys(paths):
            if path not in self._documents:
                self._documents[path] = read_toml(path)
            change(self._documents[path])
            texts[path] = self._documents[path].as_string()
        self.write(texts, purpose)

    def retire(self, folder: Path) -> Path:
        target = unused_name(self._deployment.directory / REMOVED_FOLDER / folder.name)
        self.step(f"move {self.shown(folder)} to {self.shown(target)}", partial(move, folder, target))
        return target

    def retire_lost(self, member: MemberFolder) -> Path:
        """Leave the file that `retire` would have kept, so that its removal can be repeated."""
        target, file = unused_name(self._deployment.directory / REMOVED_FOLDER / member.name), read_toml(member.file)
        file["name"] = member.name
        text = _marked(file, REMOVAL_MARK)
        earlier = matching(target.parent, f"{member.name}.*/{CONFIG_FILE}")
        target = next((path.parent for path in earlier if read_text(path) == text), target)
        self.write({target / CONFIG_FILE: text}, f"record that {member.name}, whose folder is lost, leaves the cluster")
        return target

    def shown(self, path: Path) -> str:
        directory = self._deployment.directory
        return str(path.relative_to(directory) if path.is_relative_to(directory) else path)

    def apply(self, *, dry_run: bool) -> None:
        lines = [f"  {description}" for description, _ in self._steps]
        click.echo(
            "\n".join([f"Changes in {self._deployment.directory}:", *lines])
            if lines
            else "The files here are up to date."
        )
        if dry_run:
            click.echo("Nothing was changed (--dry-run).")
            return
        for description, action in self._steps:
            _take_step(description, action)
        if copies := list(filter(None, map(self._copy_command, self._deployment.members))):
            click.echo(
                "\n".join(
                    [
                        "This takes effect once you copy the files to the members' folders, replacing any edits there:",
                        *copies,
                        "`trimaran doctor` shows whether they have arrived.",
                    ]
                )
            )
        for note in dict.fromkeys(self.notes):
            click.echo(note)

    def _copy_command(self, member: MemberFolder) -> str | None:
        if member.name == self._leaving:
            return None
        files = [path for path in self._files if member.is_remote and path.is_relative_to(member.folder)]
        return f"  {copy_command(member, files)}" if files else None


def _take_step(description: str, action: Callable[[], object]) -> None:
    try:
        action()
    except (OSError, StorageError, RestoreError) as error:
        raise click.ClickException(
            f'the step "{description}" failed: {error}\n'
            "Fix the cause, such as a full disk, and repeat this command to finish."
        ) from error


def copy_command(member: MemberFolder, files: Iterable[Path]) -> str:
    return f"scp {' '.join(map(shell_word, files))} {scp_target(member.host, member.name + '/')}"


def scp_target(host: str, path: str = "") -> str:
    return shlex.quote(f"[{host}]:{path}" if ":" in host else f"{host}:{path}")


def write_all(files: Mapping[Path, str]) -> None:
    for path, text in files.items():
        make_dirs(path.parent)
        # A user who reads a CA's certificate must be able to read its first revocation list.
        is_list = path.suffix == ".crl" or path.name == revoked_keys.FILE_NAME
        is_new = not exists(path)
        like = path.with_name("ca.crt") if is_list and is_new else path
        data = text.encode(errors="surrogateescape")
        write_private(path.resolve(), data, like=like if exists(like) else None, is_new=is_new)


def mark(member: MemberFolder, key: str) -> None:
    """Keep it from starting."""
    if key not in (file := read_toml(member.file)):
        write_all({member.file: _marked(file, key)})


def _marked(file: Any, key: str) -> str:
    return f"{key} = true\n{file.as_string()}"


def unused_name(stem: Path) -> Path:
    return next(path for number in itertools.count(1) if not lexists(path := Path(f"{stem}.{number}")))


def move(source: Path, target: Path) -> None:
    make_dirs(target.parent)
    source.rename(target)
    for parent in {source.parent, target.parent}:
        fsync_dir(parent)
