"""Chooses the history for an automatic restore. Everything here blocks, and raises ArchiveError.

That is the newest one, unless it is an unchanged copy of a state that another has continued, as after a one-off container.
Each automatic restore records its origin, so this needs no clock, and never undoes a restore that was made by hand.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from trimaran_backup.catalog import Catalog, timelines
from trimaran_backup.destination import Destination, listing
from trimaran_backup.errors import ArchiveError
from trimaran_backup.files import read_head, write_note
from trimaran_backup.names import AGES, HEAD, ArchiveFile
from trimaran_backup.origins import Origin, Restore, restores
from trimaran_support.journal import Point

#: A timeline that has had no snapshot for longer than this was failing, not starting.
_FIRST_SNAPSHOT_S = 600


class History(NamedTuple):
    folder: Destination
    #: Empty if the URL names the timeline's own folder.
    timeline_id: str = ""
    origin: Origin | None = None
    #: The Unix time at which the chosen history ends.
    second: int = 0


def latest_history(destination: Destination, warn: Callable[[str], None]) -> History | None:
    """None if nothing was archived.

    A member that is killed just after its start leaves a timeline without a snapshot. That is skipped: like the writes
    after the last upload, its writes could never be restored.
    """
    histories, found, revision, skipped = _histories(destination), None, 1, []
    while histories and found is None:
        catalog = Catalog.read((history := histories.pop()).folder)
        if catalog.tip is None or not catalog.has_snapshot:
            if not (catalog.tip and history.origin and catalog.tip.revision == history.origin.revision):
                skipped.append(catalog)
        elif _is_latest(history, catalog.tip, histories, warn):
            found, revision = history._replace(second=catalog.tip.second), catalog.tip.revision
    for each in skipped:
        if each.tip.revision != revision if each.tip else HEAD in listing(each.folder):
            problem = f"{each.folder} has the newest writes, but no full snapshot"
            if found is None or not _was_just_begun(each):
                raise ArchiveError(f"{problem}: to continue without them, move it away")
            warn(f"{problem}, because its member stopped just after its start: they are lost")
    return found


def record_restore(destination: Destination, source: History, revision: int, cluster_id: int) -> None:
    """All copies of one state get the same origin, even copies of copies."""
    writer = source.origin.timeline_id if source.origin and source.origin.revision == revision else source.timeline_id
    if writer:
        write_note(destination, str(Restore(cluster_id, Origin(writer, revision), source.second)), b"")


def _histories(destination: Destination) -> list[History]:
    """Oldest first."""
    names = listing(destination)
    origins = {each.cluster_id: each.origin for each in restores(names).values()}
    own = [History(destination)] if any(map(ArchiveFile.parse, names)) else []
    return own + [
        History(destination.folder(str(each)), each.id, origins.get(each.cluster_id)) for each in timelines(names)
    ]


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
