"""What a starting member has found in its directory, its log and its state. It gives decision.py its facts."""

from __future__ import annotations

from trimaran.hooks.storage import LogContents, StorageCorruptError, StorageForeignError, StorageUnrecognizedError
from trimaran.runtime.cluster.damage import mismatch, peer_urls
from trimaran.runtime.cluster.decision import Facts, File, Incarnation, Listing, Log, Mark, Refusal, State
from trimaran.runtime.cluster.refusals import KEEP_ADVICE, REFUSALS
from trimaran.runtime.cluster.resources import Resources
from trimaran.runtime.storage import identity, repair_files
from trimaran.runtime.storage.install import is_half_installed
from trimaran.runtime.storage.stores import leftover_data
from trimaran.state.machine import Machine
from trimaran.state.membership import Membership, initial_members


class Findings:
    """What is found on disk. Startup fills in `contents`, `machine` and `mark`. Methods raise StorageError."""

    def __init__(self, resources: Resources, contents: LogContents) -> None:
        self._config, self._stores, self._path = resources.config, resources.stores, resources.config.data_dir
        self.contents = contents
        self.machine: Machine | None = None
        self._identity: identity.Identity | None = None
        self.stored_incarnation, self._unfinished, self._file = 0, "", File.NO_DIRECTORY
        if self._stores.data_dir is not None:
            self._identity = identity.read_identity(self._path)
            self.stored_incarnation = identity.read_incarnation(self._path)
            self._unfinished = repair_files.unfinished_repair(self._path) or ""
            self._file = File.MISSING if self._identity is None else self._marked_file()
        self.mark = Mark.NONE
        if self._unfinished:
            self.mark = Mark.SUSPECTED if repair_files.is_suspicion(self._unfinished) else Mark.CONFIRMED

    def _marked_file(self) -> File:
        if identity.is_marked_removed(self._path):
            return File.REMOVED
        return File.RESTORED if identity.is_marked_restored(self._path) else File.PRESENT

    @property
    def own(self) -> identity.Identity:
        """This member's IDs; from the settings if an earlier release restored the directory without a `member` file."""
        if self._identity is not None:
            return self._identity
        config = self._config
        initial = initial_members(dict(config.initial_peer_urls()), config.initial_cluster_token)
        own_id = next((member.id for member in initial if member.name == config.name), 0)
        return identity.Identity(own_id, self._members.cluster_id)

    @property
    def _members(self) -> Membership:
        return Membership() if self.machine is None else self.machine.members

    @property
    def reason(self) -> str:
        """Why the state needs a repair."""
        if self.mark is Mark.CONFIRMED and not self._config.force_new_cluster:
            return self._unfinished
        return str(self._stores.damage or (self.machine and mismatch(self.contents, self.machine)))

    def facts(self) -> Facts:
        machine, own = self.machine, self._identity
        has_peers = own is not None and bool(peer_urls(self._config, own.member, repair_files.read_peers(self._path)))
        facts = Facts(State.UNREAD, self.mark, self._file, has_peers)
        if self._stores.damage is not None:
            return facts._replace(state=State.DAMAGED)
        if machine is None:
            return facts
        if machine.version.objection(machine.version.current):
            return facts._replace(state=State.TOO_NEW)
        if not machine.members.cluster_id:
            return facts._replace(state=State.EMPTY, log=self._log(machine))
        return Facts(State.LOADED, *facts[1:4], self._log(machine), self._listing(), self._incarnation())

    def _log(self, machine: Machine) -> Log:
        last = self.contents.start_index + len(self.contents.entries)
        if machine.applied_index < self.contents.start_index:
            return Log.BEGINS_LATER
        if machine.applied_index > last:
            return Log.CONTINUES if is_half_installed(self._stores, self.contents, machine) else Log.ENDS_EARLIER
        return Log.CONTINUES if last else Log.EMPTY

    def _listing(self) -> Listing:
        own, members = self.own, self._members
        if members.is_removed(own.member):
            return Listing.REMOVED
        if own.member not in members or own.cluster != members.cluster_id:
            return Listing.ABSENT
        return Listing.NAME_TAKEN if self._namesake() else Listing.LISTED

    def _namesake(self) -> int:
        """The ID of another member with the configured name, or 0. The name may change, but not to another member's."""
        own_id = self.own.member
        return next(
            (each.id for each in self._members.all() if each.id != own_id and each.name == self._config.name), 0
        )

    def _incarnation(self) -> Incarnation:
        members, own_id = self._members, self.own.member
        if self.stored_incarnation:
            return (
                Incarnation.OTHER
                if members.is_other_incarnation(own_id, self.stored_incarnation)
                else Incarnation.MATCHES
            )
        is_recorded = any(each.incarnation for each in members.all() if each.id == own_id or own_id not in members)
        return Incarnation.LOST if is_recorded else Incarnation.MATCHES

    def _backend_with_leftovers(self) -> str:
        """The backend that has found data although the directory is new, if any."""
        openers = self._stores.openers
        if openers is None or not openers.was_new:
            return ""
        if self.facts().state is not State.EMPTY:
            return openers.state_backend
        return "" if self.facts().log is Log.EMPTY else openers.log_backend

    def error(self, refusal: Refusal) -> Exception:
        kind, text = REFUSALS[refusal]
        machine, members, damage = self.machine, self._members, self._stores.damage
        if kind is StorageCorruptError and (isinstance(damage, StorageForeignError) or (machine and not damage)):
            kind = StorageUnrecognizedError  # it may also be intact data of another release or member
        if backend := self._backend_with_leftovers():
            is_whole = refusal is Refusal.FILE_DELETED and self.facts().log is Log.CONTINUES
            text = "{leftover}" + (f". {KEEP_ADVICE}" if is_whole else "")
        is_requested = self.reason == repair_files.REQUESTED
        error = kind(
            text.format(
                dir=self._path,
                leftover=leftover_data(self._path, backend),
                name=self._config.name,
                own=self.own,
                own_name=getattr(members.get(self.own.member), "name", ""),
                namesake=self._namesake(),
                cluster=members.cluster_id,
                listed=", ".join(f"{each.id:x} for {each.name}" for each in members.all() if each.name),
                reason=self.reason,
                withdraw=_WITHDRAW if is_requested else "",
                objection=machine and machine.version.objection(machine.version.current),
                mismatch=machine and mismatch(self.contents, machine),
            )
        )
        error.__cause__ = damage
        return error


_WITHDRAW = "delete the file `repairing` to withdraw the request. If the state is missing or damaged, "
