"""The flag that names the key file of a snapshot or a backup."""

from __future__ import annotations

from pathlib import Path

import click

from trimaran_cli.values import UserPath

key_file_flag = click.option(
    "--encryption-key-file",
    type=UserPath(dir_okay=False, path_type=Path),
    help="Key file with which the backup is encrypted; see `trimaran encryption`.",
)
