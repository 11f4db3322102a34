"""`trimaran snapshot save`: saves the state of a running member in a file, a pipe or object storage.

Source: etcd etcdctl/ctlv3/command/snapshot_command.go.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import NamedTuple

import click
import trio

from trimaran.file_status import exists, is_file
from trimaran.hooks.storage import StorageError
from trimaran_cipher.files import StreamEncoder
from trimaran_cipher.keyring import Keyring
from trimaran_cli.ctl.exits import Failed, bad_args
from trimaran_cli.ctl.flags import Settings, command
from trimaran_cli.ctl.grammar import flag
from trimaran_cli.ctl.progress import counting
from trimaran_cli.ctl.session import run
from trimaran_cli.interrupts import unwinding_on_signals
from trimaran_cli.key_file_flag import key_file_flag
from trimaran_client.recipes.snapshot import (
    PlaintextRefused,
    SavedSnapshot,
    SnapshotIncomplete,
    SnapshotProgress,
    save_snapshot,
    stream_snapshot,
)
from trimaran_client.remote.connecting import RemoteClient
from trimaran_support.locations import expand_once, has_variable, path_mistake
from trimaran_support.s3 import S3Store
from trimaran_support.s3_url import SCHEME, S3Error, S3Url
from trimaran_support.temporary import temporary_folder

#: The interval between updates of the progress display.
_UPDATE_S = 0.1


class _Encoding(NamedTuple):
    """How the snapshot is written. `plaintext`: the user accepts clear text even from an encrypted member."""

    encoder: StreamEncoder | None
    plaintext: bool


@command("save", words="FILE")
@key_file_flag
@flag("--plaintext", help="Save the snapshot in clear text, even if the member is encrypted.")
@click.option(
    "--keep",
    type=click.IntRange(min=1),
    metavar="N",
    help="After saving to s3://BUCKET/PREFIX/, delete all but the newest N backups there.",
)
def save(
    settings: Settings, words: tuple[str, ...], encryption_key_file: Path | None, plaintext: bool, keep: int | None
) -> None:
    """Save the state of a running trimaran or etcd member to FILE.

    FILE ends with the SHA-256 checksum of the state. It replaces an older FILE only when it is complete, verified and
    on disk. An encrypted member needs --encryption-key-file or --plaintext.

    FILE may be s3://BUCKET/KEY, or s3://BUCKET/PREFIX/ for a timestamped name. The endpoint and the credentials come
    from the standard AWS_* variables.

    If FILE is -, the snapshot goes to standard output; it is complete only if the exit status is 0.
    """
    if len(words) != 1:
        bad_args("snapshot save expects one argument")
    if plaintext and encryption_key_file:
        bad_args("--plaintext and --encryption-key-file cannot be combined")
    if len(settings.endpoints) != 1:
        bad_args(f"--endpoints {','.join(settings.endpoints)}: a snapshot comes from one member, so pass one endpoint")
    try:
        url = S3Url.parse(words[0]) if words[0].startswith(SCHEME) else None
    except S3Error as error:
        bad_args(str(error))
    if url is None and (mistake := path_mistake(words[0])):
        bad_args(f"FILE must be a path or an s3:// URL, but {mistake}")
    if has_variable(words[0]):
        click.echo("warning: FILE has a variable that was not expanded, and is used as written", err=True)
    if keep is not None and (url is None or not url.is_prefix):
        bad_args("--keep requires a URL that ends in a slash: s3://BUCKET/PREFIX/")
    try:
        encoder = None if encryption_key_file is None else StreamEncoder(Keyring(encryption_key_file).active())
        encoding = _Encoding(encoder, plaintext)
        with unwinding_on_signals():
            if url is not None:
                _save_to_s3(settings, url, encoding, keep)
            elif words[0] == "-":
                _save_to_stdout(settings, encoding)
            else:
                saved = _save_to_file(settings, Path(expand_once(words[0])), encoding)
                _report(saved.path, saved)
    except PlaintextRefused as error:
        step = "pass --encryption-key-file FILE to encrypt the snapshot, or --plaintext to save it in clear text"
        raise Failed(f"no snapshot was saved: {error.reason}", next_step=step) from error
    except (StorageError, SnapshotIncomplete, OSError) as error:
        raise Failed(f"{'the snapshot' if words[0] == '-' else words[0]} was not saved: {error}") from error
    except S3Error as error:
        raise Failed(str(error)) from error


def _report(location: object, saved: SavedSnapshot, *, err: bool = False) -> None:
    click.echo(f"saved {location}: {saved.bytes_total} bytes, SHA-256 {saved.sha256}", err=err)


def _save_to_file(settings: Settings, file: Path, encoding: _Encoding) -> SavedSnapshot:
    # The final rename would replace a device, a named pipe or the link /dev/stdout.
    if file.parent == Path("/dev") or (exists(file) and not is_file(file)):
        raise Failed(f"{file} is not a regular file", next_step="name a file, or pass - for standard output")
    return _save(
        settings, lambda client, progress: save_snapshot(client, file, progress=progress, **encoding._asdict())
    )


def _save_to_stdout(settings: Settings, encoding: _Encoding) -> None:
    if sys.stdout.isatty():
        bad_args("a snapshot is binary data, but standard output is a terminal: redirect it, or name a file")

    async def write(data: bytes) -> None:
        # Abandoned, so that a signal ends the command even if nothing reads the pipe.
        await trio.to_thread.run_sync(_write_all, sys.stdout.fileno(), data, abandon_on_cancel=True)

    saved = _save(settings, lambda client, progress: stream_snapshot(client, write, progress, **encoding._asdict()))
    _report("to standard output", saved, err=True)


def _write_all(descriptor: int, data: bytes) -> None:
    rest = memoryview(data)
    while rest:
        rest = rest[os.write(descriptor, rest) :]


def _save_to_s3(settings: Settings, url: S3Url, encoding: _Encoding, keep: int | None) -> None:
    store = S3Store(counting)
    with temporary_folder() as folder:
        saved = _save_to_file(settings, Path(folder, "snapshot.db"), encoding)
        backup = store.save(saved.path, url)
    _report(backup, saved)
    if keep is not None:
        for old in store.expired(url, keep, backup):
            store.delete(old)
            click.echo(f"deleted {old}")
    if url.is_prefix:
        _warn_of_future_backups(store, url)


def _warn_of_future_backups(store: S3Store, prefix: S3Url) -> None:
    try:
        found = store.from_the_future(prefix)
    except S3Error as error:  # saving without --keep needs no permission to list
        click.echo(f"Warning: the dates of the other backups were not checked: {error}", err=True)
        return
    for backup in found:
        advice = f"check the clocks, and delete or rename it, or a restore from {prefix} will fail"
        click.echo(f"Warning: {backup} is dated in the future: {advice}", err=True)


_Transfer = Callable[[RemoteClient, SnapshotProgress], Awaitable[SavedSnapshot]]


def _save(settings: Settings, transfer: _Transfer) -> SavedSnapshot:
    return run(settings, lambda client: _with_progress(transfer, client))


async def _with_progress(transfer: _Transfer, client: RemoteClient) -> SavedSnapshot:
    progress = SnapshotProgress()
    with counting("saving") as show:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_show, progress, show)
            saved = await transfer(client, progress)
            nursery.cancel_scope.cancel()
    return saved


async def _show(progress: SnapshotProgress, show: Callable[[float], None]) -> None:
    while True:
        show(progress.bytes_done)
        await trio.sleep(_UPDATE_S)
