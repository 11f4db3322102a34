"""Random deployments of a store with `backup_restore`, second by second, against an archive in memory.

The claims, the choice of a folder and the expiry of folders are the real code. A store is only the list of its writes.
"""

import io
from copy import deepcopy
from dataclasses import dataclass
from itertools import count
from random import Random
from types import SimpleNamespace
from unittest.mock import Mock

import trio

from trimaran.node import WriteGate
from trimaran_backup import returning
from trimaran_backup.catalog import Catalog
from trimaran_backup.claims import Root
from trimaran_backup.destination import listing
from trimaran_backup.errors import ArchiveError, UnusableError
from trimaran_backup.files import write_head, write_note
from trimaran_backup.latest import latest_folder
from trimaran_backup.names import AGES, ArchiveFile, FileKind, FolderName
from trimaran_backup.ownership import HEARTBEAT_S, SILENCE_S, YIELD_S, Ownership, Verdict
from trimaran_backup.run import Position
from trimaran_backup.superseded import delete_superseded
from trimaran_backup.tenure import RestoredFrom, Tenure, TenureState
from trimaran_support.journal import Point

#: `rollback` starts an old disk again, and `copy` duplicates one.
ORDERLY = ("start", "stop", "stop", "rollback", "copy")
#: The standbys that are running reach their limit: they are forgotten workers, or their predecessors stop late.
LATE = ("start", "five minutes", "stop")
FAULTS = ("kill", "pause", "cut off", "outage")
RETENTION_S = 40


class Folder:
    """Implements Destination. `before` is called before each request, and may raise."""

    def __init__(self, files, before=lambda: None, path=""):
        self._files, self._before, self._path = files, before, path

    def __str__(self):
        return self._path

    def pages(self):
        self._before()
        inside = [path.removeprefix(self._path) for path in self._files if path.startswith(self._path)]
        yield {"".join(path.partition("/")[:2]): "" for path in inside}

    def folder(self, name):
        return Folder(self._files, self._before, self._path + name)

    def make(self):
        pass

    tidy = make

    def create(self, name):
        def commit():
            self._before()
            self._files[self._path + name] = b"".join(parts)

        parts = []
        return SimpleNamespace(write=parts.append, commit=commit, close=parts.clear)

    def open(self, name):
        self._before()
        if self._path + name not in self._files:
            raise UnusableError(name)
        return io.BytesIO(self._files[self._path + name])

    def delete(self, name):
        self._before()
        self._files.pop(self._path + name, None)


@dataclass
class Disk:
    tenure: Tenure
    cluster_id: int
    writes: list


