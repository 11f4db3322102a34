"""`trimaran encryption`: manages the key file of the wrapper `encrypted`. rotation.py has the commands for a cluster."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import click

from trimaran.file_status import exists
from trimaran.flock import wait_for_lock
from trimaran.platforms import require_posix
from trimaran_cipher.cipher import Key, new_key
from trimaran_cipher.key_file import KeyFile, KeyFileError, read_key_file, retired_path, write_key_file
from trimaran_cli.ctl.grammar import CtlGroup
from trimaran_cli.rotation import reencrypt, status
from trimaran_cli.values import UserPath
from trimaran_client.process.file_locks import LockFile

_file = click.argument("file", type=UserPath(dir_okay=False, path_type=Path))
_key_id = click.argument("key_id", metavar="ID")


@click.group(cls=CtlGroup)
def encryption() -> None:
    """Manage the keys for encryption at rest.

    Running members notice changes of their key file. docs/encryption.md has the steps of a rotation.
    """


encryption.add_command(status)
encryption.add_command(reencrypt)


@encryption.command("add-key")
@_file
def add_key(file: Path) -> None:
    """Generate a key, add it to FILE, and print its ID.

    If FILE does not exist, it is created with mode 0600, and the key is active. Otherwise the key is a standby: it is not
    used to encrypt until `activate-key`.
    """
    key = new_key()
    with _locked(file):
        if exists(file):
            old = read_key_file(file)
            write_key_file(file, KeyFile(old.active, (*old.keys, key)))
        else:
            write_key_file(file, KeyFile(key, (key,)), is_new=True)
    click.echo(key.id)
    click.echo(f"Back up {file}: data cannot be recovered without its key.", err=True)


@encryption.command("activate-key")
@_file
@_key_id
def activate_key(file: Path, key_id: str) -> None:
    """Encrypt new data with the key ID. Members that share a database must all have the key first."""
    with _locked(file):
        old = read_key_file(file)
        write_key_file(file, KeyFile(_find(file, old, key_id), old.keys))


@encryption.command("remove-key")
@_file
@_key_id
def remove_key(file: Path, key_id: str) -> None:
    """Remove the standby key ID from FILE, and keep a copy in FILE.ID.retired.

    First run `trimaran encryption reencrypt`, which shows when no member needs the key.
    """
    with _locked(file):
        old = read_key_file(file)
        removed = _find(file, old, key_id)
        if removed is old.active:
            raise click.ClickException(f"key {key_id} is active: activate another key first")
        copy = retired_path(file, key_id)
        write_key_file(copy, KeyFile(removed, (removed,)), like=file)
        write_key_file(file, KeyFile(old.active, tuple(key for key in old.keys if key is not removed)))
    click.echo(
        f"Key {key_id} is now in {copy}. Delete that file only when `trimaran encryption status` succeeds and lists no "
        "member that needs the key, and no backup needs it.",
        err=True,
    )


@encryption.command("restore-key")
@_file
@_key_id
@click.option(
    "--from",
    "source",
    type=UserPath(dir_okay=False, path_type=Path),
    show_default="FILE.ID.retired",
    help="Key file that has the key.",
)
def restore_key(file: Path, key_id: str, source: Path | None) -> None:
    """Put the removed key ID back into FILE, as a standby. If FILE does not exist, it is created with that key active."""
    source = source or retired_path(file, key_id)
    with _locked(file):
        old = read_key_file(file) if exists(file) else None
        if old is not None and any(key.id == key_id for key in old.keys):
            return
        if not exists(source):
            raise click.ClickException(f"{source} does not exist: pass a key file that has key {key_id} with --from")
        key = _find(source, read_key_file(source), key_id)
        if old is None:
            write_key_file(file, KeyFile(key, (key,)), like=source, is_new=True)
        else:
            write_key_file(file, old._replace(keys=(key, *old.keys)))


@encryption.command("list-keys")
@_file
def list_keys(file: Path) -> None:
    """Print the ID and the role of each key in FILE."""
    with _reporting_errors():  # no lock: the file is replaced atomically, and its directory may be read-only
        contents = read_key_file(file)
    for key in contents.keys:
        click.echo(f"{key.id} {contents.role(key)}")


def _find(file: Path, contents: KeyFile, key_id: str) -> Key:
    for key in contents.keys:
        if key.id == key_id:
            return key
    raise click.ClickException(f"{file} has no key {key_id}; its keys are {', '.join(key.id for key in contents.keys)}")


@contextmanager
def _reporting_errors() -> Iterator[None]:
    try:
        yield
    except (KeyFileError, OSError) as error:
        raise click.ClickException(str(error)) from error


@contextmanager
def _locked(file: Path) -> Iterator[None]:
    """Keep concurrent commands from losing a key. Also reports errors.

    The lock is a temporary file: the key file is replaced at each change, and an open store may have locked the directory.
    """
    require_posix("changing a key file")
    real = file.resolve()
    path = real.with_name(f".{real.name}.lock")
    with _reporting_errors():
        while True:
            with LockFile(path, os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)) as lock:
                wait_for_lock(lock.fileno())
                if not lock.is_in_place():  # the previous holder has deleted it
                    continue
                try:
                    yield
                finally:
                    path.unlink(missing_ok=True)
                return
