"""No alarm is raised without its cause.

NOSPACE needs a store that would reach the quota with all the writes that may still be applied. CORRUPT needs a comparison
that has blamed the member; damage.py checks that blame. An operator may raise either.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from trimaran.api import messages as pb
from trimaran.mvcc.batch import WriteBatch
from trimaran.state import meta
from trimaran.state.cost import KV_OVERHEAD
from trimaran_testing.sim.violation import Violation

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host
    from trimaran_testing.sim.world import World

CAUSED: Final = "alarm: has a cause"
#: What an entry may count besides its own bytes: the clients' transactions have up to two puts.
_OVERHEAD_BYTES: Final = 2 * KV_OVERHEAD


class _Save(NamedTuple):
    """The applied index in a batch. Just before it: the bytes in use, and the number of proposals that had failed."""

    applied: int
    stored_bytes: int
    failed: int


class AlarmCauses:
    def __init__(self, world: World) -> None:
        self._world = world
        #: The alarms that have had a cause, as (type, member). A member that lags may still apply a disarmed alarm.
        self._caused: set[tuple[int, int]] = set()
        #: By member, its last two saves. Reading its state instead would run into the faults of its disk.
        self._saves: dict[Host, list[_Save]] = {}

    def requested(self, message: bytes) -> None:
        """An operator has sent this AlarmRequest."""
        request = pb.AlarmRequest.FromString(message)
        if request.action == pb.AlarmRequest.ACTIVATE:
            self._caused.add((request.alarm, request.memberID))

    def saves(self, host: Host, batch: WriteBatch) -> None:
        """The member learns its new size only after the save."""
        applied = batch.pairs.get(meta.BUCKET, {}).get(meta.APPLIED_KEY)
        if applied and host.running and host.member.config.quota_bytes == self._world.weather.quota_bytes:
            now = _Save(meta.decode_applied(applied)[0], _stored_bytes(host), host.member.metrics.proposals_failed)
            self._saves[host] = [*self._saves.get(host, ())[-1:], now]

    def started(self, host: Host) -> None:
        self._saves[host] = [_Save(host.member.machine.applied_index, 0, 0)]

    def logged(self, host: Host, event: str, values: Mapping[str, Any]) -> None:
        if event == "no_space":
            self._check_space(host)
            self._caused.add((pb.AlarmType.NOSPACE, host.id))
        elif event == "members_differ":
            self._caused.update((pb.AlarmType.CORRUPT, int(member, 16)) for member in values["corrupt"] or ["0"])

    def applied(self, host: Host) -> None:
        alarms = host.member.machine.alarms
        for alarm, member in alarms.active() if alarms.no_space or alarms.corrupt else ():
            if (alarm, member) not in self._caused:
                raise Violation(CAUSED, f"{host} has the alarm {pb.AlarmType.Name(alarm)} of member {member:x}")

    def _check_space(self, host: Host) -> None:
        world, member, saves = self._world, host.member, self._saves[host]
        failed = member.metrics.proposals_failed - saves[0].failed
        stored = max(_stored_bytes(host), *(save.stored_bytes for save in saves))
        refused = (world.weather.value_bytes or member.config.max_request_bytes) + _OVERHEAD_BYTES
        coming = refused + _unsaved_bytes(host, saves[0].applied, refused)
        # Damage or a repair may have changed the stored size behind the member's back.
        if stored + coming < member.config.quota_bytes and not world.damage.is_impaired(host):
            raise Violation(
                CAUSED,
                f"{host} raises NOSPACE with {stored} bytes stored and at most {coming} to come, and a quota of "
                f"{member.config.quota_bytes}; {failed} of its recent proposals have failed",
            )


def _stored_bytes(host: Host) -> int:
    """A member of a shared log that has no cache keeps its state in memory."""
    store = host.store or host.node.replica.stores.state
    return store.size().in_use


def _unsaved_bytes(host: Host, saved_index: int, entry_bytes_max: int) -> int:
    """The bytes of its proposals, and of the entries that its state store lacks. A write may count as both."""
    queues, log = host.member.queues(), host.member.consensus
    proposed_bytes = queues["proposal_bytes"][0] + queues["proposals"][0] * _OVERHEAD_BYTES
    if log is None:  # a member of a shared log keeps no entries
        if host.store is None and (applied := host.node.replica.stores.state.get(meta.BUCKET, meta.APPLIED_KEY)):
            saved_index = meta.decode_applied(applied)[0]
        return proposed_bytes + (host.member.order.commit - saved_index) * entry_bytes_max
    entries = log.tail(max(saved_index, log.first_index - 1), log.last_index)
    return proposed_bytes + sum(len(entry.data) + _OVERHEAD_BYTES for entry in entries)
