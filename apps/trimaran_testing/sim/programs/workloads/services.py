"""Calls the Lock and Election services, for the same names as the recipes."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from trimaran.api import messages as pb
from trimaran.api.errors import DeadlineExceeded
from trimaran_client.client import Client, Session
from trimaran_client.data.requests import Key
from trimaran_testing.sim.programs.program import RECOVERY_US, Program
from trimaran_testing.sim.programs.workloads.holders import Holder, holding, work
from trimaran_testing.sim.programs.workloads.locks import observe_with
from trimaran_testing.sim.programs.workloads.sessions import Sessions

_LOCK: Final = "/v3lockpb.Lock/"
_ELECTION: Final = "/v3electionpb.Election/"

#: Acquires a name with a lease. Returns the key, and the call that releases it.
Acquire = Callable[[Program, bytes, int], Awaitable[tuple[bytes, Callable[[], Awaitable[object]]]]]


def _impatient(program: Program) -> Client:
    return program.client.using(timeout_s=program.random.choice((1, 1, 2, 2, program.timeout_s)))


async def _lock(program: Program, name: bytes, lease: int) -> tuple[bytes, Callable[[], Awaitable[object]]]:
    client = program.client
    key = (await _impatient(program).call(_LOCK + "Lock", pb.LockRequest(name=name, lease=lease), pb.LockResponse)).key
    return key, partial(client.call, _LOCK + "Unlock", pb.UnlockRequest(key=key), pb.UnlockResponse)


async def _campaign(program: Program, name: bytes, lease: int) -> tuple[bytes, Callable[[], Awaitable[object]]]:
    request = pb.CampaignRequest(name=name, lease=lease, value=program.value())
    leader = (await _impatient(program).call(_ELECTION + "Campaign", request, pb.CampaignResponse)).leader
    return leader.key, partial(_resign, program.client, leader, program.value())


async def _resign(client: Client, leader: pb.LeaderKey, last_value: bytes) -> None:
    request = pb.ProclaimRequest(leader=leader, value=last_value)
    await client.call(_ELECTION + "Proclaim", request, pb.ProclaimResponse)
    await client.call(_ELECTION + "Resign", pb.ResignRequest(leader=leader), pb.ResignResponse)


async def use_locks(program: Program) -> None:
    await _use(program, "lock", _lock)


async def campaign(program: Program) -> None:
    await _use(program, "election", _campaign)


async def _use(program: Program, kind: str, acquire: Acquire) -> None:
    """After a failed call, it retries with the same lease."""
    random = program.random
    async with Sessions(program) as sessions:
        while await program.continues():
            name, session = program.name(kind), await sessions.get()
            if session is None:
                continue
            has_failed = not await _call(program, sessions, session, name, acquire)
            while has_failed and not session.lost and await program.continues():
                has_failed = not await _call(program, sessions, session, name, acquire)
            if has_failed and random.random() < 0.3:
                await sessions.drop()
        await program.linger()


class _TakenError(Exception):
    """Another lease was ahead for the whole call. That of a dead program stays for its TTL, even without faults."""


async def _unless_taken(
    acquire: Acquire, program: Program, name: bytes, lease: int
) -> tuple[bytes, Callable[[], Awaitable[object]]]:
    programs = program.world.programs
    began = programs.revision
    try:
        return await acquire(program, name, lease)
    except DeadlineExceeded as error:
        queue = programs.truth().final(name + b"/").values()
        if any(each.lease != lease and each.create_revision <= began for each in queue):
            raise _TakenError(error) from error
        raise


def _is_first(program: Program, name: bytes, lease: int) -> bool:
    """Whether no other lease is ahead. The member may then respond just before the client gives up."""
    queue = program.world.programs.truth().final(name + b"/").values()
    return not queue or min(queue, key=lambda record: record.create_revision).lease == lease


async def _call(program: Program, sessions: Sessions, session: Session, name: bytes, acquire: Acquire) -> bool:
    world, use = program.world, sessions.use(session, name)
    calm_since_us, began_us = world.calm_since_us, world.loop.now_us
    acquired = await program.attempt(
        f"{program.wanted.role}: acquire",
        partial(_unless_taken, acquire, program, name, session.lease_id),
        expected=(_TakenError,),
    )
    if not acquired:
        # A member that is down or cut off cannot delete the key.
        was_calm = calm_since_us == world.calm_since_us and (calm_since_us or began_us) + RECOVERY_US < began_us
        was_abandoned = acquired.error is None or isinstance(acquired.error, DeadlineExceeded)
        may_have_succeeded = was_abandoned and _is_first(program, name, session.lease_id)
        use.has_failed = True
        use.may_leave_key |= may_have_succeeded or not was_calm
        return False
    key, release = acquired.value
    holder = Holder(program, name, lambda: session.lost, Key(key).exists)
    with holding(holder):
        await work(holder, had_trouble=use.has_failed)
    if not await program.attempt(f"{program.wanted.role}: release", release, 2 * program.timeout_s):
        await sessions.drop()  # the request may still be applied, and would delete the key of a later call
    return True


async def observe(program: Program) -> None:
    async def follow(name: bytes, see: Callable[[bytes], None]) -> None:
        request = pb.LeaderRequest(name=name)
        async with program.client.call_stream(_ELECTION + "Observe", request, pb.LeaderResponse) as responses:
            async for response in responses:
                see(response.kv.value)

    await observe_with(program, follow, skips_compacted=False)
