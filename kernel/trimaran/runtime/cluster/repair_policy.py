"""The policy for repairs: how often a member may repair itself, whom it asks, and what happens to its damaged files.

repair.py has the mechanism.
"""

from __future__ import annotations

import errno
import itertools
import shutil
from collections.abc import Sequence
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from pathlib import Path
from typing import Final

import trio

from trimaran.backoff import Backoff
from trimaran.disk.fsync import fsync_dir, replace_file
from trimaran.disk.listing import matching
from trimaran.disk.space import RESERVE_BYTES, NoSpaceError, check_space
from trimaran.file_status import exists, is_dir, is_file, is_symlink
from trimaran.hooks.storage import LogContents, StorageError
from trimaran.hooks.transport import LinkError
from trimaran.runtime.base.config import AUTO
from trimaran.runtime.cluster.damage import REPAIR_ADVICE
from trimaran.runtime.cluster.repair import FetchedState, Repair
from trimaran.runtime.cluster.repair_link import SilentSourceError
from trimaran.runtime.cluster.resources import Resources
from trimaran.runtime.failure import NodeError, NodeRemovedError
from trimaran.runtime.links.greeting import BY_FORCE, DataLostError, OutdatedError, RemovedError
from trimaran.runtime.storage.identity import REPLACE_ADVICE, Identity, mark_removed, read_incarnation
from trimaran.runtime.storage.repair_files import is_suspicion, unmark_repairing

#: In the data directory: the files of the last damaged state, and the times of recent repairs.
KEPT: Final = "damaged"
HISTORY: Final = "repairs"
#: The name of KEPT until it has all the files.
_MOVING: Final = "damaged.new"
#: In KEPT, from a refusal for lack of space until the installation begins. It tells a wait from an interruption.
_WAITING: Final = "waiting"
#: This many repairs within _WINDOW_S begin immediately. The next waits a second, and each further one twice as long.
_PROMPT_REPAIRS: Final = 3
_WINDOW_S: Final = 3600.0
_DELAY_MAX_S: Final = 600.0
#: The pause between two rounds of the sources, and how long one may be silent. The pause doubles after each failed round,
#: and the time limit after each round in which a source timed out.
_PAUSE_S, _PAUSE_MAX_S = 0.25, 2.0
_SILENCE_S, _SILENCE_MAX_S = 5.0, 300.0
#: The pause between two verifications of its own state, which doubles too.
_RECHECK_S, _RECHECK_MAX_S = 1.0, 60.0
_LOG_AGAIN_S: Final = 30.0
_DISK_ADVICE: Final = "free space on the member's disk, or replace the disk; a restart ends the wait"
_WAITING_ADVICE: Final = "start a member that has intact data, or see docs/disaster-recovery.md#every-member-is-damaged"


class _DamagedFiles(Enum):
    """What the current repair has done with the damaged files."""

    IN_PLACE = auto()
    SET_ASIDE = auto()
    #: Set aside, and then an installation was interrupted, perhaps because they left it too little space.
    IN_THE_WAY = auto()
    DELETED = auto()


def delay_s(recent_repairs: int) -> float:
    """The delay before the next repair. It grows, so that a failing disk cannot keep others busy with snapshots."""
    return (
        0.0 if recent_repairs < _PROMPT_REPAIRS else min(2.0 ** min(recent_repairs - _PROMPT_REPAIRS, 20), _DELAY_MAX_S)
    )


def _delete(path: Path) -> None:
    """Delete a file, a link or a whole folder, if it exists."""
    if is_dir(path) and not is_symlink(path):
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


