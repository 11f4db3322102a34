"""Builds a data directory in a temporary folder, so that the target is complete or unchanged.

If the target does not exist, the folder is created next to it and then renamed. An existing target may be a mount point
or a shell's current directory, so it is kept: the folder is made inside it, and its files are moved up at the end.
Knows nothing of the directory's contents. Methods block.
Invariants: after a crash at any moment the target is unchanged, or complete, or rejected when it is opened; no member
can start in the target while it is being filled, or after a crash meanwhile.
"""

from __future__ import annotations

import os
import shutil
from contextlib import ExitStack, suppress
from pathlib import Path
from tempfile import mkdtemp
from types import TracebackType

from trimaran.disk.datadir import (
    UNFINISHED_PREFIX,
    DataDir,
    check_finished,
    hold_unused,
    in_use,
    make_dirs,
    restore_markers,
)
from trimaran.disk.fsync import fsync_dir
from trimaran.file_status import exists, lexists
from trimaran.hooks.storage import StorageError
from trimaran_tools.ownership import keeping_owner
from trimaran_tools.snapshot_file import RestoreError


class NewDirectory:
    """Stages a data directory. Fill `folder`, on the target's file system; `close` or the block's end removes it.

    `target` is absolute; `purpose` is a word for the folder's name. Raises RestoreError if the target is in use,
    StorageError, OSError.
    """

    def __init__(self, target: Path, purpose: str, wal_dir: Path | None = None) -> None:
        check_target(target)
        self.target = target.absolute()
        # A symbolic link is kept: the directory that it points to is created or filled.
        self._place = Path(os.path.realpath(target))
        self._held: DataDir | None = None
        if wal_dir and wal_dir.resolve().is_relative_to(self._place):  # the log would create it, and block the rename
            make_dirs(self._place)
        with ExitStack() as stack:
            if exists(self._place):
                stack.enter_context(keeping_owner(self._place, wal_dir))
                self._held = stack.enter_context(hold_unused(self._place))
                parent, prefix = self._place, f"{UNFINISHED_PREFIX}{purpose}-"
            else:
                parent, prefix = self._place.parent, f".{self._place.name}.{purpose}-"
                if marker := mark_incomplete(target):
                    stack.callback(_unmark, marker)
            self.folder = Path(mkdtemp(prefix=prefix, dir=parent))
            self._release = stack.pop_all().close

    def put_in_place(self, made: Path) -> None:
        """Move the data directory `made` to the target. It must be in `folder`, closed and durable."""
        if self._held is not None:
            self._held.adopt(made)
        else:
            os.rename(made, self._place)
            fsync_dir(self._place.parent)
        for marker in restore_markers(self._place):
            _unmark(marker)

    def close(self) -> None:
        """Remove the folder and release the target. May be called twice."""
        shutil.rmtree(self.folder, ignore_errors=True)
        self._release()

    def __enter__(self) -> NewDirectory:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


def mark_incomplete(target: Path) -> Path | None:
    """Keep members from starting empty in `target`, until a NewDirectory is put in its place.

    Returns the file that does so, unless it existed already. Raises RestoreError.
    """
    inside, beside = restore_markers(target)
    try:
        marker = inside if exists(target) else beside
        if lexists(marker):
            return None
        make_dirs(marker.parent, mode=0o777)
        marker.touch(0o600, exist_ok=False)
        fsync_dir(marker.parent)
    except OSError as error:
        raise RestoreError(f"cannot restore into {target}: {error}") from error
    return marker


def _unmark(marker: Path) -> None:
    with suppress(OSError):  # a marker has no effect on a directory with data
        marker.unlink()
        fsync_dir(marker.parent)


def check_target(target: Path) -> None:
    """Raises RestoreError unless the target is missing or unused."""
    try:
        held = in_use(os.listdir(target))
        check_finished(target)
    except FileNotFoundError:
        return
    except (OSError, StorageError) as error:
        raise RestoreError(f"cannot restore into {target}: {error}") from error
    if held:
        raise RestoreError(
            f"{target} is not empty (it contains {held[0]!r}): move it aside, or choose a directory that does "
            "not exist yet"
        )
