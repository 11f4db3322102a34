"""All programs of a run: starts them, inspects them when their work is done, and runs their final checks.

A remote program has a machine of its own. An embedded one runs in each life of its member's node.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from itertools import count
from typing import TYPE_CHECKING, Any, Final, TypeVar

import trio

from trimaran.runtime.base.system import SYSTEM
from trimaran_host.embedded.trio_node import client_of
from trimaran_server.node import Node
from trimaran_testing.sim.loop import SECOND_US
from trimaran_testing.sim.plan_types import LAST_QUIET_US, PlannedClient
from trimaran_testing.sim.programs.environment import Environment, simulated_environment
from trimaran_testing.sim.programs.faults import ProgramFaults
from trimaran_testing.sim.programs.machine import Machine
from trimaran_testing.sim.programs.plan import REMOTE, name_of
from trimaran_testing.sim.programs.program import Program, Workload
from trimaran_testing.sim.programs.truth import Truth
from trimaran_testing.sim.programs.workloads import WORKLOADS
from trimaran_testing.sim.violation import Violation, unexpected_failure

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host
    from trimaran_testing.sim.world import World

T = TypeVar("T")

#: This long before the end of a run, the programs are inspected, and then close their sessions and clients.
_INSPECTION_US: Final = 4_500_000
#: By then, they must have seen everything that was applied this long before.
_LAG_US: Final = 3 * SECOND_US
#: Or they must still be working off a backlog, and have reduced it this recently.
_PROGRESS_US: Final = 4 * SECOND_US


class Programs:
    """The client programs of one simulated run.

    Attributes:
        calls: the number of calls, by their name and outcome.
        final_checks: they raise Violation if what a program has seen contradicts the store's history.
        failures_in_calm: by name, how many calls in a row have failed since the cluster recovered from the last fault.
        settled_revision: at the inspection, a revision that every cache must have reached.
    """

    def __init__(self, world: World) -> None:
        self.environment = Environment()
        self.machines: dict[str, Machine] = {}
        self.faults = ProgramFaults(world, self.machines).by_kind()
        self.calls: Counter[tuple[str, str]] = Counter()
        self.final_checks: list[Callable[[Truth], None]] = []
        self.failures_in_calm: Counter[str] = Counter()
        self.serial_numbers = count(1)
        self.settled_revision = 0
        self._world = world
        self._revision = 1
        self._running: list[Program] = []
        self._is_closing = False
        self._shared: dict[Callable[[World], Any], Any] = {}
        #: By member: its programs, and how to start one while its node is ready.
        self._embedded: dict[str, list[tuple[PlannedClient, Workload]]] = {}
        self._starters: dict[str, Callable[[PlannedClient, Workload], None]] = {}
        self._installed: ExitStack | None = None
        if any(client.access for client in world.plan.clients):
            inspection_us = world.plan.settings.seconds * SECOND_US - _INSPECTION_US
            world.loop.at(inspection_us - _LAG_US, self._settle)
            world.loop.at(inspection_us, self._inspect)

    @property
    def revision(self) -> int:
        """The highest revision that a member has applied. A linearizable read that starts now includes it."""
        hosts = [host for host in self._world.hosts if host.has_member]
        self._revision = max([self._revision, *(host.member.store.revision for host in hosts)])
        return self._revision

    def shared(self, make: Callable[[World], T]) -> T:
        """The run's one instance of a record that several programs keep."""
        if make not in self._shared:
            self._shared[make] = make(self._world)
        found: T = self._shared[make]
        return found

    # The programs' lives.

    def start(self, wanted: PlannedClient, workload: Workload | None = None) -> None:
        """Start a program. Without a `workload`, it runs that of its role."""
        workload = workload or WORKLOADS[wanted.role]
        if self._installed is None:
            self._installed = ExitStack()
            self._installed.enter_context(simulated_environment(self._world, self.environment))
        if wanted.access == REMOTE:
            machine = self.machines[name_of(wanted)] = Machine(self._world, wanted, workload)
            machine.start()
            return
        self._embedded.setdefault(wanted.access, []).append((wanted, workload))
        if starter := self._starters.get(wanted.access):
            self._world.network.machines[wanted.access].process.enter(starter, wanted, workload)

    async def embed(self, host: Host, node: Node) -> None:
        """The body of a node's block."""
        self.environment.unix_times[host.process] = SYSTEM.get().unix_time
        process, guard = host.process, host.guard
        async with trio.open_nursery() as nursery:
            with client_of(node) as client:  # closed first, so that no clean-up waits for a node that has ended

                def is_dead() -> bool:
                    return bool(guard.crashed) or nursery.cancel_scope.cancel_called

                def start(wanted: PlannedClient, workload: Workload) -> None:
                    nursery.start_soon(self.run, Program(self._world, wanted, process, client, is_dead), workload)

                self._starters[host.address] = start
                try:
                    for each in self._embedded.get(host.address, ()):
                        start(*each)
                    await trio.sleep_forever()
                finally:
                    del self._starters[host.address]
                    nursery.cancel_scope.cancel()

    async def run(self, program: Program, workload: Workload) -> None:
        if self._is_closing:
            return
        self._running.append(program)
        try:
            await workload(program)
        except Exception as error:
            if program.is_alive:
                self._world.loop.fail(unexpected_failure(program, error))
        finally:
            self._running.remove(program)

    def resend(self) -> None:
        """Release the programs' held packets, because a member's machine is on again."""
        for machine in self.machines.values():
            machine.route.release()

    def heal(self) -> None:
        """Repair routes and resume paused programs. A killed program starts again only when its fault ends."""
        self.failures_in_calm.clear()
        for machine in self.machines.values():
            machine.route.heal()
            if machine.process.alive and machine.process.paused:
                machine.process.resume()

    def kill(self) -> None:
        """Kill all programs. Called at the end of a run, after the members."""
        with self._installed or ExitStack(), ExitStack() as kills:
            for machine in reversed(self.machines.values()):
                if machine.process.alive:
                    kills.callback(machine.kill)

    # The end of a run.

    def _settle(self) -> None:
        self.settled_revision = self.revision

    def _inspect(self) -> None:
        self._is_closing = True
        for program in list(self._running):
            self._check_finishing(program)
            program.process.enter(program.closing.set)

    def _check_finishing(self, program: Program) -> None:
        drained_us = self._world.plan.settings.seconds * SECOND_US - LAST_QUIET_US
        is_progressing = self._world.loop.now_us - program.progressed_us < _PROGRESS_US
        if not (program.is_idle or is_progressing) and program.started_us < drained_us:
            raise Violation("liveness", f"{program} has not finished its work after a long time without faults")

    def check_final(self) -> None:
        for program in self._running:
            if program.progressed_us:
                self._check_finishing(program)
            if program.is_idle:
                raise Violation("liveness", f"{program} cannot close its sessions and caches, without faults")
        self.check_seen()

    def truth(self) -> Truth:
        """The store's history so far."""
        return Truth(self._world.observer.stored)

    def check_seen(self) -> None:
        truth = self.truth() if self.final_checks else Truth(())
        for check in self.final_checks:
            check(truth)
