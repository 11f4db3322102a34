"""Reads which store owns an archive from the *notes*, which are empty files beside the archive's folders.

Pure: a note's name holds all of its information, so one listing is enough. ownership.py writes the notes.

    claim-N-ID          the store with the folder ID has claimed the archive. The highest N is the owner's
    closed-N-ID-SECOND  that owner has closed, and left a head of this date
    aside-ID            the folder belongs to a store that has not claimed the archive

For example, `claim-1-aaaaaaaa` and `claim-2-bbbbbbbb` mean that the store with the folder bbbbbbbb has taken over. Without
a `closed-2` note, that store is either running or was killed, and only its heartbeat tells which.

A folder with neither a claim nor an `aside` note is from a release before 0.7, which ignores these notes.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Final, NamedTuple

from trimaran_backup.names import FolderName, folder_names
from trimaran_backup.origins import restores

_CLAIM: Final = re.compile(r"claim-(\d{1,12})-([0-9a-f]{8})", re.ASCII)
_CLOSED: Final = re.compile(r"closed-(\d{1,12})-([0-9a-f]{8})-(\d{1,20})", re.ASCII)


class Claim(NamedTuple):
    number: int
    folder_id: str

    def __str__(self) -> str:
        return f"claim-{self.number}-{self.folder_id}"

    def closed_note(self, second: int) -> str:
        return f"closed-{self.number}-{self.folder_id}-{second}"


def aside_note(folder_id: str) -> str:
    return f"aside-{folder_id}"


class Root:
    """One listing of an archive's top level: its folders, and the notes beside them.

    Attributes:
        folders: by their IDs, oldest first.
        claims: oldest first. Of two with one number, one was not withdrawn in time, and has no folder.
        closed: for each closed claim, the date of its last head.
    """

    def __init__(self, names: Collection[str]) -> None:
        self.names = names
        self.folders = {each.id: each for each in folder_names(names)}
        self.restores = restores(names)
        found = (Claim(int(each[1]), each[2]) for each in map(_CLAIM.fullmatch, names) if each)
        self.claims = sorted(found, key=lambda each: (each.number, each.folder_id in self.folders, each.folder_id))
        self.closed = {Claim(int(each[1]), each[2]): int(each[3]) for each in map(_CLOSED.fullmatch, names) if each}
        self._claim_of = {each.folder_id: each for each in self.claims}

    @property
    def last_number(self) -> int:
        return self.claims[-1].number if self.claims else 0

    def claim_of(self, folder_id: str) -> Claim | None:
        return self._claim_of.get(folder_id)

    def is_aside(self, folder_id: str) -> bool:
        return aside_note(folder_id) in self.names and folder_id not in self._claim_of

    def is_older_release(self, folder_id: str) -> bool:
        return folder_id in self.folders and folder_id not in self._claim_of and not self.is_aside(folder_id)

    def has_other_stores(self, folder_id: str) -> bool:
        return bool((self.folders.keys() | self._claim_of.keys()) - {folder_id})

    def candidates(self) -> list[FolderName]:
        """The folders that can be the current one, oldest first: the claimed ones in that order, among those of 0.6."""
        places, number = {}, 0
        for claim in sorted(self._claim_of.values()):
            if folder := self.folders.get(claim.folder_id):
                number = max(number, folder.number)
                places[folder] = (number, claim.number)
        places |= {each: (each.number, 0) for each in self.folders.values() if self.is_older_release(each.id)}
        return sorted(places, key=lambda each: (places[each], each))

    def after_last_claim(self) -> list[FolderName]:
        """The folders that an older release has begun since then."""
        candidates = self.candidates()
        claimed = [at for at, each in enumerate(candidates) if each.id in self._claim_of]
        return candidates[claimed[-1] + 1 if claimed else 0 :]

    def notes_of(self, folder_id: str) -> list[str]:
        notes = [claim.closed_note(second) for claim, second in self.closed.items() if claim.folder_id == folder_id]
        notes += [str(each) for each in self.claims if each.folder_id == folder_id]
        return [name for name in (*notes, aside_note(folder_id)) if name in self.names]

    def outdated_notes(self, new: Claim) -> list[str]:
        """What no reader needs once this claim has succeeded: a folder keeps only its last claim, and no close note."""
        kept = {each for each in self._claim_of.values() if each.folder_id in self.folders} - {
            self.claim_of(new.folder_id)
        }
        closed = [claim.closed_note(second) for claim, second in self.closed.items() if claim.number < new.number]
        return closed + [str(each) for each in self.claims if each.number < new.number and each not in kept]
