"""`trimaran backup`: shows what a continuous backup can restore. `trimaran snapshot restore` restores it."""

from __future__ import annotations

import json
import time
from pathlib import Path
from typing import Any

import click

from trimaran.hooks.storage import StorageError
from trimaran_backup.catalog import Catalog, Target, catalogs, is_archive
from trimaran_backup.destination import open_destination
from trimaran_backup.errors import ArchiveError
from trimaran_backup.files import open_file
from trimaran_backup.names import ArchiveFile
from trimaran_cli.ctl.grammar import CtlGroup
from trimaran_cli.ctl.progress import counting
from trimaran_cli.offline import OfflineCommand
from trimaran_cli.snapshot_save import key_file_flag
from trimaran_support.journal import Point
from trimaran_support.s3_url import BACKUP_NAME, S3Url
from trimaran_support.times import format_time
from trimaran_tools.snapshot_file import keyring_of


@click.group(cls=CtlGroup)
def backup() -> None:
    """Show what a continuous backup can restore."""


@backup.command(cls=OfflineCommand, context_settings={"show_default": True})
@click.argument("url")
@click.option("-w", "--write-out", type=click.Choice(["simple", "json"]), default="simple", help="Output format.")
@click.option("--verify", is_flag=True, help="Also read every file, and verify its checksum.")
@key_file_flag
def status(url: str, write_out: str, verify: bool, encryption_key_file: Path | None) -> None:
    """Show the revisions and times that the archive at URL can restore. URL is the cluster's --backup-url.

    Needs no running cluster. Fails if the latest point of the newest history lacks a file; with --verify, also if any
    file is damaged.
    """
    try:
        found = catalogs(open_destination(url))
        if write_out == "json":
            click.echo(json.dumps([_fields(catalog) for catalog in found]))
        else:
            click.echo("\n".join(line for catalog in found for line in _lines(catalog)))
        if verify:
            _verify(found, encryption_key_file)
        found[-1].plan(Target())
    except (ArchiveError, StorageError) as error:
        raise click.ClickException(str(error)) from error


def _key_ids(catalog: Catalog) -> list[str]:
    return sorted({file.key_id for file in catalog.files} - {""})


def _lines(catalog: Catalog) -> list[str]:
    lines = [str(catalog.folder)]
    for number, each in enumerate(catalog.ranges):
        if number:
            lines.append("  gap")
        lines.append(f"  restores {each}; full snapshots: {len(each.snapshots)}")
    if not catalog.ranges:
        lines.append("  no full snapshot")
    if catalog.tip is not None:
        age_s = int(time.time()) - catalog.tip.second
        lines.append(f"  last updated {format_time(catalog.tip.second)}, {age_s} s ago")
    if key_ids := _key_ids(catalog):
        lines.append(f"  encryption keys: {', '.join(key_ids)}")
    return lines


def _fields(catalog: Catalog) -> dict[str, Any]:
    def point(end: Point) -> dict[str, int]:
        return {"revision": end.revision, "time": end.second}

    return {
        "url": str(catalog.folder),
        "ranges": [{"oldest": point(each.start), "newest": point(each.end)} for each in catalog.ranges],
        "complete": catalog.is_complete and catalog.head is not None,
        "keys": _key_ids(catalog),
    }


def _verify(found: list[Catalog], key_file: Path | None) -> None:
    keys, problems = keyring_of(key_file), []
    files = [(catalog.folder, file) for catalog in found for file in catalog.files]
    if keys is None and any(file.key_id for _, file in files):
        raise ArchiveError("the archive is encrypted: --verify needs --encryption-key-file")
    if keys is not None:
        missing = {file.key_id for _, file in files} - {"", *keys.file_status()[0]}
        problems += [
            f"files with key {each} were not verified, because {key_file} lacks it" for each in sorted(missing)
        ]
        files = [(folder, file) for folder, file in files if file.key_id not in missing]
    with counting("verifying files", len(files)) as progress:
        for done, (folder, file) in enumerate(files, 1):
            try:
                with open_file(folder, file, keys if file.key_id else None):
                    progress(done)
            except ArchiveError as error:
                problems.append(str(error))
    if problems:
        raise ArchiveError("\n".join(problems))
    click.echo(f"verified {len(files)} files", err=True)


def names_archive(source: Path | S3Url, target: Target) -> bool:
    """Whether the argument of `snapshot restore` is a continuous backup, not a snapshot. Raises ArchiveError."""
    is_latest = target == Target()
    if ArchiveFile.parse(str(source).rpartition("/")[2]):
        raise ArchiveError(f"{source} is part of a continuous backup: pass its folder, with --to or --to-rev")
    if isinstance(source, Path):
        if not is_latest and not source.is_dir():
            raise ArchiveError(f"{source} is a single snapshot: --to and --to-rev need the --backup-url of a cluster")
        return source.is_dir()
    if not is_latest:
        return True
    try:
        names = open_destination(str(source)).names()
    except ArchiveError:
        if source.is_prefix:
            raise
        return False  # downloading an object needs no permission to list, and reports its own errors
    if source.is_prefix and is_archive(names) and any(map(BACKUP_NAME.fullmatch, names)):
        raise ArchiveError(f"{source} has both snapshots and a continuous backup: name a snapshot or a folder in it")
    return is_archive(names)
