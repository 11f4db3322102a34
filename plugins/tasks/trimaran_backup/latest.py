"""Chooses which of an archive's folders an automatic restore takes.

It takes the folder of the store that has claimed the archive last (claims.py). Dates and revisions do not decide: after
someone has restored yesterday's state by hand, the right folder has a lower revision than the one before it.

Releases before 0.7 made no claims, so one of their folders counts if it is newer. The exception is an unchanged copy of
a state that another folder has continued. For example, a one-off container restores revision 100 and exits without a
write, while production continues to revision 150. Its folder is the newer one, but production's is restored.

Everything here blocks, and raises ArchiveError.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

from trimaran_backup.catalog import Catalog
from trimaran_backup.claims import Root
from trimaran_backup.destination import Destination, listing
from trimaran_backup.errors import ArchiveError
from trimaran_backup.files import read_head
from trimaran_backup.names import AGES, HEAD, ArchiveFile, FolderName
from trimaran_backup.origins import Origin, Restore, contained_revisions
from trimaran_support.journal import Point

#: A folder that has had no snapshot for longer than this was failing, not starting.
_FIRST_SNAPSHOT_S = 600


class _Candidate(NamedTuple):
    folder: Destination
    #: Empty if the URL names the folder itself.
    folder_id: str = ""
    origin: Origin | None = None


class LatestFolder(NamedTuple):
    """The folder that an automatic restore takes.

    Attributes:
        catalog: from the listing that chose it. Restore from this, because another listing may take many requests.
        contained: up to which revision it has each of the other folders, by their IDs.
    """

    folder: Destination
    folder_id: str
    origin: Origin | None
    catalog: Catalog
    tip: Point
    contained: Mapping[str, int] = {}

    def contains(self, folder_id: str, revision: int) -> bool:
        return self.contained.get(folder_id, 0) >= revision

    def restore_note(self, cluster_id: int, revision: int) -> str:
        """Name the note of a restore. All copies of one state get the same origin, even copies of copies."""
        writer = self.origin.folder_id if self.origin and self.origin.revision == revision else self.folder_id
        return writer and str(Restore(cluster_id, Origin(writer, revision), self.tip.second))


def latest_folder(
    destination: Destination,
    root: Root,
    warn: Callable[[str], None],
    own_id: str = "",
    *,
    may_wait: bool = False,
    read: Callable[[Destination], Catalog] = Catalog.read,
) -> LatestFolder | None:
    """Choose the folder to restore, other than `own_id`; None if no folder is current.

    A member that is killed just after its start leaves a folder without a snapshot. That is skipped: like the writes
    after the last upload, its writes could never be restored. A caller that `may_wait` becomes a standby, and looks
    again later. So for it, an owner that is about to save its first snapshot has lost nothing.
    A caller that has listed the folders already passes `read`.
    """
    infos = [_Candidate(destination)] if any(map(ArchiveFile.parse, root.names)) else []
    infos += [_info_of(destination, root, each) for each in root.candidates() if each.id != own_id]
    found, revision, skipped = None, 1, []
    while infos and found is None:
        catalog = read((info := infos.pop()).folder)
        if catalog.tip is None or not catalog.has_snapshot:
            is_unchanged = catalog.tip and info.origin and catalog.tip.revision == info.origin.revision
            if not (is_unchanged or (may_wait and _is_starting(root, info, catalog))):
                skipped.append(catalog)
        elif root.claim_of(info.folder_id) or _is_latest(info, catalog.tip, infos, warn):
            found, revision = LatestFolder(*info, catalog, catalog.tip), catalog.tip.revision
    for each in skipped:
        if each.tip.revision != revision if each.tip else HEAD in listing(each.folder) and not read_head(each.folder):
            problem = f"{each.folder} has the newest writes, but no full snapshot"
            if found is None or not _was_just_begun(each):
                raise ArchiveError(f"{problem}: to continue without them, move it away")
            warn(f"{problem}, because its member stopped just after its start: they are lost")
    if found is None or (folder_name := root.folders.get(found.folder_id)) is None:
        return found
    contained = contained_revisions(list(root.folders.values()), root.restores, folder_name, revision)
    _check_left_behind(destination, root, folder_name, contained, warn, own_id)
    return found._replace(contained={each.id: shared for each, shared in contained.items()})


def require_no_backup_aside(destination: Destination, root: Root) -> None:
    """Raises if a folder that is not current can be restored. Call this before a store starts empty."""
    for name in reversed(root.folders.values()):
        folder = destination.folder(str(name))
        if root.is_aside(name.id) and Catalog.read(folder).has_snapshot:
            raise ArchiveError(
                f"no folder of {destination} is current, but {folder} has a backup: restore that folder with "
                "`trimaran snapshot restore` and `trimaran backup adopt`, or move it away to start empty"
            )


def _is_starting(root: Root, info: _Candidate, catalog: Catalog) -> bool:
    """Whether a folder is the owner's, and may be about to get its first snapshot."""
    claim = root.claim_of(info.folder_id)
    is_owner = claim in root.claims[-1:] and claim not in root.closed
    return is_owner and (catalog.tip is None or _was_just_begun(catalog))


