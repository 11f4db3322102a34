"""Writes a prefix, and follows it with everything that is built on a watch.

A follower shows the prefix as it was at some revision, and has caught up when the run inspects it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Any, Final, TypeVar

import anyio

from trimaran.api.errors import ApiError, Stopped
from trimaran_client.calls.outage import is_outage
from trimaran_client.codecs.codec import JSON
from trimaran_client.data.requests import Delete, Put
from trimaran_client.data.values import WatchCompacted
from trimaran_client.recipes.cache import Cache
from trimaran_client.recipes.mirror import Copy
from trimaran_client.recipes.naming import Endpoint, EndpointManager
from trimaran_testing.sim.programs.program import Program
from trimaran_testing.sim.programs.tasks import open_task_group, within
from trimaran_testing.sim.programs.truth import Contents, Truth, is_slice, value_of, values_of
from trimaran_testing.sim.violation import Violation

T = TypeVar("T")

CONSISTENT: Final = "cache: consistent"
CONVERGES: Final = "cache: converges"
EVERY_CHANGE: Final = "watch: every change"
_TARGET: Final = "r/followed"
PREFIX: Final = b"r/followed/"
KEYS: Final = tuple(PREFIX + b"%d" % number for number in range(5))


async def write(program: Program) -> None:
    random, client = program.random, program.client
    manager = EndpointManager(client, _TARGET)
    while await program.continues():
        (key, other), endpoint = random.sample(KEYS, 2), Endpoint(program.value().decode())
        writes: dict[str, Callable[[], Awaitable[object]]] = {
            "add endpoint": partial(manager.add, key, endpoint),
            "delete endpoint": partial(manager.delete, key),
            "put": partial(client.put, key, endpoint.encode()),
            "put with a TTL": partial(client.put, key, endpoint.encode(), ttl_s=2),
            "txn": partial(client.txn, success=[Put(key, endpoint.encode()), Delete(other)]),
        }
        await program.attempt(*random.choice(list(writes.items())))
    await program.linger()


def shows(expected: Mapping[bytes, bytes]) -> Callable[[Contents], bool]:
    return lambda contents: values_of(contents) == expected


async def _opened(program: Program, make: Callable[[], AbstractAsyncContextManager[T]]) -> T:
    """Reading the prefix has no deadline as a whole."""
    return await program.repeat("follow", lambda: within(4, make().__aenter__), 4)


async def _follow(
    program: Program,
    follower: Any,
    prefix: bytes,
    look: Callable[[], Mapping[bytes, bytes]],
    use: Callable[[], Awaitable[None]],
) -> None:
    """`follower` is open, and `look` returns what it shows. `use` is called now and then."""
    programs = program.world.programs
    try:
        while await program.continues():
            program.expect(CONSISTENT, f"it shows {look()}", prefix, 1, shows(look()))
            await use()
        await program.linger()
        text = f"it still shows {look()}, and its error is {getattr(follower, 'error', None)!r}"
        program.expect(CONVERGES, text, prefix, programs.settled_revision, shows(look()))
    finally:
        await follower.__aexit__(None, None, None)


async def follow_cache(program: Program) -> None:
    cache = await _opened(program, partial(Cache, program.client, PREFIX, page_size=2))

    def look() -> dict[bytes, bytes]:
        return {kv.key: kv.value for kv in cache.peek_prefix()}

    async def use() -> None:
        key, since, revision = program.random.choice(KEYS), program.world.programs.revision, cache.revision
        program.expect(CONSISTENT, f"it shows {look()}", PREFIX, revision, shows(look()), revision)
        if program.random.random() < 0.5:
            wait = partial(within, 2, partial(cache.wait_revision, since))
            if await program.attempt("wait for revision", wait, 2):
                program.expect(CONSISTENT, f"it has waited, and shows {look()}", PREFIX, since, shows(look()))
        elif found := await program.attempt("get from cache", partial(cache.get, key)):
            value = {} if found.value is None else {key: found.value.value}
            program.expect(CONSISTENT, f"a linearizable get returns {value}", key, since, shows(value))

    await _follow(program, cache, PREFIX, look, use)


async def follow_resolver(program: Program) -> None:
    manager = EndpointManager(program.client, _TARGET)
    resolver = await _opened(program, manager.resolver)

    async def use() -> None:
        await program.attempt("next endpoints", partial(within, 1, resolver.__anext__), 1)

    try:
        await _follow(program, resolver, PREFIX, lambda: _encoded(resolver.endpoints), use)
    except Stopped:  # a resolver reports that its embedded node is closing
        stopping = [host.process for host in program.world.hosts if host.stopping_life == host.life]
        if program.process not in stopping:
            raise


def _encoded(endpoints: Mapping[bytes, Endpoint]) -> dict[bytes, bytes]:
    return {key: endpoint.encode() for key, endpoint in endpoints.items()}


async def follow_live_value(program: Program) -> None:
    key, missing = KEYS[0], {"Addr": ""}
    live = await _opened(program, partial(program.client.typed(JSON).live, key, default=missing))

    async def use() -> None:
        await program.attempt("next value", partial(within, 1, live.__anext__), 1)

    def look() -> dict[bytes, bytes]:
        return {} if live.value == missing else {key: Endpoint(live.value["Addr"]).encode()}

    await _follow(program, live, key, look, use)


async def follow_watch(program: Program) -> None:
    """The client resumes a watch after an outage. The program does so after an error, or starts again."""
    seen: list[tuple[int, bytes]] = []
    first = program.world.programs.revision + 1

    async def watch() -> None:
        start = seen[-1][0] + 1 if seen else first
        async with program.client.watch_prefix(PREFIX, start_revision=start, prev_kv=True) as events:
            async for batch in events.batches():
                seen.extend((event.revision, event.kv.key) for event in batch.events)

    async def keep_watching() -> None:
        nonlocal first, seen
        while True:
            error = (await program.attempt("watch", watch, float("inf"))).error
            if isinstance(error, WatchCompacted):
                _expect_changes(program, first, seen, 0)
                first, seen = error.compact_revision + 1, []
            elif isinstance(error, ApiError) and is_outage(program.client.backend, error):
                program.fail(EVERY_CHANGE, f"its watch was not resumed after {error!r}")
            await anyio.sleep(0.2)

    await _until_inspected(program, keep_watching)
    _expect_changes(program, first, seen, program.world.programs.settled_revision)


def _expect_changes(program: Program, first: int, seen: list[tuple[int, bytes]], at_least: int) -> None:
    last = max(at_least, seen[-1][0] if seen else 0)

    def check(truth: Truth) -> None:
        changes = [(record.main, record.key) for record in truth.changes(PREFIX) if first <= record.main <= last]
        if seen != changes:
            raise Violation(EVERY_CHANGE, f"{program} has seen {seen}, and the changes were {changes}")

    program.world.programs.final_checks.append(check)


async def _until_inspected(program: Program, task: Callable[[], Awaitable[None]]) -> None:
    async with open_task_group() as group:
        group.start_soon(task)
        while await program.continues():
            pass
        await program.linger()
        group.cancel()


async def follow_with_mirror(program: Program) -> None:
    """After an error, a new copy begins under a new prefix: a write of the old one may still be applied."""
    programs, destination = program.world.programs, b""

    async def copy() -> None:
        async with Copy(program.client, program.client, PREFIX, destination, txn_ops_max=3, page_size=2) as steps:
            async for _ in steps:
                pass

    async def keep_copying() -> None:
        nonlocal destination
        while True:
            destination = b"r/copies/%s/" % program.value()
            try:
                await copy()
            except ApiError as error:
                program.world.trace(f"{program}: its copy ends:", None, error)
            await anyio.sleep(0.2)

    def check(settled: int, inspected: int, truth: Truth) -> None:
        copied = {
            PREFIX + key[len(destination) :]: value
            for key, value in values_of(truth.at(destination, inspected)).items()
        }
        if not any(map(shows(copied), truth.states(PREFIX, settled, inspected))):
            raise Violation(
                CONVERGES, f"{program} has copied {copied}, which is not the prefix since revision {settled}"
            )

    await _until_inspected(program, keep_copying)
    programs.final_checks.append(partial(check, programs.settled_revision, programs.revision))
    programs.final_checks.append(partial(_check_copied_in_order, program, destination))


def _check_copied_in_order(program: Program, destination: bytes, truth: Truth) -> None:
    for key in KEYS:
        written, copied = (
            [value_of(each) for each in truth.changes(at)] for at in (key, destination + key[len(PREFIX) :])
        )
        if not is_slice(copied, written):
            raise Violation(EVERY_CHANGE, f"{program} has copied {copied} of {key!r}, whose values were {written}")