class Repairs:
    """Replaces a member's damaged state by another member's. Methods raise StartupError."""

    def __init__(self, resources: Resources) -> None:
        self._resources = resources
        self._log = resources.host.log
        self._path = resources.config.data_dir
        self._times: list[int] = []
        self._damaged = _DamagedFiles.IN_PLACE
        self._logged_at: dict[str, float] = {}

    async def is_intact(self, own: Identity, contents: LogContents) -> bool:
        return await self._recheck(Repair(self._resources, own, contents))

    async def _recheck(self, repair: Repair) -> bool:
        if is_intact := await repair.is_intact():
            self._log.warning(
                "damage_not_confirmed", reason="the state verifies now", next_step="check the member's disk"
            )
        return is_intact

    async def at_start(self, own: Identity, contents: LogContents, reason: str) -> None:
        self._log.error("state_damaged", reason=reason, next_step=REPAIR_ADVICE)
        self._resources.peers.incarnation = read_incarnation(self._path)
        await self._carry_out(Repair(self._resources, own, contents), reason)

    async def while_running(self, own: Identity, contents: LogContents, applied: int, reason: str) -> None:
        await self._carry_out(Repair(self._resources, own, contents, self._resources.peers.members, applied), reason)

    async def _carry_out(self, repair: Repair, reason: str) -> None:
        try:
            await self.replace_state(repair, reason)
        except OSError as error:
            raise StorageError(f"the repair in {self._path} has failed: {error}") from error

    async def admit(self, reason: str) -> None:
        await self._wait(reason)
        await self._resources.stores.state_worker.run(self._record)

    async def _wait(self, reason: str) -> None:
        recent = len(await self._resources.stores.state_worker.run(self._recent))
        if seconds := delay_s(recent):
            why = f"{recent} repairs within an hour; the last because {reason}"
            self._log.warning("repair_waiting", reason=why, seconds=seconds, next_step="replace the member's disk")
            await trio.sleep(seconds)

    def _recent(self) -> list[int]:
        """The times of recent repairs. With a data directory, they survive a restart."""
        now, file = self._resources.host.unix_time_s(), self._path / HISTORY
        if self._resources.stores.data_dir is not None:
            lines = file.read_bytes().split() if exists(file) else []
            self._times = [int(line) for line in lines if line.isdigit() and len(line) < 20]
        return [at for at in self._times if abs(now - at) < _WINDOW_S]  # the clock may have gone back

    def _record(self) -> None:
        self._times = [*self._recent(), self._resources.host.unix_time_s()]
        if self._resources.stores.data_dir is not None:
            replace_file(self._path / HISTORY, b"".join(b"%d\n" % at for at in self._times))

    async def replace_state(self, repair: Repair, reason: str) -> None:
        await repair.begin(reason, self._delete_kept)
        self._damaged = self._find_damaged()
        await self._wait(reason)
        tried_bytes = 0
        for attempt in itertools.count(_PROMPT_REPAIRS):
            try:
                await self._fetch_and_install(repair, reason)
            except NoSpaceError as error:
                self._log.warning("repair_waiting", reason=str(error), seconds=delay_s(attempt), next_step=_DISK_ADVICE)
                tried_bytes = await self._wait_for_space(delay_s(attempt), tried_bytes)
            else:
                return

    async def _fetch_and_install(self, repair: Repair, reason: str) -> None:
        try:
            fetched = await self._fetch(repair, is_suspicion(reason))
        except OutdatedError as error:
            raise NodeError(f"this member cannot be repaired: {error}") from error
        except DataLostError as error:
            raise NodeError(f"this member cannot be repaired ({error}): {REPLACE_ADVICE}") from error
        except RemovedError as error:
            raise await self._leave(repair, str(error)) from error
        await self._resources.stores.state_worker.run(self._record)  # each snapshot counts, even if it is not installed
        if fetched is not None:
            await self._replace(repair, fetched)

    async def _replace(self, repair: Repair, fetched: FetchedState | None) -> None:
        await repair.replace(fetched, self._set_aside, partial(self._make_space, fetched.file.size if fetched else 0))

    async def _leave(self, repair: Repair, reason: str) -> NodeRemovedError:
        text, by_force = f"{reason}, so it is not repaired", reason.endswith(BY_FORCE)
        if self._resources.config.initial_cluster_state != AUTO or self._resources.stores.data_dir is None:
            return NodeRemovedError(
                f"{text}: move {self._path} aside; to rejoin, it must be added again with `member add`"
            )
        mark_removed(self._path, by_force=by_force)
        if not by_force:  # otherwise the next start moves everything aside
            await self._replace(repair, None)
            unmark_repairing(self._path)
        error = NodeRemovedError(f"{text}: at its next start it joins as a new member, unless it was banned")
        error.should_restart = by_force
        return error

    async def _fetch(self, repair: Repair, is_suspected: bool) -> FetchedState | None:
        """Asks the other members in turn, until one of them delivers. None if its own state proves intact first."""
        pauses = Backoff(_PAUSE_S, _PAUSE_MAX_S)
        rechecks = Backoff(_RECHECK_S, _RECHECK_MAX_S)
        silences = Backoff(_SILENCE_S, _SILENCE_MAX_S)
        silence_s = silences.next_wait()
        recheck_at = trio.current_time()
        disk_failures = tried_bytes = 0
        while True:
            sources, is_slow = await repair.sources(), False
            if not sources:
                self._report("no other member responds")
            first = self._resources.random.randrange(len(sources) or 1)
            for source in sources[first:] + sources[:first]:
                try:
                    fetched = await repair.fetch(source, silence_s)
                except DataLostError:
                    raise
                except (NoSpaceError, OSError) as error:  # its own disk, so another source would not help
                    is_full = isinstance(error, NoSpaceError) or error.errno in (errno.ENOSPC, errno.EDQUOT)
                    seconds = delay_s(_PROMPT_REPAIRS + disk_failures)
                    disk_failures += 1
                    self._log.warning("repair_waiting", reason=str(error), seconds=seconds, next_step=_DISK_ADVICE)
                    if is_full:
                        tried_bytes = await self._wait_for_space(seconds, tried_bytes)
                    else:
                        await trio.sleep(seconds)
                    break
                except LinkError as error:
                    self._report(f"member {source:x}: {error}")
                    is_slow |= isinstance(error, SilentSourceError)
                else:
                    self._log.info(
                        "repair_fetched", peer=f"{source:x}", index=fetched.meta.index, bytes=fetched.file.size
                    )
                    return fetched
            if is_suspected and trio.current_time() >= recheck_at:  # the others may be waiting for the same reason
                if await self._recheck(repair):
                    return None
                recheck_at = trio.current_time() + rechecks.next_wait()
            await trio.sleep(pauses.next_wait())
            if is_slow:
                silence_s = silences.next_wait()

    async def _wait_for_space(self, seconds: float, tried_bytes: int) -> int:
        """Wait for `seconds`, or for clearly more free space than any attempt had. Returns the new `tried_bytes`.

        That maximum keeps a disk whose usage fluctuates from causing a snapshot at each peak.
        """
        worker = self._resources.stores.state_worker
        tried_bytes = max(tried_bytes, await worker.run(self._free_bytes))
        if self._damaged is _DamagedFiles.IN_THE_WAY and exists(self._path / KEPT):
            await worker.run(self._give_up_kept)
        for _ in range(round(seconds)):
            await trio.sleep(1)
            if (free_bytes := await worker.run(self._free_bytes)) >= tried_bytes + RESERVE_BYTES:
                return free_bytes
        return tried_bytes

    def _free_bytes(self) -> int:
        try:
            return self._resources.host.system.free_bytes(self._path)
        except OSError:  # the backoff continues, and the next attempt reports what is wrong with the disk
            return 0

    def _report(self, reason: str) -> None:
        now = trio.current_time()
        self._logged_at = {known: at for known, at in self._logged_at.items() if now - at < _LOG_AGAIN_S}
        if reason not in self._logged_at:
            self._logged_at[reason] = now
            self._log.warning("repair_waiting", reason=reason, next_step=_WAITING_ADVICE)

    def _find_damaged(self) -> _DamagedFiles:
        if not exists(kept := self._path / KEPT):
            return _DamagedFiles.IN_PLACE
        return _DamagedFiles.SET_ASIDE if exists(kept / _WAITING) else _DamagedFiles.IN_THE_WAY

    def _delete_kept(self) -> None:
        for folder in (self._path / KEPT, self._path / _MOVING):
            _delete(folder)

    def _set_aside(self, files: Sequence[Path]) -> None:
        if self._damaged is _DamagedFiles.IN_PLACE:
            self._move_to_kept(files)
        else:  # an earlier attempt has made these
            for file in files:
                _delete(file)
        is_full = self._resources.host.system.free_bytes(self._path) < RESERVE_BYTES // 2
        if is_full and exists(self._path / KEPT):  # not even an empty store may open
            self._give_up_kept()
        fsync_dir(self._path)

    def _move_to_kept(self, files: Sequence[Path]) -> None:
        moving = self._path / _MOVING
        moving.mkdir(mode=0o700, exist_ok=True)
        for file in files:
            if exists(moving / file.name):  # the store has made a new one since an interruption
                _delete(file)
            else:
                file.rename(moving / file.name)
        moving.rename(self._path / KEPT)
        self._damaged = _DamagedFiles.SET_ASIDE

    def _make_space(self, snapshot_bytes: int, estimated_bytes: int | None) -> None:
        kept = self._path / KEPT
        try:
            if exists(kept):
                self._keep_or_delete(snapshot_bytes, estimated_bytes)
            self._check_space(estimated_bytes)  # on some file systems, a deletion frees less than the file's size
        except NoSpaceError:
            if exists(kept):
                self._damaged = _DamagedFiles.SET_ASIDE
                with suppress(OSError):  # the disk is completely full, which the caller reports
                    replace_file(kept / _WAITING, b"")
            raise
        if exists(kept / _WAITING):
            (kept / _WAITING).unlink()
            fsync_dir(kept)

    def _check_space(self, estimated_bytes: int | None, deletable_bytes: int = 0) -> None:
        if estimated_bytes is not None:
            needed_bytes = estimated_bytes + RESERVE_BYTES - deletable_bytes
            check_space(self._path, self._free_bytes(), needed_bytes, "the repaired state")

    def _keep_or_delete(self, snapshot_bytes: int, estimated_bytes: int | None) -> None:
        """Keep the damaged files if the new state has space to grow, or would not even fit without them."""
        kept = self._path / KEPT
        kept_bytes = sum(file.stat().st_size for file in matching(kept, "**/*") if is_file(file))
        self._check_space(estimated_bytes, kept_bytes)
        # A store can be several times as large as its snapshot, and the old one shows how much. An interruption may mean
        # that this estimate was too low, so the second attempt needs a wide margin.
        margin = 4 if self._damaged is _DamagedFiles.IN_THE_WAY else 1
        needed_bytes = margin * (snapshot_bytes + max(snapshot_bytes, kept_bytes))
        if self._resources.host.system.free_bytes(self._path) < max(needed_bytes, estimated_bytes or 0) + RESERVE_BYTES:
            self._give_up_kept()
        else:
            self._log.info("damaged_files_kept", path=str(kept), next_step="delete them when they are no longer needed")
        fsync_dir(self._path)

    def _give_up_kept(self) -> None:
        self._damaged = _DamagedFiles.DELETED
        self._delete_kept()
        self._log.warning("damaged_files_deleted", reason="the disk has no space for them")
