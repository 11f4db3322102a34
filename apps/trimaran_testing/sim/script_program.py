"""A program that a script has started."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Generic, TypeVar

from trimaran_testing.sim.plan_types import PlannedClient
from trimaran_testing.sim.programs.plan import REMOTE, Habits, name_of
from trimaran_testing.sim.programs.program import Program

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host
    from trimaran_testing.sim.world import World

T = TypeVar("T")


class ScriptedProgram(Generic[T]):
    """An exception of `main` is a violation. A remote program has the addresses of all members.

    Attributes: `name` is the `detail` of its faults (programs/faults.py).
    """

    def __init__(
        self, world: World, number: int, main: Callable[[Program], Awaitable[T]], embedded_in: Host | None
    ) -> None:
        wanted = PlannedClient(number, "script", 0, REMOTE if embedded_in is None else embedded_in.address)
        self.name = name_of(wanted)
        self._results: list[T] = []

        async def workload(program: Program) -> None:
            program.client = program.opened  # with the default timeout
            program.cancelled_share = 0
            program.habits = Habits()
            self._results.append(await main(program))

        world.programs.start(wanted, workload)
        if embedded_in is None:
            world.programs.machines[self.name].settings.update(
                endpoints=[f"http://{host.address}:2379" for host in world.present],
                gzip=False,
                auto_sync_interval_s=None,
            )

    def results(self) -> list[T]:
        """What `main` has returned, in each life of the program that has ended in this way."""
        return self._results
