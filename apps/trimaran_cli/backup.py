"""`trimaran backup`: shows what a continuous backup can restore, and gives it to a store that replaces its owner."""

from __future__ import annotations

import json
import time
from pathlib import Path
from typing import Any

import click

from trimaran.disk.datadir import is_used
from trimaran.failures import reason_of
from trimaran.file_status import is_dir
from trimaran.hooks.storage import StorageError
from trimaran.node import NodeConfig
from trimaran_backup.catalog import Catalog, Finding, Target, catalogs, is_archive
from trimaran_backup.claims import Root
from trimaran_backup.destination import Destination, listing
from trimaran_backup.errors import ArchiveError, MixedHistoriesError
from trimaran_backup.inspection import Inspector
from trimaran_backup.latest import latest_folder
from trimaran_backup.names import ArchiveFile
from trimaran_backup.recovery import RestoredPoint, restore_by_hand
from trimaran_backup.urls import open_destination
from trimaran_cli.ctl.grammar import CtlGroup
from trimaran_cli.ctl.progress import counting
from trimaran_cli.key_file_flag import key_file_flag
from trimaran_cli.offline import OfflineCommand
from trimaran_cli.values import UserPath
from trimaran_encrypted import Keyring
from trimaran_support import belongings
from trimaran_support.journal import Point
from trimaran_support.s3_url import BACKUP_NAME, S3Url
from trimaran_support.times import format_time
from trimaran_tools.snapshot_file import keyring_of


@click.group(cls=CtlGroup)
def backup() -> None:
    """Show what a continuous backup can restore, or give it to a restored store."""


@backup.command(cls=OfflineCommand)
@click.argument("data_dir", type=UserPath(exists=True, file_okay=False, path_type=Path))
def adopt(data_dir: Path) -> None:
    """Let the copy or restore in DATA_DIR continue the backup and the audit log of the store that it replaces.

    Without this, it does not start with those. Run it only if the original has stopped for good. For a trial, give the
    directory another backup URL and audit log instead.
    """
    try:
        if not is_used(data_dir):
            raise click.ClickException(f"{data_dir} is not a store's data directory")
        belongings.adopt(data_dir)
    except (OSError, StorageError) as error:
        raise click.ClickException(str(error)) from error
    click.echo(f"{data_dir} may now continue its original's backup and audit log. Do not start the original again.")


def print_adopt_step(data_dir: Path) -> None:
    step = belongings.adopt_command(data_dir)
    click.echo(f"if it replaces a store with a backup or an audit log for good, next run: {step}", err=True)


@backup.command(cls=OfflineCommand, context_settings={"show_default": True})
@click.argument("url")
@click.option("-w", "--write-out", type=click.Choice(["simple", "json"]), default="simple", help="Output format.")
@click.option("--verify", is_flag=True, help="Read every file, and show what the intact ones restore.")
@key_file_flag
def status(url: str, write_out: str, verify: bool, encryption_key_file: Path | None) -> None:
    """Show the revisions and times that the archive at URL can restore. URL is the cluster's --backup-url.

    Needs no running cluster. Fails if the latest point of the current, the newest or the last updated folder lacks a
    file; with --verify, also if any file is damaged, or if a restore of that point would refuse the key file.
    """
    try:
        archive = open_destination(url)
        listed = catalogs(archive, time.time)
        current = _current_folder(archive, listed)
        found, problems = _verified(listed, keyring_of(encryption_key_file)) if verify else (listed, [])
        if write_out == "json":
            click.echo(json.dumps([_fields(each) | {"current": str(each.folder) == current} for each in found]))
        else:
            click.echo("\n".join(line for catalog in found for line in _lines(catalog, current)))
        if problems:
            raise ArchiveError("\n".join(problems))
        # A member that cannot read the newest folder continues an older one.
        now = time.time()
        last_updated = min(reversed(found), key=lambda each: abs(now - each.tip.second) if each.tip else now)
        for catalog in dict.fromkeys(
            (found[-1], last_updated, *(each for each in found if str(each.folder) == current))
        ):
            plan = catalog.plan(Target())
            if verify and encryption_key_file and not all(file.key_id for file in (plan.snapshot, *plan.changes)):
                raise ArchiveError(
                    f"the latest point in {catalog.folder} is not encrypted, so a restore with this key file would "
                    "refuse it: give the members --backup-key-file, or omit --encryption-key-file when you restore"
                )
    except (ArchiveError, StorageError) as error:
        raise click.ClickException(str(error)) from error


def _current_folder(archive: Destination, listed: list[Catalog]) -> str:
    """The URL of the folder that an automatic restore takes; "" if there is none, or if the URL names a single folder."""
    known = {str(each.folder): each for each in listed}
    try:
        latest = latest_folder(
            archive,
            Root(listing(archive)),
            lambda _: None,
            read=lambda each: known.get(str(each)) or Catalog.read(each),
        )
    except ArchiveError as error:
        click.echo(f"warning: no folder is current: {error}", err=True)
        return ""
    return str(latest.folder) if latest and latest.folder_id else ""


