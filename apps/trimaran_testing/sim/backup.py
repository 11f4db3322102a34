"""Continuous backup in a run: its task, the faults of its destination, and what the archive promises.

The expected states are taken from the running members, so they do not depend on the replay that is being checked.
"""

from __future__ import annotations

from collections import deque
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from operator import attrgetter
from random import Random
from typing import TYPE_CHECKING, Any, Final

import trio

from trimaran.client import Client
from trimaran.hooks.storage import StorageOptions
from trimaran.hooks.tasks import Task, TaskOptions
from trimaran.mvcc.pace import to_end
from trimaran.state.machine import Machine
from trimaran.state.mark import take_mark
from trimaran_backup import trimaran_tasks
from trimaran_backup.archiver import Archiver
from trimaran_backup.catalog import Catalog, Finding, catalogs, is_archive
from trimaran_backup.destination import listing
from trimaran_backup.errors import ArchiveError
from trimaran_backup.inspection import Inspector, no_progress
from trimaran_backup.names import ArchiveFile
from trimaran_backup.ranges import Range, Target
from trimaran_backup.replay import rebuilt
from trimaran_cipher.cipher import KEY_BYTES, Key
from trimaran_cipher.key_file import KeyFile, write_key_file
from trimaran_encrypted import Keyring
from trimaran_testing.sim.destination import Bucket, Folder, SimulatedEnvironment
from trimaran_testing.sim.leases import DRIFT
from trimaran_testing.sim.loop import SECOND_US
from trimaran_testing.sim.plan_types import Fault
from trimaran_testing.sim.violation import Violation

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host
    from trimaran_testing.sim.world import World

EXACT: Final = "backup: exact"
RETAINED: Final = "backup: retained"
CURRENT: Final = "backup: current"
#: The task ends this long before the run, whose last checks need idle members.
_END_US: Final = 2 * SECOND_US
#: By then the archive must have what was applied this long before the end of the run.
_CURRENT_US: Final = 5 * SECOND_US
#: Points of each kind that are restored from a range in one check.
_SAMPLES: Final = 2


