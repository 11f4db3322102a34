"""Damages the data of members, within the fault model, and checks that only damaged members are blamed or repaired.

The model: at any time, a minority of the voters is damaged or has lost data. A member counts until its state is replaced,
even if nothing has read the damage, or if later writes have removed it.
A fault begins by copying the member's data, and strikes at its `until_us`. It does nothing if the model forbids it.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing, suppress
from dataclasses import dataclass
from random import Random
from typing import TYPE_CHECKING, Any, Final

from trimaran.api import messages as pb
from trimaran.file_status import exists
from trimaran.hooks.storage import StorageError
from trimaran.state import auth
from trimaran_testing.sim.disk import Rows
from trimaran_testing.sim.loop import SECOND_US
from trimaran_testing.sim.plan_types import MALFORMED, STOPPED, Fault
from trimaran_testing.sim.reign import Absence
from trimaran_testing.sim.violation import Violation
from trimaran_testing.sim.wrong_bytes import WrongBytes, read_rows, write_rows

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host, SavedVolume
    from trimaran_testing.sim.world import World

#: A comparison that began before a member's state was replaced may end this much later.
_LATE_BLAME_US: Final = 10 * SECOND_US
#: The name of a user or role, and the ID and TTL of a lease, that only one member has. No client uses them.
_STRAY: Final = "stray"
_STRAY_LEASE: Final = 999_999_999


@dataclass(slots=True)
class _Condition:
    """Of one machine.

    Attributes:
        is_damaged: its state may be wrong. `is_diverged`: in a way that only a comparison can find.
        must_be_replaced: it may refuse to run with this volume.
        is_repairing: it has reported damage, and no repair since.
        replaced_us: when its last damaged state was replaced.
    """

    is_damaged: bool = False
    is_diverged: bool = False
    must_be_replaced: bool = False
    is_repairing: bool = False
    replaced_us: int = -_LATE_BLAME_US


class Damage:
    def __init__(self, world: World) -> None:
        self._world = world
        self._conditions: dict[Host, _Condition] = {}
        self._leaving: dict[Host, None] = {}

    def _of(self, host: Host) -> _Condition:
        return self._conditions.setdefault(host, _Condition())

    # The fault model.

    def is_impaired(self, host: Host) -> bool:
        condition = self._of(host)
        return condition.is_damaged or condition.is_repairing or condition.must_be_replaced

    def allows_loss(self, victim: Host) -> bool:
        """Whether the other faults may take this member's data."""
        return not any(map(self.is_impaired, self._world.present)) or self._is_minority(victim)

    def allows_removal(self, victim: Host) -> bool:
        """If so, it no longer counts as a voter: the request may take effect at any later time.

        An operator may rely on the leader to refuse it, if the leader must already know about all the damage.
        """
        missing = self._world.observer.missing()
        is_hidden = any(
            self.is_impaired(host) and missing.get(host.id) is not Absence.REPAIRING for host in self._world.present
        )
        if is_hidden and not self._is_minority(without=victim):
            return False
        self._leaving[victim] = None
        return True

    def _is_minority(self, victim: Host | None = None, *, without: Host | None = None) -> bool:
        hosts = [host for host in self._world.hosts if not host.gone or host.lost_log is not None]
        impaired = [host for host in hosts if host is victim or host.lost_log is not None or self.is_impaired(host)]
        healthy = [host for host in hosts if host not in (*impaired, *self._leaving, without) and _is_voter(host)]
        return len(impaired) < len(healthy)

    def _allows(self, host: Host) -> bool:
        return host.has_checksums and host.store is not None and host.lost_log is None and self._is_minority(host)

    def _allows_replacement(self, host: Host) -> bool:
        auto_join = self._world.auto_join
        return self._allows(host) and (auto_join is None or auto_join.survives_loss_of(host))

    def _is_settled(self) -> bool:
        """Whether there is no fault, and no member needs a snapshot."""
        world, leader = self._world, self._world.leader()
        if leader is None or world.calm_since_us is None or len(leader.member.machine.members) < len(world.present):
            return False
        first_index = leader.consensus.first_index
        return all(
            host.in_service and not self.is_impaired(host) and host.consensus.last_index + 1 >= first_index
            for host in world.present
        )

    def _target(self, fault: Fault) -> Host:
        """The planned member, or one that is damaged already if there is no room for another."""
        planned = self._world.host_at(fault.members[0])
        damaged = [host for host in self._world.present if self._of(host).is_damaged]
        return damaged[0] if damaged and not self._is_minority(planned) else planned

    def _keys(self) -> bytes:
        key_file = self._world.features.key_file
        return key_file.read_bytes() if exists(key_file) else b""

    def _struck(self, host: Host, what: str, *, stops: bool) -> None:
        self._world.trace("is damaged:", host, what)
        if stops:
            self._world.crashed(host, "with its damage")

    # The state.

    def wrong_bytes(self, fault: Fault) -> None:
        """Also for an older copy of the state."""
        host = self._target(fault)
        if host.store is not None and self._allows(host):
            older = None if self._of(host).is_damaged else read_rows(host.store)
            self._world.loop.at(fault.until_us, self._change_state, fault, host, older, self._origin(host))

    def _origin(self, host: Host) -> tuple[object, ...]:
        """A copy is of no use to another member, or once the operator has removed its encryption key."""
        return host.id, host.disk, self._keys(), self._world.is_rotating_keys

    def _change_state(self, fault: Fault, host: Host, older: Rows | None, origin: tuple[object, ...]) -> None:
        if host.store is None or not self._allows(host):
            return
        if fault.detail == MALFORMED:
            if not host.disk.has_state_files:
                return
            host.storage_faults.is_state_malformed, what = True, MALFORMED
        elif fault.kind == "older state":
            if older is None or origin != self._origin(host) or self._world.is_rotating_keys:
                return
            write_rows(host.store, older)
            what = fault.kind
        else:
            rows, random = read_rows(host.store), Random(f"damage {self._world.plan.seed} {fault.number}")
            if not (place := WrongBytes(rows, older or Rows(), random).make(fault.detail)):
                return
            write_rows(host.store, rows)
            what = f"{fault.detail}: {place}"
        self._of(host).is_damaged = True
        self._struck(host, what, stops=fault.value == STOPPED)

    def diverge(self, fault: Fault) -> None:
        """As a bug would. Only without other faults: a snapshot would copy the difference before any comparison."""
        host = self._world.host_at(fault.members[0])
        if self._is_settled() and self._allows(host):
            condition = self._of(host)
            condition.is_damaged = condition.is_diverged = True
            self._struck(host, f"a stray {fault.detail}", stops=False)
            host.enter(host.life, _add_stray, host, fault.detail)

    # The log.

    def malformed_log(self, fault: Fault) -> None:
        host = self._target(fault)
        if self._allows_replacement(host):
            host.storage_faults.is_log_malformed = self._of(host).must_be_replaced = True
            self._struck(host, fault.kind, stops=True)

    def older_data(self, fault: Fault) -> None:
        host = self._world.host_at(fault.members[0])
        if self._allows(host) and not self.is_impaired(host):
            self._world.loop.at(fault.until_us, self._roll_back, host, host.save_volume(), self._origin(host))

    def _roll_back(self, host: Host, saved: SavedVolume, origin: tuple[object, ...]) -> None:
        """Only a follower, without other faults: a rollback goes unnoticed if its witnesses restart meanwhile."""
        world = self._world
        is_usable = origin == self._origin(host) and not world.is_rotating_keys
        if is_usable and self._is_settled() and host is not world.leader() and self._allows_replacement(host):
            self._of(host).must_be_replaced = True
            self._struck(host, "older data", stops=True)
            host.restore_volume(saved)
            world.disturbed()

    # The members' reactions.

    def must_be_replaced(self, host: Host) -> bool:
        return self._of(host).must_be_replaced

    def volume_replaced(self, host: Host) -> None:
        self._conditions[host] = _Condition(replaced_us=self._of(host).replaced_us)

    def state_replaced(self, host: Host) -> None:
        condition = self._of(host)
        if condition.is_damaged:
            condition.is_damaged = condition.is_diverged = False
            condition.replaced_us = self._world.loop.now_us

    def logged(self, host: Host, event: str, values: Mapping[str, Any]) -> None:
        if event == "members_differ":
            self._check_blame(host, values)
        elif event == "state_damaged":
            if not self._may_be_blamed(host):
                raise Violation("only damage is repaired", f"{host} is healthy, but logs {event}: {values}")
            if not self._of(host).is_repairing:
                self._world.disturbed()
            self._of(host).is_repairing = True
        elif event == "repair_fetched":  # after a full disk, a repair backs off until well into the quiet
            self._world.disturbed()
        elif event == "repair_finished":
            self._of(host).is_repairing = False

    def _may_be_blamed(self, host: Host) -> bool:
        condition = self._of(host)
        is_recent = self._world.loop.now_us < condition.replaced_us + _LATE_BLAME_US
        return condition.is_damaged or condition.is_repairing or is_recent

    def _check_blame(self, judge: Host, values: Mapping[str, Any]) -> None:
        suspects = {f"{host.id:x}" for host in self._world.hosts if self._may_be_blamed(host)}
        blamed, revision = values["corrupt"], values["revision"]
        if not suspects:
            raise Violation("equal hashes", f"{blamed or 'members'} differ at revision {revision}, without damage")
        if not blamed or not suspects.issuperset(blamed):
            raise Violation(
                "only damage is repaired",
                f"{judge} blames {blamed or 'no member'} at revision {revision}; the damaged ones are {sorted(suspects)}",
            )

    def check_compared(self) -> None:
        """Call at the end of a quiet."""
        for host in self._world.present:
            if self._of(host).is_diverged:
                raise Violation("equal hashes", f"{host} differs from the others, and no comparison has repaired it")

    def read_everything(self) -> None:
        """Make damaged members read their whole state, as a backup would. Until then, damage may go unnoticed."""
        for host in self._world.present:
            if self._of(host).is_damaged and host.running and not host.is_repairing:  # it may not serve yet
                host.enter(host.life, _read_everything, host)


def _is_voter(host: Host) -> bool:
    return host.has_member and host.id in host.member.machine.members and not host.member.is_learner


def _read_everything(host: Host) -> None:
    with suppress(StorageError), closing(host.node.replica.stores.state.snapshot()) as snapshot:
        for bucket in snapshot.buckets():
            list(snapshot.scan(bucket))
        list(snapshot.revisions())


def _add_stray(host: Host, kind: str) -> None:
    """Without changing the auth revision, which would make the member refuse entries."""
    machine, name = host.member.machine, _STRAY.encode()
    batch = machine.store.batch
    if kind == "lease":
        machine.lessor.grant(_STRAY_LEASE, _STRAY_LEASE, batch)
    elif kind == "user":
        user = pb.User(name=name).SerializeToString()
        machine.auth.load((), [(name, user)], ())
        batch.put(auth.USERS_BUCKET, name, user)
    else:
        role = pb.Role(name=name).SerializeToString()
        machine.auth.load((), (), [(name, role)])
        batch.put(auth.ROLES_BUCKET, name, role)
    host.node.replica.flush_state()
