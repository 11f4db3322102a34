"""`trimaran snapshot status`: verifies and describes a snapshot."""

from __future__ import annotations

import json
from pathlib import Path

import click

from trimaran.hooks.storage import StorageError
from trimaran_cli.ctl import gotext
from trimaran_cli.ctl.printer import Table, show_table
from trimaran_cli.key_file_flag import key_file_flag
from trimaran_cli.offline import OfflineCommand
from trimaran_cli.snapshot_source import SnapshotSource, local_file
from trimaran_support.s3_url import S3Url
from trimaran_tools.snapshot_file import RestoreError, keyring_of, snapshot_status, snapshot_version

_COLUMNS = ("HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE", "VERSION")


@click.command(cls=OfflineCommand, context_settings={"show_default": True})
@click.argument("file", type=SnapshotSource())
@click.option(
    "-w", "--write-out", type=click.Choice(["simple", "json", "table"]), default="simple", help="Output format."
)
@key_file_flag
def status(file: Path | S3Url, write_out: str, encryption_key_file: Path | None) -> None:
    """Verify FILE and show its hash, revision, number of keys (counting every revision), size and storage version.

    FILE may be - for standard input, or an s3:// URL; one that ends in / means the newest backup there.
    For an etcd snapshot, the first four values match those of `etcdctl snapshot status` 3.4.
    """
    try:
        keys = keyring_of(encryption_key_file)
        with local_file(file) as path:
            found, version = snapshot_status(path, keys), snapshot_version(path, keys)
    except (RestoreError, StorageError) as error:
        raise click.ClickException(str(error)) from error
    if write_out == "json":
        names = ("hash", "revision", "totalKey", "totalSize", "version")
        click.echo(json.dumps(dict(zip(names, (*found, version), strict=True))))
    else:
        cells = (f"{found.hash:x}", str(found.revision), str(found.total_keys), gotext.size(found.total_bytes), version)
        if write_out == "simple":
            click.echo(", ".join(cells))
        else:
            show_table(Table(_COLUMNS, (cells,)))