class Container:
    def __init__(self, world, disk):
        self.world, self.disk, self.is_busy = world, disk, False
        self.paused_until = self.cut_off_until = self.settled_at = 0
        self.archive = Folder(world.files, self._before_request)
        self.ownership = None
        #: A shell only reads.
        self.writes = "five minutes" not in world.events or world.random.random() < 0.7
        #: Whether it has been a standby for five minutes.
        self.is_late = False
        #: Whether it has moved to a new folder. The warning about that folder then follows the one about its displacement.
        self._has_left_folder = False

    def _before_request(self):
        world = self.world
        if world.now < max(self.cut_off_until, world.outage_until):
            raise ArchiveError("unreachable")
        if world.random.random() < 0.05:  # so that claims race
            world.random.choice(world.running).tick()

    def _boot(self):
        if self.disk is not None and self.disk.tenure.state is not TenureState.DISPLACED:
            self.disk.tenure = self.disk.tenure._replace(is_yielding=False)
            self._own()
            try:
                if not returning.is_behind(self.ownership):
                    return
            except ArchiveError:
                return
        self.ownership = None
        self.disk = self._restored()
        self._own()

    def _restored(self, silent=""):
        world = self.world
        latest = latest_folder(self.archive, Root(listing(self.archive)), world.warnings.append)
        tenure, cluster_id = (
            Tenure(world.random.randbytes(4).hex(), TenureState.STANDBY, silent=silent),
            next(world.numbers),
        )
        if latest is None:
            return Disk(tenure, cluster_id, [])
        tip, writes = latest.tip, world.archived[latest.folder_id]
        source = RestoredFrom(
            latest.folder_id, tip.index, tip.revision, note=latest.restore_note(cluster_id, tip.revision)
        )
        return Disk(tenure._replace(source=source), cluster_id, writes[: tip.revision - 1])

    def _own(self):
        log = SimpleNamespace(warning=self._log, error=self._log)
        gate, disk = WriteGate(), self.disk
        self.ownership = Ownership(self.archive, disk.tenure, lambda each: setattr(disk, "tenure", each), log, gate)
        if disk.tenure.state is TenureState.STANDBY:
            gate.pause("standby")

    def _log(self, event, **values):
        self.world.warnings.append(f"{event} {self.disk.tenure.folder_id} {values}")

    @property
    def accepts_writes(self):
        return self.ownership is not None and self.ownership.gate.is_open

    def tick(self, *, is_last=False):
        if self.is_busy or self.world.now < self.paused_until:
            return
        self.is_busy = True
        try:
            self._step(is_last)
        except ArchiveError:
            pass
        except returning.UnrelatedError:  # its folder has expired
            self.disk = self.ownership = None
        finally:
            self.is_busy = False

    def _step(self, is_last):
        world = self.world
        if self.ownership is None:
            self._boot()
        ownership = self.ownership
        if self.disk.tenure.state is TenureState.STANDBY:
            self._stand_by()
            return
        if self.writes and self.accepts_writes and world.random.random() < 0.3:
            self.disk.writes.append(next(world.numbers))
            world.acknowledged.add(self.disk.writes[-1])
        if world.now >= self.settled_at + HEARTBEAT_S:
            ownership.settle(world.now)
            self.settled_at = world.now
        folder = self._upload()
        if ownership.is_current:
            world.owned_at = world.now
        if is_last and ownership.is_current:
            self._expire(folder)
            ownership.close(folder)

    def _stand_by(self):
        world, ownership = self.world, self.ownership
        if self.is_late:
            ownership.update(is_yielding=True)
        owned_at, swapped_at = world.owned_at, ownership.tenure.silent
        verdict = ownership.contend(world.now, has_waiting_write=self.writes)
        if self.is_late and verdict in (Verdict.CLAIMED, Verdict.OUTDATED) and ownership.pulse != swapped_at:
            world.late_takeovers += 1
            assert self.writes, "a forgotten shell has taken over"
            assert world.now >= owned_at + YIELD_S, "a forgotten worker has left a new container no time"
        if verdict is Verdict.CLAIMED:
            ownership.gate.open()
            self.is_late = False
        elif verdict is Verdict.OUTDATED:
            self.disk = self._restored(ownership.pulse)
            self._own()

    def _upload(self):
        world, disk, own = self.world, self.disk, self.disk.tenure.folder_id
        root = self.ownership.look()
        if (archived := world.archived.get(own, [])) != disk.writes[: len(archived)]:  # a copy has written there
            self.ownership.step_down()
            self.ownership.leave_folder(root, own := world.random.randbytes(4).hex())
            self._has_left_folder = True
        if (folder_name := root.folders.get(own)) is None:
            self.ownership.settle(world.now)
            folder_name = FolderName(
                max([0, *(each.number for each in root.folders.values())]) + 1, disk.cluster_id, own
            )
            if self._has_left_folder:
                self._log("backup_new_history")
        folder, revision = self.archive.folder(str(folder_name)), len(disk.writes) + 1
        tip = Point(revision, revision, world.now, 0)
        if len(world.archived.get(own, [])) != len(disk.writes) or own not in root.folders:
            self._before_request()
            world.files[f"{folder}{ArchiveFile(FileKind.SNAPSHOT, revision, tip, own)}"] = b""
            write_note(Folder(world.files, path=str(folder)), AGES, b"")
            world.archived[own] = list(disk.writes)
            write_head(Folder(world.files, path=str(folder)), ArchiveFile(FileKind.HEAD, next(world.numbers), tip, own))
        else:
            write_head(folder, ArchiveFile(FileKind.HEAD, next(world.numbers), tip, own))
        return folder

    def _expire(self, folder):
        async def in_thread(work):
            return work()

        world, reliable = self.world, Folder(self.world.files)
        ownership = SimpleNamespace(look=lambda: Root(listing(reliable)))
        run = Mock(
            in_thread=in_thread, destination=reliable, ownership=ownership, retention_s=RETENTION_S, review=trio.Event()
        )
        run.memory.ages.age_s.return_value = 2 * RETENTION_S
        catalog, before, folders = (
            Catalog.read(reliable.folder(str(folder))),
            world.next_restore(),
            ownership.look().folders,
        )
        trio.run(delete_superseded, run, Position(catalog.folder, self.disk.tenure.folder_id, catalog.tip), catalog)
        assert world.next_restore() == before, "the expiry has changed what the next start restores"
        for folder_id in folders.keys() - ownership.look().folders.keys():
            assert set(world.archived.pop(folder_id)) <= set(self.disk.writes), "the expiry has lost a write"
            world.expired += 1


