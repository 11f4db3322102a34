"""Chooses the history for an automatic restore. Everything here blocks, and raises ArchiveError.

That is the last one claimed (claims.py). Releases before 0.7 made no claims, so one of their folders counts if it is newer,
unless it is an unchanged copy of a state that another has continued, as after a one-off container.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

from trimaran_backup.catalog import Catalog
from trimaran_backup.claims import Root
from trimaran_backup.destination import Destination, listing
from trimaran_backup.errors import ArchiveError
from trimaran_backup.files import read_head
from trimaran_backup.names import AGES, HEAD, ArchiveFile, Timeline
from trimaran_backup.origins import Origin, Restore, contained_revisions
from trimaran_support.journal import Point

#: A timeline that has had no snapshot for longer than this was failing, not starting.
_FIRST_SNAPSHOT_S = 600


class History(NamedTuple):
    folder: Destination
    #: Empty if the URL names the timeline's own folder.
    timeline_id: str = ""
    origin: Origin | None = None
    #: For the chosen history: where it ends, and up to which revision it has each of the others.
    tip: Point = Point(0, 0, 0, 0)
    contained: Mapping[str, int] = {}

    def contains(self, timeline_id: str, revision: int) -> bool:
        return self.contained.get(timeline_id, 0) >= revision

    def restore_note(self, cluster_id: int, revision: int) -> str:
        """All copies of one state get the same origin, even copies of copies."""
        writer = self.origin.timeline_id if self.origin and self.origin.revision == revision else self.timeline_id
        return writer and str(Restore(cluster_id, Origin(writer, revision), self.tip.second))


def latest_history(
    destination: Destination, root: Root, warn: Callable[[str], None], own_id: str = ""
) -> History | None:
    """None if nothing was archived. The folder with `own_id` is left out.

    A member that is killed just after its start leaves a timeline without a snapshot. That is skipped: like the writes
    after the last upload, its writes could never be restored.
    """
    histories = [History(destination)] if any(map(ArchiveFile.parse, root.names)) else []
    histories += [_history(destination, root, each) for each in root.candidates() if each.id != own_id]
    found, revision, skipped = None, 1, []
    while histories and found is None:
        catalog = Catalog.read((history := histories.pop()).folder)
        if catalog.tip is None or not catalog.has_snapshot:
            if not (catalog.tip and history.origin and catalog.tip.revision == history.origin.revision):
                skipped.append(catalog)
        elif root.claim_of(history.timeline_id) or _is_latest(history, catalog.tip, histories, warn):
            found, revision = history._replace(tip=catalog.tip), catalog.tip.revision
    for each in skipped:
        if each.tip.revision != revision if each.tip else HEAD in listing(each.folder) and not read_head(each.folder):
            problem = f"{each.folder} has the newest writes, but no full snapshot"
            if found is None or not _was_just_begun(each):
                raise ArchiveError(f"{problem}: to continue without them, move it away")
            warn(f"{problem}, because its member stopped just after its start: they are lost")
    if found is None or (timeline := root.folders.get(found.timeline_id)) is None:
        return found
    contained = contained_revisions(list(root.folders.values()), root.restores, timeline, revision)
    _check_left_behind(destination, root, timeline, contained, warn, own_id)
    return found._replace(contained={each.id: shared for each, shared in contained.items()})


def starting_owner(destination: Destination, root: Root) -> str:
    """The ID of the owner's folder if that may be about to get its first snapshot. A standby looks at it again later."""
    for claim in root.claims[-1:]:
        folder = root.folders.get(claim.timeline_id)
        if folder and claim not in root.closed:
            catalog = Catalog.read(destination.folder(str(folder)))
            if catalog.tip is None or _was_just_begun(catalog):
                return folder.id
    return ""


def _history(destination: Destination, root: Root, timeline: Timeline) -> History:
    record = root.restores.get(timeline.cluster_id)
    return History(destination.folder(str(timeline)), timeline.id, record and record.origin)


def _check_left_behind(
    destination: Destination,
    root: Root,
    chosen: Timeline,
    contained: Mapping[Timeline, int],
    warn: Callable[[str], None],
    own_id: str,
) -> None:
    """Reports the writes that the chosen folder lacks, of the one before it and of later ones without a claim."""
    candidates = root.candidates()
    before = candidates[: candidates.index(chosen)][-1:] if root.claim_of(chosen.id) else []
    aside = [each for each in root.folders.values() if root.is_aside(each.id) and each > chosen and each.id != own_id]
    for each in (*before, *aside):
        history = _history(destination, root, each)
        shared = contained.get(each) or (history.origin.revision if history.origin and each in aside else 1)
        if (head := read_head(history.folder)) is None or head.end.revision <= shared:
            continue
        is_copy = any(other.cluster_id == each.cluster_id for other in candidates)
        if history.origin and each in aside and not is_copy:
            raise ArchiveError(
                f"{history.folder} has writes of a store that ran beside the owner of {destination}{chosen}: move it away, "
                "or restore it by hand to make it current, which leaves the owner's later writes behind"
            )
        if each in contained:
            warn(
                f"two stores ran at the same time: the last writes in {history.folder} are not restored, but stay in that folder"
            )
        elif each in before and chosen.cluster_id not in root.restores:  # nothing records its source
            warn(
                f"{history.folder} is from before a restore by hand: any writes after the restored point stay only in that folder"
            )
        else:
            warn(f"{history.folder} has writes of another store, which are not restored, but stay in that folder")


def _is_latest(newer: History, tip: Point, earlier: list[History], warn: Callable[[str], None]) -> bool:
    """Raises if an earlier history with other writes has outlived it, or has more: only a person can choose."""
    heads = [(each, head.end) for each in earlier if (head := read_head(each.folder))]
    rivals = [each for each, end in heads if newer.origin and _continues(each, end, newer.origin)]
    killed = [each for each in rivals if _was_just_begun(Catalog.read(each.folder))]  # nothing can restore these
    heads = [(each, end) for each, end in heads if each not in killed]
    rivals = [each for each in rivals if each not in killed]
    if newer.origin and tip.revision == newer.origin.revision:
        if rivals:
            return False
        # An idle copy must not make its source seem to have run for longer.
        tip = next((end for each, end in heads if each.timeline_id == newer.origin.timeline_id), tip)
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


def _continues(history: History, end: Point, origin: Origin) -> bool:
    return end.revision > origin.revision and (history.timeline_id == origin.timeline_id or history.origin == origin)


def _was_just_begun(catalog: Catalog) -> bool:
    """The ages are written after the first snapshot, so they show that one was deleted."""
    if catalog.head is None or catalog.has_snapshot or AGES in listing(catalog.folder):
        return False
    return all(abs(catalog.head.end.second - file.end.second) <= _FIRST_SNAPSHOT_S for file in catalog.files)
