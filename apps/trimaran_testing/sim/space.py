"""Large writes that fill a small quota, and the operator who frees the space afterwards."""

from __future__ import annotations

from itertools import count
from random import Random
from typing import TYPE_CHECKING, Final

from trimaran.api import messages as pb
from trimaran_client.data.requests import Delete, Put
from trimaran_testing.sim.access import APP
from trimaran_testing.sim.clients import Administrator
from trimaran_testing.sim.loop import SECOND_US
from trimaran_testing.sim.plan_types import Fault
from trimaran_testing.sim.rpc import Compact
from trimaran_testing.sim.violation import Violation

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host
    from trimaran_testing.sim.world import World

#: The client numbers of the writer and the operator.
_WRITER, _OPERATOR = 5_000, 5_001
#: The range of the large values, which no other client writes.
_FIRST_KEY, _END_KEY = b"big/", b"big0"
_KEYS: Final = 4
_STEP_US: Final = SECOND_US // 2


class Space:
    def __init__(self, world: World) -> None:
        self._world = world
        self._random = Random(f"space {world.plan.seed}")
        self._serials = count()

    def write(self, fault: Fault) -> None:
        """A write every `value` microseconds, whatever the responses are: to the given member, or to any that serves."""
        world, serial = self._world, next(self._serials)
        serving = [host for host in world.present if host.serving]
        if serving:
            host = serving[fault.members[0] % len(serving)] if fault.members else self._random.choice(serving)
            value = (b"%d." % serial).ljust(world.weather.value_bytes, b"v")
            Administrator(world, _WRITER).record(host, Put(b"%s%d" % (_FIRST_KEY, serial % _KEYS), value), APP)
        if world.loop.now_us + fault.value < fault.until_us:
            world.loop.after(fault.value, self.write, fault)

    def free(self) -> None:
        """Call when a calm begins. Follows docs/troubleshooting.md: delete, compact, and disarm."""
        if self._world.weather.quota_bytes:
            self._world.loop.after(_STEP_US, self._step, self._world.heals)

    def _step(self, heals: int) -> None:
        world, leader = self._world, self._world.leader()
        if world.heals != heals or world.calm_since_us is None or world.is_resting:
            return
        world.loop.after(_STEP_US, self._step, heals)
        if leader is None or not leader.in_service:
            return
        operator, member = Administrator(world, _OPERATOR), leader.member
        if member.used_bytes > world.weather.quota_bytes // 2:
            operator.record(leader, Delete(_FIRST_KEY, _END_KEY), APP)
            operator.record(leader, Compact(member.store.revision))
        elif world.weather.keeps_history and not world.weather.disarms:
            for alarm, owner in member.machine.alarms.active(pb.AlarmType.NOSPACE):
                request = pb.AlarmRequest(action=pb.AlarmRequest.DEACTIVATE, memberID=owner, alarm=alarm)
                operator.ask(leader, "/etcdserverpb.Maintenance/Alarm", request)

    def check_freed(self, host: Host) -> None:
        if self._world.weather.quota_bytes and host.member.machine.alarms.no_space:
            raise Violation("liveness", f"{host} still has a NOSPACE alarm, with {host.member.used_bytes} bytes in use")
