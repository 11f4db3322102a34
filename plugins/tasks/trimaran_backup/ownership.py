"""Decides which store owns an archive, so that only one of the stores with the same backup URL is current.

A store claims the archive, checks regularly for a newer claim, and leaves a note when it closes cleanly. The owner's
heartbeat is the head of its folder, which it rewrites even if nothing changes. The archive is *free* once the owner has
closed, or has been silent for SILENCE_S.

A store claims by writing its note and listing the archive again, and it withdraws if it sees a rival. If two new
containers claim at the same moment, at least one sees the other's note. Both may withdraw, and then they try again
after random pauses. This needs no conditional write, which several S3 services lack or mishandle.

Invariants: of two concurrent claims at most one succeeds. No store claims while it hears the heartbeat of another. Nor
does it claim over writes that it lacks, unless a person has restored an earlier point: a standby that has restored
revision 100 must first load the rest if the owner has closed at revision 120.
All methods block, and raise ArchiveError.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress
from enum import Enum, auto
from typing import Final, NamedTuple

from trimaran.hooks.log import Logger
from trimaran.hooks.storage import StorageError
from trimaran.node import WriteGate
from trimaran_backup.claims import Claim, Root, aside_note
from trimaran_backup.destination import Destination, listing
from trimaran_backup.errors import ArchiveError, ForbiddenError
from trimaran_backup.files import read_head, write_note
from trimaran_backup.latest import LatestFolder, latest_folder
from trimaran_backup.names import ArchiveFile
from trimaran_backup.tenure import RestoredFrom, Tenure, TenureState

#: The longest time between two heartbeats, and the silence after which the owner counts as dead.
HEARTBEAT_S = 8.0
SILENCE_S = 20.0
#: How much longer a yielding standby waits than a new one.
YIELD_S = 20.0
#: A longer time between two looks was a pause of this process, or of the archive.
_GAP_S_MAX: Final = 10.0
#: The pulse of an archive without a claim. It is not empty, because a tenure has that for no pulse.
_UNCLAIMED: Final = "None"
DISPLACED: Final = (
    "another store has taken over the backup {}. Stop all processes that have this store open; its next start moves its "
    "data aside, and restores the newer data"
)


class Verdict(Enum):
    """The outcome of one attempt to claim the archive (`Ownership.contend`)."""

    CLAIMED = auto()
    WAITING = auto()  # for the owner to close or fall silent, or after a rival's claim
    YIELDING = auto()  # a new standby could claim, but this one leaves it time, or has no write that waits
    OUTDATED = auto()  # the archive is free, but has newer data
    UNWRITABLE = auto()  # it is free, but refuses the claim


class _Owner(NamedTuple):
    """The owner, as last seen. `pulse` changes with each heartbeat and each claim."""

    folder: str
    pulse: str
    has_closed: bool


def _heartbeat(folder: Destination) -> ArchiveFile | None:
    with suppress(ForbiddenError):  # the folder's member may run as another user
        return read_head(folder)
    return None


class Ownership:
    """One store's claim to an archive.

    `save` stores the tenure durably. Only a lone store with `backup_restore` has a gate, and is ever stopped.
    """

    def __init__(
        self,
        destination: Destination,
        tenure: Tenure,
        save: Callable[[Tenure], None],
        log: Logger,
        gate: WriteGate | None = None,
    ) -> None:
        self.destination, self.tenure, self.gate = destination, tenure, gate
        self._save, self._log = save, log
        #: Whether it had the last claim at the last look.
        self.is_current = False
        #: Whether the last `settle` found an owner that may have died, but has not been silent for long enough.
        self.awaits_silence = False
        #: The owner's folder, and the error of the last claim.
        self.owner, self.problem = str(destination), ""
        #: After OUTDATED: the folder that is newer.
        self.newer: LatestFolder | None = None
        #: While it accepts no writes as a standby, it has nothing to archive.
        self.is_frozen = False
        #: Whether this lone store must still show that it is not an older copy, before it writes to the archive.
        self.may_be_copy = False
        #: The owner at the last successful look, and whether no look has failed since.
        self._seen: _Owner | None = None
        self._is_watching = False
        self._silent_s = self._seen_at = 0.0
        #: Whether it has ever seen an owner that had not closed, and whether its last look found a new heartbeat.
        self._has_seen_owner = self._has_heard = False
        self._newest_claims: list[Claim] = []
        self._has_warned = False
        self._lock = threading.RLock()

    def update(self, *, is_essential: bool = False, **changes: object) -> None:
        """Change the tenure. Unless that `is_essential`, a full disk only causes a warning."""
        with self._lock:
            tenure = self.tenure._replace(url=str(self.destination), **changes)  # type: ignore[arg-type]
            try:
                if tenure != self.tenure or not changes:
                    self._save(tenure)
            except StorageError as error:
                if is_essential:
                    raise ArchiveError(str(error)) from error
                self._log.warning("settings_not_recorded", reason=str(error))
            self.tenure = tenure

    def look(self) -> Root:
        return Root(listing(self.destination))

    # A store that has not claimed yet.

    def contend(self, now: float, *, has_waiting_write: bool = True) -> Verdict:
        """Claim the archive if it is free."""
        with self._lock:
            root, owner = self._watch(now)
            needed_s = 0.0 if owner.has_closed else SILENCE_S
            if owner.pulse != self.tenure.silent:  # otherwise it has waited already, before it loaded newer data
                if self._silent_s < needed_s:
                    return Verdict.WAITING
                if self.tenure.is_yielding and not (has_waiting_write and self._silent_s >= needed_s + YIELD_S):
                    return Verdict.YIELDING
            if self._is_only_a_copy:
                return Verdict.WAITING
            if self.is_outdated(root):
                return Verdict.OUTDATED
            try:
                is_won = self._claim(root, lambda: self._owner(root).pulse == owner.pulse)
            except ArchiveError as error:
                self.problem = str(error)
                return Verdict.UNWRITABLE
            return Verdict.CLAIMED if is_won else Verdict.WAITING

    def _watch(self, now: float) -> tuple[Root, _Owner]:
        """Look at the owner, and count for how long it has neither sent a heartbeat nor closed."""
        before, was_watching, self._is_watching = self._seen, self._is_watching, False
        owner = self._owner(root := self.look())
        self._has_heard = before is not None and (before.pulse, before.has_closed) != (owner.pulse, owner.has_closed)
        is_counted = was_watching and not self._has_heard
        self._silent_s = self._silent_s + min(now - self._seen_at, _GAP_S_MAX) if is_counted else 0.0
        self.owner, self._seen, self._seen_at, self._is_watching = owner.folder, owner, now, True
        self._has_seen_owner |= not owner.has_closed
        if (source := self.tenure.source) and not source.note:  # a copy by hand
            if first := self.tenure.first_pulse:
                self.update(has_heard_owner=self.tenure.has_heard_owner or owner.has_closed or owner.pulse != first)
            elif not owner.has_closed:
                self.update(first_pulse=owner.pulse)
        return root, owner

    @property
    def _is_only_a_copy(self) -> bool:
        """Whether it must never claim. A developer's copy would otherwise replace production at that one's next restart."""
        return self.tenure.has_heard_owner and self.gate is None

    @property
    def may_claim(self) -> bool:
        is_waiting = self.tenure.state is TenureState.CANDIDATE
        return is_waiting and self.tenure.source is not None and self.newer is None and not self._is_only_a_copy

    @property
    def pulse(self) -> str:
        return self._seen.pulse if self._seen else ""

    def _owner(self, root: Root) -> _Owner:
        own = self.tenure.folder_id
        claim = next((each for each in reversed(root.claims) if each.folder_id != own), None)
        if claim is None:
            # If the archive has vanished, its owner may be about to create it again.
            return _Owner(str(self.destination), _UNCLAIMED, has_closed=not self._has_seen_owner)
        folder = root.folders.get(claim.folder_id)
        if folder is None:
            return _Owner(f"{self.destination}{claim}", str(claim), has_closed=False)
        head = _heartbeat(self.destination.folder(str(folder)))
        has_closed = head is not None and head.end.second == root.closed.get(claim)
        return _Owner(f"{self.destination}{folder}", f"{claim} {head}", has_closed)

    def is_outdated(self, root: Root) -> bool:
        """Whether the archive has moved on from the restored point. Sets `newer`.

        A frozen store compares positions in the log, because leases and users have no revision.
        """
        source = self.tenure.source
        if source and source.is_rewind:
            return False
        latest = latest_folder(self.destination, root, self._lost_writes, self.tenure.folder_id)
        is_same = (
            latest is not None
            and source is not None
            and (latest.folder_id, latest.tip.revision) == (source.folder_id, source.revision)
            and (self.gate is None or latest.tip.index == source.index)
        )
        self.newer = None if is_same else latest
        return self.newer is not None

    def _lost_writes(self, problem: str) -> None:
        self._log.warning(
            "backup_restore_problem", error=problem, next_step="check with `trimaran backup status --verify`"
        )

    def _claim(self, root: Root, is_still_free: Callable[[], bool] = lambda: True) -> bool:
        """Try to claim. A directory's numbers never go down, even in another archive, so any new claim is a rival."""
        claim = Claim(max(root.last_number, self.tenure.claim) + 1, self.tenure.folder_id)
        self.update(is_essential=True, claim=claim.number, is_closed=False)
        self._announce_origin(root)
        write_note(self.destination, str(claim), b"")
        after = self.look()
        if set(after.claims) - {claim, *root.claims} or not is_still_free():
            self.destination.delete(str(claim))
            return False
        self.update(
            is_essential=True,
            state=TenureState.OWNER,
            silent="",
            is_yielding=False,
            has_heard_owner=False,
            first_pulse="",
        )
        self.is_current = True
        with suppress(ArchiveError):  # the next claim deletes them
            for name in after.outdated_notes(claim):
                self.destination.delete(name)
        return True

    def _announce_origin(self, root: Root) -> None:
        if not root.names:
            self.destination.make()
        if (source := self.tenure.source) and source.note and source.note not in root.names:
            write_note(self.destination, source.note, b"")

    # A store that archives.

    def adopt(self, folder_id: str) -> None:
        """Continue a folder that the store's log or members have proved to be its own."""
        if folder_id != self.tenure.folder_id:
            with self._lock:
                self.is_current = False
                self.update(folder_id=folder_id, claim=0, source=None)

    def leave_folder(self, root: Root, new_id: str) -> None:
        """Move to a new folder. If the old one was current, the new one succeeds it like a restore by hand."""
        with self._lock:
            old, state = self.tenure.folder_id, self.tenure.state
            was_current = [each.id for each in root.candidates()[-1:]] == [old]
            self.is_current, self._seen, self._is_watching = False, None, False
            source = RestoredFrom(old, 0, 0, is_rewind=True) if was_current else None
            self.update(
                folder_id=new_id,
                state=state if state is TenureState.DISPLACED else TenureState.CANDIDATE,
                source=source,
                first_pulse="",
            )

    def is_old_copy(self, root: Root) -> bool:
        """Whether a later copy of this directory has claimed or closed its folder. Only for a lone store."""
        claim = root.claim_of(self.tenure.folder_id)
        if claim is None or self.tenure.claim == 0:
            return False
        return (self.tenure.claim, self.tenure.is_closed) < (claim.number, claim in root.closed)

    def is_behind(self, root: Root) -> bool:
        """Whether another store, or a later copy of this directory, has become current since this one was."""
        own = self.tenure.folder_id
        claim = root.claim_of(own)
        if claim and claim.number < root.last_number:
            return True
        if self.gate is not None and self.is_old_copy(root):
            return True
        if [each.id for each in root.after_last_claim()] in ([], [own]):
            return claim is None and not root.after_last_claim()
        latest = latest_folder(self.destination, root, lambda _: None)
        return latest is not None and latest.folder_id != own and not latest.contains(own, latest.tip.revision)

    def reopen(self, root: Root) -> bool:
        """For the current store: make sure that it has a claim that is not closed. False if there was a rival."""
        with self._lock:
            claim = root.claim_of(self.tenure.folder_id)
            if claim is None or claim in root.closed:
                return self._claim(root)
            self.update(state=TenureState.OWNER, claim=max(claim.number, self.tenure.claim), is_closed=False)
            self.is_current = True
            return True

    def settle(self, now: float, *, is_closing: bool = False) -> None:
        """Find out whether this store is current, and claim if it may. Call it before it begins a folder, and regularly."""
        with self._lock:
            root, tenure = self.look(), self.tenure
            own, source = tenure.folder_id, tenure.source
            claim = root.claim_of(own)
            self.awaits_silence = False
            if tenure.state is TenureState.DISPLACED:
                self._stay_aside(root)
                self.step_down()
            elif not root.has_other_stores(own) and not claim:
                if not self._claim(root):
                    self._stay_aside(root)
            elif self.is_current and claim and claim.number == root.last_number <= tenure.claim:
                return  # skip the rules for older releases, which need further listings
            elif claim or root.is_older_release(own):
                if not self.is_behind(root):
                    self.reopen(root)
                elif not self.may_be_withdrawn(root):
                    self.step_down()
            elif source and source.folder_id in root.folders and tenure.state is not TenureState.OWNER:
                verdict = self.contend(now)
                if verdict is not Verdict.CLAIMED:
                    self._stay_aside(root)
                if verdict is Verdict.OUTDATED or (
                    verdict is Verdict.WAITING and (self._has_heard or self._is_only_a_copy)
                ):
                    self.step_down()
                elif verdict is Verdict.WAITING:
                    self.awaits_silence = True
                elif verdict is not Verdict.CLAIMED and is_closing:
                    self._warn()
            else:
                self._stay_aside(root)
                self.step_down() if tenure.state is TenureState.OWNER else self._refuse_unrelated()

    def may_be_withdrawn(self, root: Root) -> bool:
        """Whether the last claim is one that it sees for the first time, and that has no folder yet."""
        earlier, self._newest_claims = self._newest_claims, root.claims[-1:]
        return any(each.folder_id not in root.folders and each not in earlier for each in self._newest_claims)

    def _refuse_unrelated(self) -> None:
        """Refuse writes, now that the store's log has shown that no folder is its own. Its next start fails with the remedies."""
        self._warn()
        if self.gate is not None:
            self.gate.refuse(
                f"{self.destination} has another store's backup: stop this store, or give it another backup_url"
            )

    def _stay_aside(self, root: Root) -> None:
        """Note that its folder is not current.

        If the archive also records that folder's origin, its writes stop the next automatic restore (latest.py). That
        protects a store from `--if-needed`. It must not stop production for a copy, or for an owner that was displaced
        before it had a folder.
        """
        tenure, own = self.tenure, self.tenure.folder_id
        if not (root.claim_of(own) or root.is_older_release(own) or root.is_aside(own)):
            self.update()
            if not (tenure.has_heard_owner or (tenure.state is TenureState.OWNER and self.gate is not None)):
                self._announce_origin(root)
            elif tenure.source and tenure.source.note in root.names:
                self.destination.delete(tenure.source.note)
            write_note(self.destination, aside_note(own), b"")

    def step_down(self) -> None:
        """Stop being the current store, because another one owns the archive.

        A store with a write gate is displaced, and refuses writes from now on. Any other store only logs a warning.
        """
        self.is_current = False
        if self.gate is None:
            self._warn()
        elif not self.gate.is_refusing:
            self.gate.refuse(reason := DISPLACED.format(self.destination))
            self._log.error(
                "backup_displaced", reason=reason, next_step="its last writes can be restored from its own folder"
            )
            self.update(state=TenureState.DISPLACED)

    def _warn(self) -> None:
        if not self._has_warned:
            self._has_warned = True
            self._log.warning(
                "backup_not_current",
                reason=f"{self.destination} belongs to another store, so an automatic restore does not take this one's folder",
                next_step="give each store its own URL. To make this one current, restore its folder by hand",
            )

    def close(self, folder: Destination) -> None:
        """Note in the archive that the owner has closed.

        Call this after the last upload: the note counts only while the head is unchanged.
        """
        with self._lock:
            root, head = self.look(), read_head(folder)
            if head and (claim := root.claim_of(self.tenure.folder_id)) and claim.number == root.last_number:
                self.update(is_essential=True, claim=max(claim.number, self.tenure.claim), is_closed=True)
                self.is_current = False
                write_note(self.destination, claim.closed_note(head.end.second), b"")