class World:
    """`run` raises AssertionError if a promise is broken."""

    def __init__(self, seed, events):
        self.random, self.events, self.numbers = Random(seed), events, count(1)
        self.now, self.outage_until, self.expired, self.late_takeovers = 1000, 0, 0, 0
        #: When an owner last wrote its head.
        self.owned_at = 0
        self.files, self.archived, self.acknowledged, self.warnings = {}, {}, set(), []
        self.running, self._disks = [], []
        #: Events per second. A late standby takes over only after a quiet time.
        self._rate = 0.06 if "five minutes" in events else 0.15

    def next_restore(self):
        archive = Folder(self.files)
        try:
            latest = latest_folder(archive, Root(listing(archive)), lambda _: None)
        except ArchiveError as error:
            return str(error)
        return self.archived[latest.folder_id] if latest else []

    def run(self, seconds=300):
        for _ in range(seconds):
            self._second(may_happen=True)
        if not set(self.events) & set(FAULTS):
            self._check_writes_resume()
        self.now += 100
        while self.running:
            self._end(self.running[0], is_clean=True)
        self._check_end()

    def _second(self, *, may_happen):
        self.now += 1
        if may_happen and self.random.random() < self._rate:
            self._happen(self.random.choice(self.events))
        for each in self.random.sample(self.running, len(self.running)):
            each.tick()

    def _check_writes_resume(self):
        for _ in range(int(2 * (SILENCE_S + YIELD_S))):
            if any(each.accepts_writes for each in self.running) or not any(each.writes for each in self.running):
                return
            self._second(may_happen=False)
        raise AssertionError("a write waits forever")

    def _happen(self, event):
        random = self.random
        if event == "start" and len(self.running) < 3:
            self.running.append(Container(self, None))
        elif event == "rollback" and self._disks and len(self.running) < 3:
            self.running.append(Container(self, self._disks.pop(random.randrange(len(self._disks)))))
        elif event == "copy" and self._disks:
            self._disks.append(deepcopy(random.choice(self._disks)))
        elif event == "five minutes":
            for each in self.running:
                each.is_late = each.ownership is not None and each.disk.tenure.state is TenureState.STANDBY
        elif event == "outage":
            self.outage_until = self.now + random.randrange(40)
        elif self.running and event in ("stop", "kill"):
            self._end(random.choice(self.running), is_clean=event == "stop")
        elif self.running and event in ("pause", "cut off"):
            attribute = "paused_until" if event == "pause" else "cut_off_until"
            setattr(random.choice(self.running), attribute, self.now + random.randrange(60))

    def _end(self, container, *, is_clean):
        if is_clean:
            container.tick(is_last=True)
        self.running.remove(container)
        self._disks += [container.disk] if container.disk else []

    def _check_end(self):
        archive = Folder(self.files)
        latest = latest_folder(archive, Root(listing(archive)), self.warnings.append)
        restored = set(self.archived[latest.folder_id] if latest else [])
        if not set(self.events) & set(FAULTS):
            assert self.acknowledged <= restored, "an acknowledged write is lost"
        reported = {write for name, writes in self.archived.items() for write in writes if name in str(self.warnings)}
        assert {write for each in self.archived.values() for write in each} <= restored | reported, "a loss is silent"