class Backup:
    def __init__(self, world: World) -> None:
        self._world = world
        self._random = random = Random(f"backup {world.plan.seed}")
        self._bucket = Bucket(world.loop, random, self._check_deletion)
        self._archive = Folder(self._bucket, is_reliable=True)
        self._retention_s = random.choice((2.0, 6.0, 15.0))
        self._snapshot_interval_s = random.choice((2.0, 4.0))
        self._end_us = world.plan.settings.seconds * SECOND_US
        #: By log index: the revision, and a digest of all but the keys. Members do not pause at every index.
        self._states: dict[int, tuple[int, int]] = {}
        #: When each entry was first applied, from index 1.
        self._applied_us: list[int] = []
        #: A lone member also expires files by their dates, and tolerates only one jump of its clock.
        self._has_jumps = sum(fault.kind == "wall clock" for fault in world.plan.faults) > 1
        self._may_expire_early = False
        #: By path: the content that a fault has left.
        self._damaged: dict[str, bytes] = {}
        self._key_file = world.folder / "backup-keys"
        self._keys: Keyring | None = None
        if world.plan.features.encrypted or "encrypted" in world.plan.settings.wrappers:
            key = Key(random.randbytes(KEY_BYTES))
            write_key_file(self._key_file, KeyFile(key, (key,)))
            self._keys = Keyring(self._key_file)
        world.loop.at(self._end_us - _END_US - 1, self.check_current)  # the task's last upload would hide a stall

    # The task.

    def added_to(self, settings: dict[str, Any], host: Host) -> dict[str, Any]:
        """Return `settings`, which are fields of NodeConfig, with the backup task added."""
        options = {"url": "simulated", "interval_s": 1.0, "key_file": "" if self._keys is None else str(self._key_file)}
        options |= {"retention_s": self._retention_s, "snapshot_interval_s": self._snapshot_interval_s}
        plugin = replace(trimaran_tasks(), open=partial(self._open, host))
        return settings | {"tasks": (plugin,), "plugin_options": settings["plugin_options"] | {"tasks.backup": options}}

    def _open(self, host: Host, options: TaskOptions) -> Task:
        return partial(self._until_the_end, Archiver(options, SimulatedEnvironment(host, self._bucket)))

    async def _until_the_end(self, archiver: Archiver, client: Client) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(archiver, client)
            while (left_us := self._end_us - _END_US - self._world.loop.now_us) > 0:  # noqa: ASYNC110 - its clock drifts
                await trio.sleep(min(left_us / SECOND_US, 5.0))
            nursery.cancel_scope.cancel()

    # Faults.

    def disturb(self, fault: Fault) -> None:
        bucket, random = self._bucket, self._random
        # No order of steps protects against the loss of a snapshot just after it was verified.
        paths = [path for path in bucket.files if "-snapshot-" not in path or path not in bucket.opened]
        paths = [path for path in paths if "-changes-" not in path or fault.value]
        if not fault.detail.endswith("a file"):
            bucket.fault = fault.detail
            self._world.loop.at(fault.until_us, setattr, bucket, "fault", "")
        elif paths:
            path = random.choice(paths)
            self._world.trace(fault.detail, None, path)
            data = bucket.files.pop(path)
            if fault.detail.startswith("damages"):
                at = random.randrange(len(data))
                bucket.files[path] = self._damaged[path] = data[:at] + bytes([(data[at] + 1) % 256]) + data[at + 1 :]

    # The retention is never shortened.

    def applied(self, host: Host) -> None:
        machine = host.member.machine
        index = machine.applied_index
        self._may_expire_early |= self._has_jumps and host.member.is_alone
        self._applied_us += [self._world.loop.now_us] * (index - len(self._applied_us))
        if index not in self._states and not self._world.damage.is_impaired(host):
            self._states[index] = _summary(machine)

    def _check_deletion(self, path: str) -> None:
        if self._may_expire_early:
            return
        folder, _, name = path.partition("/")
        catalog, files = Catalog.read(self._archive.folder(folder + "/")), self._bucket.files
        damaged = [each.partition("/")[2] for each, data in self._damaged.items() if files.get(each) is data]
        lost = _indexes_without(catalog, damaged) - _indexes_without(catalog, [*damaged, name])
        now_us = self._world.loop.now_us
        # A state lasts until the next entry is applied.
        ended_us = [*self._applied_us, now_us][max(lost)] if lost else None
        if ended_us is not None and now_us - ended_us < self._retention_s * SECOND_US * (1 - DRIFT):
            text = f"deleting {path} loses the state at {ended_us / SECOND_US:.3f}, within {self._retention_s:g} s"
            self._world.loop.fail(Violation(RETAINED, text))

    # Each point that the archive offers is a state that the cluster had.

    def check_points(self) -> None:
        try:
            for catalog in self._catalogs():
                verified = Inspector(catalog, self._keys, accepts_plain=True, ahead=0).verify_all()
                for target in (target for each in verified.ranges for target in self._targets(verified, each)):
                    self._check_point(catalog, target)
        except ArchiveError as error:
            raise Violation(EXACT, f"a point that the archive offers is refused: {error}") from error

    def _catalogs(self) -> list[Catalog]:
        return catalogs(self._archive) if is_archive(listing(self._archive)) else []

    def _targets(self, catalog: Catalog, covered: Range) -> list[Target]:
        start, end, random = covered.start, covered.end, self._random
        known = [index for index in self._states if start.index <= index <= end.index]
        targets = [Target(log_index=each) for each in (end.index, *random.sample(known, min(len(known), _SAMPLES)))]
        targets += [Target(revision=random.randint(start.revision, end.revision)) for _ in range(_SAMPLES)]
        seconds = [random.choice([*covered.snapshots, *covered.changes]).end.second for _ in range(_SAMPLES)]
        times = [Target(second=each) for each in seconds if not catalog.doubt_about(each)]
        return targets + [each for each in times if each.is_within(start, end)]

    def _check_point(self, catalog: Catalog, target: Target) -> None:
        open_state = self._world.plugins.storage("memory").open_state
        assert open_state is not None
        inspector, options = Inspector(catalog, self._keys, ahead=0), StorageOptions(self._world.folder)
        with rebuilt(inspector, target, lambda: nullcontext(open_state(options)), no_progress) as found:
            machine = Machine(found.state)
            deque(machine.load_slices(), maxlen=0)
            summary, keys = _summary(machine), list(machine.store.range(b"\0", b"\0").kvs)
        revision, index = machine.store.revision, machine.applied_index
        if target.revision not in (None, revision) or target.log_index not in (None, index):
            raise Violation(EXACT, f"{target} restores revision {revision}, at index {index}")
        expected = self._states.get(index, summary)
        is_inside_entry = target.revision is not None and revision < expected[0]
        if (expected != summary and not is_inside_entry) or self._keys_at(revision) not in (None, keys):
            raise Violation(EXACT, f"{target} restores a state that the cluster did not have at index {index}")

    def _keys_at(self, revision: int) -> list[bytes] | None:
        """Return the encoded KeyValues at `revision`; None if some revision up to it has not been observed."""
        records = sorted(
            (each for each in self._world.observer.stored if each.main <= revision), key=attrgetter("position")
        )
        if len({each.main for each in records}) < revision - 1:
            return None
        latest = {each.key: each for each in records}
        return [each.wire for _, each in sorted(latest.items()) if not each.tombstone]

    # Without faults, the archive catches up.

    def check_current(self) -> None:
        index = sum(at_us < self._end_us - _CURRENT_US for at_us in self._applied_us)
        reached = max((each.end.index for catalog in self._catalogs() for each in catalog.ranges), default=0)
        if reached < index:
            raise Violation(CURRENT, f"the archive reaches entry {reached} of {index} after a long time without faults")


def _summary(machine: Machine) -> tuple[int, int]:
    mark = take_mark(machine.store, machine.lessor, machine.auth, machine.members, machine.alarms)
    return mark.revision, to_end(mark.digest())


def _indexes_without(catalog: Catalog, names: list[str]) -> set[int]:
    findings = {file: Finding("unusable") for file in filter(None, map(ArchiveFile.parse, names))}
    ranges = catalog.with_findings(findings).ranges
    return {index for each in ranges for index in range(each.start.index, each.end.index + 1)}
