"""Lists directories. Knows the files that mkfs, a file server, or macOS and its Finder can leave in any of them."""

from __future__ import annotations

import os
from fnmatch import fnmatchcase
from pathlib import Path, PurePath
from typing import Final

from trimaran.file_status import exists, is_symlink

_NAMES: Final = frozenset(
    {"lost+found", ".snapshot", ".DS_Store", "Icon\r", ".localized", ".fseventsd", ".Trashes", ".TemporaryItems"}
    | {".VolumeIcon.icns", ".apdisk", ".AppleDouble", "__MACOSX"}
)
#: `._NAME` has the extended attributes of NAME, in an archive or on a file system that lacks them.
_PREFIXES: Final = ("._", ".Spotlight-", ".DocumentRevisions-", ".com.apple.", ".metadata_never_index")


def is_system_file(name: str) -> bool:
    return name in _NAMES or name.startswith(_PREFIXES)


def names_in(directory: Path) -> list[str]:
    """Sorted. Raises OSError."""
    return sorted(name for name in os.listdir(directory) if not is_system_file(name))


def matching(directory: Path, pattern: str, *, skip_forbidden: bool = False) -> list[Path]:
    """The paths that `Path.glob` finds, sorted. Raises OSError where that would omit what it cannot read.

    Wildcards do not enter system folders, and `**` does not follow links. With `skip_forbidden`, a folder for which this
    user has no permission is omitted: use it only where unrelated folders are expected.
    """
    return sorted(_matching(directory, PurePath(pattern).parts, skip_forbidden))


def _matching(path: Path, parts: tuple[str, ...], skip_forbidden: bool) -> set[Path]:
    if not parts:
        return {path} if exists(path) else set()
    part, rest = parts[0], parts[1:]
    if set(part).isdisjoint("*?["):
        return _matching(path / part, rest, skip_forbidden)
    try:
        names = [name for name in os.listdir(path) if fnmatchcase(name, part)]
    except (FileNotFoundError, NotADirectoryError):
        return set()
    is_recursive = part == "**"
    if not (rest or is_recursive):
        return {path / name for name in names}
    found = _matching(path, rest, skip_forbidden) if is_recursive else set()
    for child in [path / name for name in names if not is_system_file(name)]:
        try:
            if not is_recursive:
                found |= _matching(child, rest, skip_forbidden)
            elif not is_symlink(child):
                found |= _matching(child, parts, skip_forbidden)
        except PermissionError:
            if not skip_forbidden:
                raise
    return found
