"""All long-lived objects follow the same rules: any task can close them, and they raise NotOpen while not open."""

import inspect
import pickle
import pkgutil
import subprocess
import sys
from importlib import import_module

import anyio
import pytest

import trimaran
import trimaran_client
import trimaran_host
from tests.lib.client.ends import SOON_S
from tests.servers import child_environment
from trimaran import recipes
from trimaran.api import messages as pb
from trimaran_client import JSON, NotOpen
from trimaran_client.life.closing import Lives
from trimaran_client.life.tasks import Tasks
from trimaran_client.locks.lock import LockBlock
from trimaran_client.locks.spare_leases import ReusableLease

pytestmark = pytest.mark.anyio


def attribute(name):
    return lambda each: getattr(each, name)


def check(each):
    return each.check()


def stream(client, _session, key):
    return client.call_stream("/etcdserverpb.Maintenance/Snapshot", pb.SnapshotRequest(), pb.SnapshotResponse)


#: By class: how to make one from a client, a session and a key that exists; and ways to use what its block gives.
OBJECTS = {
    "Watch": (lambda c, s, k: c.watch(k), anext, lambda w: w.request_progress()),
    "TypedWatch": (lambda c, s, k: c.typed(JSON).watch(k), anext),
    "Live": (lambda c, s, k: c.typed(JSON).live(k), attribute("value"), aiter),
    "HeldLease": (lambda c, s, k: c.lease(60), check),
    "ReusableLease": (lambda c, s, k: ReusableLease(c.backend, 60), check),
    "Snapshot": (lambda c, s, k: c.maintenance.snapshot(), anext),
    "Responses": (stream, anext),
    "History": (lambda c, s, k: c.history(k), anext),
    "Revert": (lambda c, s, k: c.revert(k, source=[]), lambda r: list(r.steps())),
    "Session": (lambda c, s, k: c.session(), check, lambda s: s.cancel_on_loss(), lambda s: s.restart()),
    "Mutex": (lambda c, s, k: s.lock(k), check, attribute("held")),
    "LockBlock": (lambda c, s, k: LockBlock(c, k), check),
    "Lock": (lambda c, s, k: c.lock(k), check),
    "Campaign": (lambda c, s, k: c.election(k).campaign(b"me"), check, lambda each: each.cancel_on_loss()),
    "Hold": (lambda c, s, k: recipes.RWMutex(s, k).write(), check),
    "Delivery": (lambda c, s, k: recipes.WorkQueue(c, k).take(), check),
    "DoubleBarrier": (lambda c, s, k: recipes.DoubleBarrier(s, k, 1),),
    "Cache": (
        lambda c, s, k: recipes.Cache(c, k),
        *(lambda c: c.peek(c.prefix), lambda c: c.get(c.prefix), lambda c: c.peek_prefix()),
        *(len, lambda c: c.changes(), lambda c: c.wait_revision(1)),
    ),
    "Copy": (lambda c, s, k: recipes.Copy(c, c, k, "copy/" + k), anext),
    "EndpointWatch": (lambda c, s, k: recipes.EndpointManager(c, k).watch(), anext),
    "Resolver": (lambda c, s, k: recipes.EndpointManager(c, k).resolver(), attribute("addresses"), aiter),
    "LeasingClient": (lambda c, s, k: recipes.leasing(c, k + "/_leasing/"), lambda c: c.get_prefix("none")),
}
#: Their blocks give another object, so they cannot be used before they are entered.
GIVE_ANOTHER = {"LockBlock", "Lock", "Campaign", "Hold", "Delivery"}


def test_table_has_every_async_context_manager():
    packages = (trimaran_client, trimaran_host)
    modules = [found.name for each in packages for found in pkgutil.walk_packages(each.__path__, f"{each.__name__}.")]
    classes = [each for name in modules for each in vars(import_module(name)).values() if inspect.isclass(each)]
    found = {each.__name__ for each in classes if each.__module__ in modules and "__aenter__" in vars(each)}
    openers = {"connect", "EtcdctlConnection", "ProfileConnection", "_SharedStore", "Guest", "OpeningBlock"}
    assert found - openers - {"PrefixFeed", "Tasks"} == OBJECTS.keys() - {"Session"} | {"BaseSession"}


