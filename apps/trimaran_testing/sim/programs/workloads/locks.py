"""The recipes that are built on claims: locks, elections, semaphores and read-write locks."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from itertools import groupby
from typing import Any, Final

from trimaran.api.errors import ApiError, ElectionNoLeader
from trimaran.mvcc.revision import Revision
from trimaran_client.client import Session
from trimaran_client.locks.lock import Contender, Lock
from trimaran_client.locks.mutex import Mutex
from trimaran_client.recipes.rwmutex import RWMutex
from trimaran_testing.sim.programs.program import Program
from trimaran_testing.sim.programs.tasks import within
from trimaran_testing.sim.programs.truth import Truth, is_slice, value_of
from trimaran_testing.sim.programs.workloads import generators
from trimaran_testing.sim.programs.workloads.bodies import until_lost
from trimaran_testing.sim.programs.workloads.holders import ALL, Holder, holding, work
from trimaran_testing.sim.programs.workloads.sessions import RELEASE_S, Sessions, Use, leave
from trimaran_testing.sim.violation import Violation

LOCK_OBJECT: Final = "lock object"
OBSERVED: Final = "observed in order"
#: Of a recipe's own session. Its keys expire soon if the lease cannot be revoked.
_TTL_S: Final = 3
_PERMITS: Final = 2

Block = AbstractAsyncContextManager[Any]
#: Makes the block that holds a name, with a session or without one and with a timeout, and returns its share.
Recipe = Callable[[Program, Session | None, bytes, float], tuple[Block, int]]


class _Acquired:
    """`acquire` or `try_acquire`, and `release`, as a block. It gives None if the lock is not free."""

    def __init__(self, session: Session, name: bytes, timeout_s: float | None) -> None:
        self._lock = session.lock(name)
        self._timeout_s = timeout_s

    async def __aenter__(self) -> Any:
        if self._timeout_s is None:
            return self._lock if await self._lock.try_acquire() else None
        await self._lock.acquire(timeout_s=self._timeout_s)
        return self._lock

    async def __aexit__(self, *_error: object) -> None:
        await self._lock.release()


def _lock_objects(_world: object) -> dict[object, Lock]:
    """The lock objects of one run, so that programs reuse them."""
    return {}


async def _check_held(program: Program, lock: Lock, held: Mutex) -> None:
    found = await program.attempt("holder", lock.holder)
    lease_id = int(held.key.rpartition(b"/")[2], 16)  # reading it from the session would prevent its reuse
    if found and not held.lost and found.value != Contender(str(program), lease_id, held.fencing_token):
        program.fail(LOCK_OBJECT, f"it holds the lock, but the holder is reported as {found.value}")
    with suppress(RuntimeError):
        with suppress(TimeoutError, ApiError):
            await lock.__aenter__()
        program.fail(LOCK_OBJECT, "a nested use was not refused")


def _lock(program: Program, session: Session | None, name: bytes, timeout_s: float) -> tuple[Block, int]:
    if session is None:
        lock = program.client.lock(name, ttl_s=_TTL_S, timeout_s=timeout_s, label=str(program))
        return program.world.programs.shared(_lock_objects).setdefault((program, name, timeout_s), lock), ALL
    return _Acquired(session, name, timeout_s), ALL


def _tried_lock(_program: Program, session: Session | None, name: bytes, _timeout_s: float) -> tuple[Block, int]:
    assert session is not None
    return _Acquired(session, name, None), ALL


def _leadership(program: Program, session: Session | None, name: bytes, timeout_s: float) -> tuple[Block, int]:
    return (session or program.client).election(name).campaign(program.value(), ttl_s=_TTL_S, timeout_s=timeout_s), ALL


def _permit(program: Program, session: Session | None, name: bytes, timeout_s: float) -> tuple[Block, int]:
    if session is None:
        return program.client.semaphore(name, _PERMITS, ttl_s=_TTL_S, timeout_s=timeout_s), ALL // _PERMITS
    return session.semaphore(name, _PERMITS, timeout_s=timeout_s), ALL // _PERMITS


def _rw_lock(program: Program, session: Session | None, name: bytes, timeout_s: float) -> tuple[Block, int]:
    assert session is not None
    lock = RWMutex(session, name)
    return (
        (lock.read(timeout_s=timeout_s), 1) if program.random.random() < 0.5 else (lock.write(timeout_s=timeout_s), ALL)
    )


async def use_locks(program: Program) -> None:
    await _use(program, "lock", (_lock, _lock, _lock, _tried_lock))


async def campaign(program: Program) -> None:
    await _use(program, "election", (_leadership,))


async def use_semaphores(program: Program) -> None:
    await _use(program, "semaphore", (_permit,))


async def use_rw_locks(program: Program) -> None:
    await _use(program, "read-write lock", (_rw_lock,))


async def _use(program: Program, kind: str, recipes: Sequence[Recipe]) -> None:
    random = program.random
    # If it returns to a name after a write without a response, it takes over any key that the write left behind.
    returns = not program.is_patient and random.random() < 0.5
    async with Sessions(program) as sessions:
        while await program.continues():
            if kind == "lock" and generators.may_drop(program):
                lock = program.client.lock(program.name("generator"), ttl_s=_TTL_S, timeout_s=generators.TIMEOUT_S)
                await generators.drop_generator(program, lock)
            recipe, name = random.choice(recipes), program.name(kind)
            timeout_s = 7.0 if program.is_patient else random.choice((0, 0.3, 2.0, 7.0))
            is_own = recipe not in (_tried_lock, _rw_lock) and not program.is_patient and random.random() < 0.4
            session = None if is_own else await sessions.get()
            if session is not None and sessions.use(session, name).had_trouble and not returns:
                continue
            if is_own or session is not None:
                block, share = recipe(program, session, name, timeout_s)
                use = Use() if session is None else sessions.use(session, name)
                waiting_s = program.recipe_limit_s(timeout_s)
                limit_s = program.timeout_s if recipe is _tried_lock else waiting_s
                if isinstance(block, Lock):
                    await _use_briefly(program, block, name, limit_s, share)
                entered = await program.attempt(f"acquire {kind}", block.__aenter__, limit_s)
                sessions.note(use, entered)
                if entered and entered.value is not None:
                    if isinstance(block, Lock) and share == ALL:
                        await _check_held(program, block, entered.value)
                    await _hold(program, name, entered.value, share, use)
                    if is_own and program.habits.revokes_leases and random.random() < 0.5:
                        await until_lost(program, entered.value, partial(_revoke, program, entered.value.held.key))
                    sessions.note(use, await leave(program, f"release {kind}", block, RELEASE_S * (1 + is_own)))
        await program.linger()


async def _use_briefly(program: Program, lock: Lock, name: bytes, limit_s: float, share: int) -> None:
    """Take the lock in quick succession, so that it passes its lease on."""
    for _ in range(program.random.choice((0, 5))):
        if not (entered := await program.attempt("acquire lock", lock.__aenter__, limit_s)):
            return
        with holding(Holder(program, name, partial(getattr, entered.value, "lost"), entered.value.held, share)):
            pass
        await leave(program, "release lock", lock, 2 * RELEASE_S)


async def _hold(program: Program, name: bytes, held: Any, share: int, use: Use) -> None:
    holder = Holder(program, name, lambda: held.lost, held.held, share)
    with holding(holder):
        if hasattr(held, "proclaim"):
            await program.attempt("proclaim", partial(held.proclaim, program.value()))
        await until_lost(program, held, partial(work, holder, had_trouble=use.has_failed and use.had_trouble))


async def _revoke(program: Program, key: bytes) -> None:
    """Revoke the key's lease as an operator would, and give the holder time to notice. Faults alone cause few losses."""
    found = await program.attempt("get", partial(program.client.get, key))
    if found and found.value is not None:
        await program.attempt("revoke", partial(program.client.lease_revoke, found.value.lease))
        await program.sleep(_TTL_S)


