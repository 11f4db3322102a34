"""Records which backups and audit logs belong to a data directory, so that a copy or a restore cannot write to them.

The file `trimaran.owned` has each *place* that the store has written to, with the inode that its `lock` had then. `mv`
keeps that inode, but `cp -a` and `tar` do not. The device number, the path and the host name are not compared, because
they also change for the original, as on NFS and in containers. So a cloned disk is not recognized as a copy.

A restored directory does not know its original's places, so it has a mark instead. Without the file, a directory counts
as the original. Everything here blocks, and raises StorageError.
"""

from __future__ import annotations

import json
import os
import shlex
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from enum import StrEnum
from pathlib import Path
from typing import Final, NamedTuple

from trimaran.disk.datadir import LOCK
from trimaran.disk.fsync import replace_file
from trimaran.file_status import exists
from trimaran.hooks.storage import StorageError

FILE: Final = "trimaran.owned"


class Origin(StrEnum):
    """Whether a directory may continue places that it has no entry for."""

    ORIGINAL = "original"
    RESTORED = "restored"  # it may use only empty ones
    ADOPTED = "adopted"  # it was restored to replace its original, and has not started with a backup since


class Belongings(NamedTuple):
    """The content of the file, and the present inode of `lock`, which is None if that is missing."""

    origin: Origin
    inodes: dict[str, int]
    inode: int | None
    #: For an adopted restore, the inode that `lock` had then. None if the directory was yet to be moved into place.
    adopted_inode: int | None = None
    #: For a restore, whether a program or a server has started on it.
    has_started: bool = False

    @property
    def is_unused_restore(self) -> bool:
        """Whether it was restored, and only commands have opened it since."""
        return self.origin is not Origin.ORIGINAL and not self.has_started

    @property
    def is_copy_of_adopted(self) -> bool:
        return self.adopted_inode not in (None, self.inode)

    def is_originals(self, place: str) -> bool:
        """Whether this directory is a copy of one that has used the place."""
        return place in self.inodes and self.inodes[place] != self.inode

    def may_be_originals(self, place: str) -> bool:
        """Whether this is a restore that was not adopted, or a copy of one that was, and the place is new to it."""
        return (self.origin is Origin.RESTORED or self.is_copy_of_adopted) and place not in self.inodes


def read_belongings(data_dir: Path) -> Belongings:
    path = data_dir / FILE
    with _explained(path):
        inode = (data_dir / LOCK).stat().st_ino if exists(data_dir / LOCK) else None
        if not exists(path):
            return Belongings(Origin.ORIGINAL, {}, inode)
        content = path.read_bytes()
    try:
        found = json.loads(content)
        inodes = dict(found["inodes"])
        has_started = bool(inodes or found.get("has_started"))
        return Belongings(Origin(found["origin"]), inodes, inode, found["adopted_inode"], has_started)
    except (ValueError, KeyError, TypeError) as error:
        raise StorageError(f"{path} is damaged ({error}): delete it, unless this directory is a copy") from error


def mark_restored(data_dir: Path) -> None:
    _write(data_dir, Belongings(Origin.RESTORED, {}, None))


def note_use(data_dir: Path, places: Iterable[str], *, has_backup: bool, is_adopted: bool) -> None:
    """Record that the store has started, and that these places belong to it. `is_adopted` if this start has adopted it."""
    earlier = read_belongings(data_dir)
    changed = earlier._replace(inodes=earlier.inodes | dict.fromkeys(places, _lock_inode(data_dir)))
    if earlier.is_unused_restore:
        changed = changed._replace(has_started=True)
    # A copy of an adopted restore stays a copy, even with a backup of its own.
    replaces_original = is_adopted or not earlier.is_copy_of_adopted
    if earlier.origin is Origin.ADOPTED and has_backup and replaces_original:
        changed = changed._replace(origin=Origin.ORIGINAL, adopted_inode=None)
    if changed != earlier:
        _write(data_dir, changed)


def adopt(data_dir: Path, *, will_move: bool = False) -> None:
    """Give the directory all places of its original. If its files `will_move`, their next `lock` gets those too."""
    earlier = read_belongings(data_dir)
    inode = _lock_inode(data_dir)
    changed = earlier._replace(inodes=dict.fromkeys(earlier.inodes, inode))
    if earlier.origin is not Origin.ORIGINAL:
        changed = changed._replace(origin=Origin.ADOPTED, adopted_inode=None if will_move else inode)
    if changed != earlier:
        _write(data_dir, changed)


def adopt_command(data_dir: Path) -> str:
    return shlex.join(["trimaran", "backup", "adopt", str(data_dir)])


def _lock_inode(data_dir: Path) -> int:
    """Creates the lock file if a copy has left it out, with the owner of the store."""
    path = data_dir / LOCK
    with _explained(path):
        if not exists(path):
            owner = (data_dir / "format").stat()
            path.touch(0o600)
            if os.geteuid() == 0:
                os.lchown(path, owner.st_uid, owner.st_gid)
        return path.stat().st_ino


def _write(data_dir: Path, belongings: Belongings) -> None:
    path = data_dir / FILE
    fields = {
        "origin": belongings.origin,
        "inodes": belongings.inodes,
        "adopted_inode": belongings.adopted_inode,
        "has_started": belongings.has_started,
    }
    with _explained(path):
        replace_file(path, json.dumps(fields).encode(), like=data_dir / "format", may_change_owner=True)


@contextmanager
def _explained(path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise StorageError(f"cannot use {path}: {error}") from error
