"""The names of an archive's folders and files. They hold all that planning a restore needs, so one listing is enough.

Pure. A name is covered by its file's checksum (files.py), so it cannot be changed unnoticed.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from datetime import UTC, datetime
from enum import StrEnum
from typing import Final, NamedTuple

from trimaran_support.journal import Point

#: A small file that is replaced at every interval. It has the name that a file with the newest point would have,
#: but a random first index, so that each one is a new heartbeat.
HEAD: Final = "head"
#: A small file with the ages of the snapshots (ages.py).
AGES: Final = "ages"
#: A small file with the folder's retention, and whose it is (about.py).
ABOUT: Final = "about"

_FOLDER: Final = re.compile(r"(\d{3,9})-([0-9a-f]{1,16})-([0-9a-f]{8})/", re.ASCII)
_FILE: Final = re.compile(
    r"(\d{8}T\d{6}Z)-(snapshot|changes|head)-(\d{1,20})-(\d{1,20})-r(\d{1,20})-t(\d{1,20})-([0-9a-f]{8})-([0-9a-f]{8})"
    r"(?:\.key-([0-9a-f]{8}))?",
    re.ASCII,
)


class FolderName(NamedTuple):
    """The folder for one unbroken history of one cluster. `id` is random."""

    number: int
    cluster_id: int
    id: str

    def __str__(self) -> str:
        return f"{self.number:03}-{self.cluster_id:x}-{self.id}/"

    @staticmethod
    def parse(name: str) -> FolderName | None:
        found = _FOLDER.fullmatch(name)
        folder_name = found and FolderName(int(found[1]), int(found[2], 16), found[3])
        return folder_name if folder_name and str(folder_name) == name else None


def folder_names(names: Iterable[str]) -> list[FolderName]:
    """Parse the folders among these names, oldest first."""
    return sorted(filter(None, map(FolderName.parse, names)))


class FileKind(StrEnum):
    SNAPSHOT = "snapshot"
    CHANGES = "changes"
    HEAD = "head"


class ArchiveFile(NamedTuple):
    """A file with the entries from `first_index` up to `end`, or with the state at `end`.

    `key_id` names its encryption key, and is empty if it is not encrypted.
    """

    kind: FileKind
    first_index: int
    end: Point
    folder_id: str
    key_id: str = ""

    def __str__(self) -> str:
        end, key = self.end, f".key-{self.key_id}" if self.key_id else ""
        time = f"{datetime.fromtimestamp(end.second, UTC):%Y%m%dT%H%M%SZ}"
        point = f"{end.index}-r{end.revision}-t{end.made}-{end.fingerprint:08x}"
        return f"{time}-{self.kind}-{self.first_index}-{point}-{self.folder_id}{key}"

    @staticmethod
    def parse(name: str) -> ArchiveFile | None:
        found = _FILE.fullmatch(name)
        if found is None:
            return None
        time, kind, first, last, revision, made, fingerprint, folder_id, key_id = found.groups("")
        try:
            second = int(datetime.fromisoformat(time).timestamp())
        except ValueError:
            return None
        end = Point(int(last), int(revision), second, int(fingerprint, 16), int(made))
        return ArchiveFile(FileKind(kind), int(first), end, folder_id, key_id)