def _key_ids(catalog: Catalog) -> list[str]:
    return sorted({file.key_id for file in catalog.files} - {""})


def _lines(catalog: Catalog, current: str) -> list[str]:
    lines = [str(catalog.folder)]
    for number, each in enumerate(catalog.ranges):
        if number:
            lines.append("  gap")
        lines.append(f"  restores {each}; full snapshots: {len(each.snapshots)}")
    if not catalog.ranges:
        lines.append("  no usable full snapshot")
    lines += [f"  a wrong clock makes these times ambiguous: {doubt}" for doubt in catalog.doubts]
    lines += [f"  {problem}" for problem in catalog.listed_problems()]
    if catalog.tip is not None:
        age_s = int(time.time()) - catalog.tip.second
        age = f"{age_s} s ago" if age_s >= 0 else f"{-age_s} s ahead of this machine's clock"
        lines.append(f"  last updated {format_time(catalog.tip.second)}, {age}")
    if key_ids := _key_ids(catalog):
        lines.append(f"  encryption keys: {', '.join(key_ids)}")
    if str(catalog.folder) == current:
        lines.append("  current: an automatic restore takes this folder")
    return lines


def _fields(catalog: Catalog) -> dict[str, Any]:
    def point(end: Point) -> dict[str, int]:
        return {"revision": end.revision, "time": end.second, "index": end.index}

    return {
        "url": str(catalog.folder),
        "ranges": [{"oldest": point(each.start), "newest": point(each.end)} for each in catalog.ranges],
        "complete": catalog.is_complete and catalog.head is not None,
        "ambiguous": [{"from": each.after_s + 1, "to": each.until_s} for each in catalog.doubts],
        "unusable": [str(file) for file in catalog.problems],
        "keys": _key_ids(catalog),
    }


def _verified(found: list[Catalog], keys: Keyring | None) -> tuple[list[Catalog], list[str]]:
    """The catalogs after all their files have been read, and the problems."""
    if keys is None and any(map(_key_ids, found)):
        raise ArchiveError("the archive is encrypted: --verify needs --encryption-key-file")
    verified = []
    for catalog in found:
        with counting("verifying files", len(catalog.files)) as progress:
            try:
                verified.append(Inspector(catalog, keys, accepts_plain=True).verify_all(progress))
            except MixedHistoriesError as error:
                verified.append(catalog.with_findings(dict.fromkeys(catalog.files, Finding(str(error)))))
    problems = list(dict.fromkeys(problem for each in verified for problem in each.problems.values()))
    if keys is not None and (plain := sum(not file.key_id for catalog in found for file in catalog.files)):
        click.echo(f"warning: {plain} files are not encrypted, and restore only without the key file", err=True)
    if not problems:
        click.echo(f"verified {sum(len(catalog.files) for catalog in found)} files", err=True)
    return verified, problems


def restore_point(url: str, target: Target, config: NodeConfig, keys: Keyring | None, bump: int) -> RestoredPoint:
    """`restore_by_hand`, with a progress bar and a warning about its problems."""
    with counting("replaying files") as progress:
        result = restore_by_hand(url, target, config, keys, bump, progress)
    if result.problems:
        click.echo(
            "\n  ".join(["Warning: the point was restored, but the archive has problems:", *result.problems]), err=True
        )
    return result


def names_archive(source: Path | S3Url, target: Target) -> bool:
    """Whether the argument of `snapshot restore` is a continuous backup, not a snapshot. Raises ArchiveError."""
    is_latest = target == Target()
    if ArchiveFile.parse(str(source).rpartition("/")[2]):
        raise ArchiveError(f"{source} is part of a continuous backup: pass its folder, with --to or --to-rev")
    if isinstance(source, Path):
        try:
            is_folder = is_dir(source)
        except OSError as error:
            raise ArchiveError(f"cannot read {source}: {reason_of(error)}") from error
        if not is_latest and not is_folder:
            raise ArchiveError(
                f"{source} is a single snapshot: --to, --to-rev and --to-index need the --backup-url of a cluster"
            )
        return is_folder
    if not is_latest:
        return True
    try:
        names = listing(open_destination(str(source)))
    except ArchiveError:
        if source.is_prefix:
            raise
        return False  # downloading an object needs no permission to list, and reports its own errors
    if source.is_prefix and is_archive(names) and any(map(BACKUP_NAME.fullmatch, names)):
        raise ArchiveError(f"{source} has both snapshots and a continuous backup: name a snapshot or a folder in it")
    return is_archive(names)
