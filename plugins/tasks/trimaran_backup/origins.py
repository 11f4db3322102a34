"""The files beside an archive's folders that say where each automatically restored store came from. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from trimaran_backup.names import FolderName

_NAME: Final = re.compile(r"restored-([0-9a-f]{1,16})-from-([0-9a-f]{8})-r(\d{1,20})-t(\d{1,20})", re.ASCII)


class Origin(NamedTuple):
    """A restored revision, and the folder that has written it."""

    folder_id: str
    revision: int


class Restore(NamedTuple):
    """The note of a restore. `cluster_id` is the new store's, and `second` the Unix time of the restored point."""

    cluster_id: int
    origin: Origin
    second: int

    def __str__(self) -> str:
        return f"restored-{self.cluster_id:x}-from-{self.origin.folder_id}-r{self.origin.revision}-t{self.second}"


def restores(names: Iterable[str]) -> dict[int, Restore]:
    """Parse the notes of restores among these names, by cluster ID."""
    matches = filter(None, map(_NAME.fullmatch, names))
    found = (Restore(int(each[1], 16), Origin(each[2], int(each[3])), int(each[4])) for each in matches)
    return {each.cluster_id: each for each in found}


def contained_revisions(
    folders: Sequence[FolderName], records: Mapping[int, Restore], own: FolderName, revision: int
) -> dict[FolderName, int]:
    """For each ancestor of `own`, and each copy of one: up to which revision `own` at `revision` has the same history."""
    origins = {each.id: records[each.cluster_id].origin for each in folders if each.cluster_id in records}
    ancestors, origin = {own.id: revision}, origins.get(own.id)
    while origin and origin.folder_id not in ancestors:
        ancestors[origin.folder_id] = origin.revision
        origin = origins.get(origin.folder_id)
    copies = {
        name: each.revision for name, each in origins.items() if each.revision <= ancestors.get(each.folder_id, 0)
    }
    shared = copies | ancestors
    return {each: shared[each.id] for each in folders if each.id in shared}
