"""Makes the requests of a role in clients.py with the real client, so that the checks of the history cover it."""

from __future__ import annotations

from functools import partial

from trimaran.api.errors import ApiError, ContextCanceled
from trimaran_testing.sim import rpc
from trimaran_testing.sim.clients import SimulatedClient
from trimaran_testing.sim.loop import SECOND_US
from trimaran_testing.sim.programs.program import Program

#: The client chooses the member.
_ANY_MEMBER = -1


async def run_script(program: Program) -> None:
    """A later life continues the script, so that no value or lease ID is used twice."""
    world, wanted = program.world, program.wanted
    scripted = world.programs.shared(_scripts).setdefault(wanted.number, SimulatedClient(world, wanted))
    result: rpc.Result = None
    while await program.continues():
        step = scripted.script.send(result)
        if isinstance(step, int):
            result = None
            await program.sleep(step / SECOND_US)
        else:
            result = await _request(program, scripted, step)
    await program.linger()


def _scripts(_world: object) -> dict[int, SimulatedClient]:
    return {}


async def _request(program: Program, scripted: SimulatedClient, request: rpc.Request) -> rpc.Result:
    recorder, loop = program.world.recorder, program.world.loop
    operation = recorder.invoke(program.wanted.number, _ANY_MEMBER, request, loop.now_us)
    call = partial(program.client.backend.call, rpc.path(request), rpc.encode(request))
    outcome = await program.attempt(type(request).__name__, call)
    if not outcome:
        error = outcome.error if isinstance(outcome.error, ApiError) else ContextCanceled()
        recorder.failed(operation, loop.now_us, error)
        return None
    scripted.revision, result = rpc.decode(request, outcome.value)
    recorder.ok(operation, loop.now_us, scripted.revision, result)
    return result
