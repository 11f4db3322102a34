"""`trimaran snapshot`. Its commands are in snapshot_save.py, snapshot_status.py and snapshot_restore.py."""

from __future__ import annotations

from collections import UserDict
from importlib import import_module
from typing import Any

import click

from trimaran_cli.ctl.grammar import CtlGroup


class _Commands(UserDict[str, Any]):
    """Imports a command when it is used, because only a restore needs the server's modules."""

    def __getitem__(self, name: str) -> Any:
        return getattr(import_module(self.data[name]), name)


@click.group(
    cls=CtlGroup, commands=_Commands({name: f"trimaran_cli.snapshot_{name}" for name in ("save", "status", "restore")})
)
def snapshot() -> None:
    """Save, inspect and restore trimaran or etcd snapshots."""