async def use(how, each):
    result = how(each)
    if inspect.isawaitable(result):
        await result


async def in_own_task(call, *arguments):
    """As a pytest-asyncio fixture runs its setup and its teardown."""
    results = []

    async def run():
        results.append(await call(*arguments))

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(run)
    return results[0]


async def assert_not_open(uses, each):
    for how in uses:
        with pytest.raises(NotOpen) as raised:
            await use(how, each)
        assert str(pickle.loads(pickle.dumps(raised.value))) == str(raised.value)


@pytest.mark.parametrize("name", OBJECTS)
async def test_object_works_only_while_open_and_closes_in_another_task(end, name):
    make, *uses = OBJECTS[name]
    with anyio.fail_after(SOON_S):
        async with end.connect() as client, client.session() as session:
            key = end.key("k")
            await client.put(key, b"1")
            if name == "Delivery":
                await recipes.WorkQueue(client, key).enqueue(b"")
            manager = make(client, session, key)
            if name not in GIVE_ANOTHER:
                await assert_not_open(uses, manager)
            given = await in_own_task(manager.__aenter__)
            await client.put(key, b"2")
            for how in uses:
                await use(how, given)
            if name != "Lock":  # other tasks wait for it
                with pytest.raises(RuntimeError):
                    await manager.__aenter__()
            await in_own_task(manager.__aexit__, None, None, None)
            await assert_not_open(uses, given)
            assert [kv.name for kv in await client.get_prefix(key)] == [key]


async def test_client_closes_in_another_task(trimaran_url):
    opening = trimaran.connect(trimaran_url)
    client = await in_own_task(opening.__aenter__)
    await client.get("k")
    await in_own_task(opening.__aexit__, None, None, None)
    with pytest.raises(trimaran_client.ClientClosed):
        await client.get("k")


async def test_closing_a_session_ends_the_locks_of_other_tasks(end):
    async with end.connect() as client:
        async with client.session() as session:
            lock = session.lock(end.key("lock"))
            await lock.acquire()
        assert not session.lost
        with pytest.raises(recipes.LockLost, match="session is closed"):
            lock.check()


async def test_closing_ends_the_loops_and_waits_of_other_tasks(end):
    async def drain(iterator):
        async for _ in iterator:
            pass

    async def wait(cache):
        with pytest.raises(NotOpen):
            await cache.wait_revision(2**60)

    with anyio.fail_after(SOON_S):
        async with end.connect() as client, anyio.create_task_group() as tasks:
            key = end.key("k")
            async with (
                recipes.Cache(client, key) as cache,
                recipes.EndpointManager(client, key).resolver() as resolver,
                client.typed(JSON).live(key, default=0) as live,
            ):
                for each in (cache.changes(), resolver, live):
                    tasks.start_soon(drain, each)
                tasks.start_soon(wait, cache)
                await anyio.wait_all_tasks_blocked()


async def test_bug_in_a_background_task_is_logged_and_raised_by_close(caplog):
    async def fail():
        raise KeyError("bug")

    tasks = Tasks()
    tasks.start_soon(fail)
    with pytest.raises(ExceptionGroup) as raised:
        await tasks.close()
    assert raised.group_contains(KeyError)
    assert "KeyError: 'bug'" in caplog.text


@pytest.mark.parametrize("run", ["asyncio.run(main())", "trio.run(main)"])
def test_program_ends_although_a_session_was_left_open(trimaran_url, run):
    code = (
        "import asyncio, trio, trimaran\n"
        f"async def main(): await (await trimaran.connect({trimaran_url!r})).session().__aenter__()\n{run}"
    )
    subprocess.run([sys.executable, "-c", code], env=child_environment(), timeout=60, check=True)


def test_thread_without_a_loop_gets_no_life_that_nothing_would_close():
    lives = Lives()

    async def in_loop():
        return lives.here()

    assert anyio.run(in_loop, backend="trio") is not anyio.run(in_loop, backend="asyncio")
    with pytest.raises(RuntimeError, match="only in a running asyncio or trio event loop"):
        lives.here()
