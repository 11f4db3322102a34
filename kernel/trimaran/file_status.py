"""Whether a path exists, and what it is. A failed `stat` is never taken for a missing file.

`os.path.exists` and its relatives return False for any error, and since Python 3.14 so do the methods of `Path`. Code that
then creates the "missing" file would replace data after one read error. These functions return False only if the system
says that nothing is there (ENOENT, ENOTDIR), and raise OSError otherwise. `disk/listing.py` does the same for patterns.
Ruff and tests/project/test_file_status.py reject the standard library's versions.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Callable
from typing import TypeAlias, TypeVar

_Path: TypeAlias = str | os.PathLike[str]
_P = TypeVar("_P", bound=_Path)


def _status(path: _Path, *, follows_link: bool) -> os.stat_result | None:
    try:
        return os.stat(path, follow_symlinks=follows_link)
    except (FileNotFoundError, NotADirectoryError):
        return None
    except ValueError:  # no file can have this name, for example because it contains NUL
        return None


def exists(path: _Path) -> bool:
    """False for a link whose target is missing."""
    return _status(path, follows_link=True) is not None


def lexists(path: _Path) -> bool:
    """True for any link."""
    return _status(path, follows_link=False) is not None


def is_file(path: _Path) -> bool:
    status = _status(path, follows_link=True)
    return status is not None and stat.S_ISREG(status.st_mode)


def is_dir(path: _Path) -> bool:
    status = _status(path, follows_link=True)
    return status is not None and stat.S_ISDIR(status.st_mode)


def is_symlink(path: _Path) -> bool:
    status = _status(path, follows_link=False)
    return status is not None and stat.S_ISLNK(status.st_mode)


def is_mount(path: _Path) -> bool:
    """Whether the directory, or a link's target, is the root of a file system."""
    if not is_dir(path):
        return False
    own = os.stat(path)
    parent = os.stat(os.path.dirname(os.path.realpath(path)))
    return own.st_dev != parent.st_dev or own.st_ino == parent.st_ino


def unless_too_long(check: Callable[[_P], bool], text: _P) -> bool:
    """The result of `check`, for a text that may be too long to be a path. Nothing has such a name."""
    try:
        return check(text)
    except OSError as error:
        if error.errno != errno.ENAMETOOLONG:
            raise
        return False


def seems(check: Callable[[_P], bool], path: _P) -> bool:
    """The result of `check`, or False if it fails.

    Only for cases in which a wrong False is harmless: it words a hint, refuses something, or leads to a step that reports
    the error. It must never cause a file to be created or deleted, or a safeguard to be skipped.
    """
    try:
        return check(path)
    except OSError:
        return False