async def observe(program: Program) -> None:
    async def follow(name: bytes, see: Callable[[bytes], None]) -> None:
        async for leader in program.client.election(name).observe():
            see(leader.value)

    await observe_with(program, follow, skips_compacted=True)


async def observe_with(
    program: Program, follow: Callable[[bytes, Callable[[bytes], None]], Awaitable[None]], *, skips_compacted: bool
) -> None:
    """Observe elections, and check what was seen. `follow` passes each value of an election's leaders to a function."""
    while await program.continues():
        name, seen = program.name("election"), list[bytes]()
        await program.attempt("leader", program.client.election(name).leader, expected=(ElectionNoLeader,))
        with suppress(TimeoutError):
            await within(4, partial(program.attempt, "observe", partial(follow, name, seen.append), 4))
        program.world.programs.calls[program.wanted.role, "ok"] += len(seen)
        hosts = [host for host in program.world.hosts if host.has_member]
        is_compacted = any(host.member.store.compact_revision > 0 for host in hosts)
        program.world.programs.final_checks.append(
            partial(_check_seen, program, name, seen, skips_compacted and is_compacted)
        )
    await program.linger()


def _check_seen(program: Program, name: bytes, seen: list[bytes], may_skip: bool, truth: Truth) -> None:
    led = [value_of(record) for record, _ in groupby(_leaders(truth, name))]
    remaining = iter(led)
    is_in_order = all(value in remaining for value in seen)
    if not is_in_order or not (may_skip or is_slice(seen, led)):
        raise Violation(OBSERVED, f"{program} has observed {seen} in {name!r}, whose leaders had the values {led}")


def _leaders(truth: Truth, name: bytes) -> Iterator[Revision]:
    for contents in truth.states(name + b"/", 1, truth.revision):
        if contents:
            yield min(contents.values(), key=lambda record: record.create_revision)
