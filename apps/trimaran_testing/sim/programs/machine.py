"""The machine of a remote program: each life is a process that connects to the members, and runs a workload."""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING, Any

import trio

from trimaran_client.remote.connecting import connect
from trimaran_testing.sim.access import APP, PASSWORD, ROOT
from trimaran_testing.sim.aio.process import AsyncioProcess
from trimaran_testing.sim.loop import SECOND_US
from trimaran_testing.sim.plan_types import PlannedClient
from trimaran_testing.sim.process import DriftingClock, Process
from trimaran_testing.sim.programs.cancelling_asyncio import current_task
from trimaran_testing.sim.programs.plan import are_patient
from trimaran_testing.sim.programs.program import Program, Workload
from trimaran_testing.sim.programs.route import SERVICE, Route
from trimaran_testing.sim.programs.tasks import WORKLOAD_TASK, in_asyncio
from trimaran_testing.sim.system import EPOCH_S
from trimaran_testing.sim.trio_process import TrioProcess
from trimaran_testing.sim.violation import unexpected_failure

if TYPE_CHECKING:
    from trimaran_testing.sim.world import World


class Machine:
    """Attributes: `settings` are the arguments of `connect`. `silenced_us` is when its connections last died silently."""

    def __init__(self, world: World, wanted: PlannedClient, workload: Workload) -> None:
        self._world = world
        self._wanted = wanted
        self._workload = workload
        self._random = Random(f"machine {world.plan.seed} {wanted.number}")
        self.route = Route(world, f"client{wanted.number}", self._random)
        if wanted.role == "operator":  # otherwise a snapshot can occupy its connection for the rest of the run
            self.route.widen()
        self.settings = self._draw_settings()
        self.wall_offset_s = 0
        self.silenced_us: int | None = None
        self.program: Program | None = None
        self.process: Process

    def _draw_settings(self) -> dict[str, Any]:
        random, plan = self._random, self._world.plan
        every = [f"{SERVICE}{number}" for number in range(plan.settings.members)]
        names = (
            every if are_patient(plan) else random.choice((every[:3], every[-2:], [random.choice(every)], [SERVICE]))
        )
        user = ROOT if self._wanted.role == "operator" else APP
        return {
            "endpoints": [f"http://{name}:2379" for name in names],
            "gzip": random.random() < 0.2,
            "auto_sync_interval_s": 10.0 if random.random() < 0.1 else None,
            **({"user": user, "password": PASSWORD} if plan.features.auth else {}),
        }

    def start(self) -> None:
        loop = self._world.loop
        clock = DriftingClock(loop, self._random.randrange(1_000_000, 1_000_000_000))
        kind = AsyncioProcess if self._world.plan.settings.asyncio else TrioProcess
        self.process = kind(loop, clock, self._main, self._stepped)
        environment = self._world.programs.environment
        environment.unix_times[self.process] = lambda: EPOCH_S + loop.now_us / SECOND_US + self.wall_offset_s
        environment.routes[self.process] = self.route

    async def _main(self) -> None:
        world, process = self._world, self.process
        if in_asyncio():
            current_task().set_name(WORKLOAD_TASK)
        else:
            trio.socket.set_custom_hostname_resolver(self.route)
        async with connect(**self.settings) as client:
            self.program = Program(world, self._wanted, process, client)
            await world.programs.run(self.program, self._workload)

    def _stepped(self) -> None:
        if self.process.error is not None:
            raise unexpected_failure(self.route.name, self.process.error) from self.process.error

    def kill(self) -> None:
        self.process.descriptors.abandon(is_silent=self._random.random() < 0.3)
        self.process.kill()
