"""What each fault of a remote program does. Its `detail` names the program; plan.py draws it."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final

from trimaran_testing.sim.plan_types import Fault
from trimaran_testing.sim.process import Process
from trimaran_testing.sim.programs.machine import Machine
from trimaran_testing.sim.programs.plan import RESET_STREAMS
from trimaran_testing.sim.programs.program import NO_CALL

if TYPE_CHECKING:
    from trimaran_testing.sim.world import World

#: The names of the calls that wait for other programs have one of these words.
_WAITS: Final = ("acquire", "enter", "take")
_WAITING_US: Final = 200_000


class ProgramFaults:
    """A fault does nothing if its program has not started, or was removed from the plan."""

    def __init__(self, world: World, machines: Mapping[str, Machine]) -> None:
        self._world = world
        self._machines = machines
        self._kinds: Mapping[str, Callable[[Machine, Fault], None]] = {
            "stalled requests": self._stall,
            "stalled responses": self._stall,
            "slow responses": self._setting("slow_us"),
            "lost responses": self._setting("loses_responses"),
            "slow lookups": self._setting("lookup_us"),
            "broken streams": lambda machine, _: machine.route.break_all(),
            "silent streams": self._silence,
            RESET_STREAMS: self._setting("reset_percent"),
            "distance": lambda machine, fault: machine.route.set_distance(fault.value),
            "follower pauses at request": self._pause_at_request,
            "follower pauses during call": self._pause_during_call,
            "paused program": self._pause,
            "killed program": self._kill,
            "program's wall clock": lambda machine, fault: setattr(machine, "wall_offset_s", fault.value),
        }

    def by_kind(self) -> dict[str, Callable[[Fault], None]]:
        return dict.fromkeys(self._kinds, self._begin)

    def _begin(self, fault: Fault) -> None:
        if machine := self._machines.get(fault.detail):
            self._kinds[fault.kind](machine, fault)

    def _setting(self, name: str) -> Callable[[Machine, Fault], None]:
        def begin(machine: Machine, fault: Fault) -> None:
            setattr(machine.route, name, fault.value)
            self._world.loop.at(fault.until_us, setattr, machine.route, name, 0)

        return begin

    def _stall(self, machine: Machine, fault: Fault) -> None:
        """On the way to one member, or to all."""
        stall = fault.kind == "stalled requests", self._world.host_at(fault.members[0]).address if fault.members else ""
        machine.route.stalled.append(stall)
        self._world.loop.at(fault.until_us, machine.route.end_stall, stall)

    def _silence(self, machine: Machine, _fault: Fault) -> None:
        machine.route.forget_all()
        machine.silenced_us = self._world.loop.now_us

    def _pause_at_request(self, machine: Machine, fault: Fault) -> None:
        """A follower pauses before it reads the first request of the program's next work."""

        def pause(address: str) -> None:
            if not self._pause_follower(fault, address):
                self._pause_at_request(machine, fault)

        if machine.program is not None and self._world.loop.now_us < fault.until_us:
            machine.program.before_work.append(partial(setattr, machine.route, "on_request", pause))

    def _pause_during_call(self, machine: Machine, fault: Fault) -> None:
        """A follower pauses once a call has waited there for another program."""
        loop = self._world.loop
        what, began_us = machine.program.call if machine.program else NO_CALL
        is_waiting = any(word in what for word in _WAITS) and loop.now_us >= began_us + _WAITING_US
        address = machine.route.first_called(began_us) if is_waiting else None
        if not (address and self._pause_follower(fault, address)) and loop.now_us < fault.until_us:
            loop.after(_WAITING_US, self._pause_during_call, machine, fault)

    def _pause_follower(self, fault: Fault, address: str) -> bool:
        """For `value` microseconds, or until the fault ends. Unlike a leader, it can still get its writes committed."""
        loop, host = self._world.loop, self._world.network.machines[address]
        if not host.serving or self._world.leader() in (None, host) or loop.now_us >= fault.until_us:
            return False
        self._world.trace("pauses", host)
        host.pause()
        loop.at(min(fault.until_us, loop.now_us + fault.value), _resume, host.process)
        return True

    def _pause(self, machine: Machine, fault: Fault) -> None:
        machine.process.paused = True
        self._world.loop.at(fault.until_us, _resume, machine.process)

    def _kill(self, machine: Machine, fault: Fault) -> None:
        if machine.process.alive:
            machine.kill()
            self._world.loop.at(fault.until_us, machine.start)


def _resume(process: Process) -> None:
    if process.alive and process.paused:
        process.resume()