def _info_of(destination: Destination, root: Root, folder_name: FolderName) -> _Candidate:
    record = root.restores.get(folder_name.cluster_id)
    return _Candidate(destination.folder(str(folder_name)), folder_name.id, record and record.origin)


def _check_left_behind(
    destination: Destination,
    root: Root,
    chosen: FolderName,
    contained: Mapping[FolderName, int],
    warn: Callable[[str], None],
    own_id: str,
) -> None:
    """Reports the writes that the chosen folder lacks, of the one before it and of later ones without a claim."""
    candidates = root.candidates()
    before = candidates[: candidates.index(chosen)][-1:] if root.claim_of(chosen.id) else []
    aside = [each for each in root.folders.values() if root.is_aside(each.id) and each > chosen and each.id != own_id]
    for each in (*before, *aside):
        info = _info_of(destination, root, each)
        shared = contained.get(each) or (info.origin.revision if info.origin and each in aside else 1)
        if (head := read_head(info.folder)) is None or head.end.revision <= shared:
            continue
        is_copy = any(other.cluster_id == each.cluster_id for other in candidates)
        if info.origin and each in aside and not is_copy:
            raise ArchiveError(
                f"{info.folder} has writes of a store that ran beside the owner of {destination}{chosen}: move it away, "
                "or restore it by hand to make it current, which leaves the owner's later writes behind"
            )
        if each in contained:
            warn(
                f"two stores ran at the same time: the last writes in {info.folder} are not restored, but stay in that folder"
            )
        elif each in before and chosen.cluster_id not in root.restores:  # nothing records its source
            warn(
                f"{info.folder} is from before a restore by hand: any writes after the restored point stay only in that folder"
            )
        else:
            warn(f"{info.folder} has writes of another store, which are not restored, but stay in that folder")


def _is_latest(newer: _Candidate, tip: Point, earlier: list[_Candidate], warn: Callable[[str], None]) -> bool:
    """Whether a folder without a claim supersedes the earlier ones.

    Raises if an earlier folder with other writes has outlived it, or has more: only a person can choose.
    """
    heads = [(each, head.end) for each in earlier if (head := read_head(each.folder))]
    rivals = [each for each, end in heads if newer.origin and _continues(each, end, newer.origin)]
    killed = [each for each in rivals if _was_just_begun(Catalog.read(each.folder))]  # nothing can restore these
    heads = [(each, end) for each, end in heads if each not in killed]
    rivals = [each for each in rivals if each not in killed]
    if newer.origin and tip.revision == newer.origin.revision:
        if rivals:
            return False
        # An idle copy must not make its source seem to have run for longer.
        tip = next((end for each, end in heads if each.folder_id == newer.origin.folder_id), tip)
    for each, end in heads:
        is_ahead = each in rivals and (end.second > tip.second or end.revision > tip.revision)
        if is_ahead or end.made > max(tip.second, tip.made):
            raise ArchiveError(
                f"{each.folder} has writes that {newer.folder} lacks, and has outlived it or has more: move away the one "
                "that you do not want"
            )
    for each in killed:
        warn(
            f"{each.folder} has no full snapshot, because its member stopped just after its start: its writes are lost"
        )
    for each in rivals:
        warn(
            f"two stores ran at the same time: the last writes in {each.folder} are not restored, but stay in that folder"
        )
    return True


def _continues(info: _Candidate, end: Point, origin: Origin) -> bool:
    return end.revision > origin.revision and (info.folder_id == origin.folder_id or info.origin == origin)


def _was_just_begun(catalog: Catalog) -> bool:
    """Whether a folder still awaits its first snapshot. If it has ages, it had one that was deleted."""
    if catalog.head is None or catalog.has_snapshot or AGES in listing(catalog.folder):
        return False
    return all(abs(catalog.head.end.second - file.end.second) <= _FIRST_SNAPSHOT_S for file in catalog.files)
