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

    @property
    def is_unused_restore(self) -> bool:
        """Whether it was restored, and has had neither a backup nor an audit log since."""
        return self.origin is not Origin.ORIGINAL and not self.inodes

    def is_originals(self, place: str) -> bool:
        """Whether this directory is a copy of one that has used the place."""
        return place in self.inodes and self.inodes[place] != self.inode

    def may_be_originals(self, place: str) -> bool:
        """Whether this is a restore that was not adopted, or a copy of one that was, and the place is new to it."""
        is_copy = self.adopted_inode not in (None, self.inode)
        return (self.origin is Origin.RESTORED or is_copy) and place not in self.inodes


def read_belongings(data_dir: Path) -> Belongings:
    path = data_dir / FILE
    with _explained(path):
        inode = (data_dir / LOCK).stat().st_ino if exists(data_dir / LOCK) else None
        if not exists(path):
            return Belongings(Origin.ORIGINAL, {}, inode)
        content = path.read_bytes()
    try:
        found = json.loads(content)
        return Belongings(Origin(found["origin"]), dict(found["inodes"]), inode, found["adopted_inode"])
    except (ValueError, KeyError, TypeError) as error:
        raise StorageError(f"{path} is damaged ({error}): delete it, unless this directory is a copy") from error


def mark_restored(data_dir: Path) -> None:
    _write(data_dir, Belongings(Origin.RESTORED, {}, None))


def note_use(data_dir: Path, places: Iterable[str], *, has_backup: bool) -> None:
    """Record that these places belong to this directory."""
    earlier = read_belongings(data_dir)
    changed = earlier._replace(inodes=earlier.inodes | dict.fromkeys(places, _lock_inode(data_dir)))
    if earlier.origin is Origin.ADOPTED and has_backup:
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
    fields = {"origin": belongings.origin, "inodes": belongings.inodes, "adopted_inode": belongings.adopted_inode}
    with _explained(path):
        replace_file(path, json.dumps(fields).encode(), like=data_dir / "format")


@contextmanager
def _explained(path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise StorageError(f"cannot use {path}: {error}") from error
