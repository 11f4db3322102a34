"""The cache: what each of its reads guarantees. When it matters, the test holds back updates of the local copy."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random

import anyio
import anyio.lowlevel
import pytest

from tests.lib.client.ends import SOON_S, End
from tests.lib.client.recipes.several import clients
from trimaran.api import errors
from trimaran_client import Backend, Client, Delete, Event, EventKind, Put, WatchBatch, WatchCompacted
from trimaran_client.calls.backend import View, WatchStream
from trimaran_client.data.requests import Get, Op, WatchFrom
from trimaran_client.data.values import OpResult
from trimaran_client.following.prefix_feed import TooLarge
from trimaran_client.recipes.cache import Cache, ChangesLost, Peek
from trimaran_client.recipes.catching_up import version_reports_progress_early

pytestmark = pytest.mark.anyio


class Held(View):
    """A backend whose watches deliver nothing while the test holds them, or end when the test says so."""

    def __init__(self, inner: Backend) -> None:
        super().__init__(inner)
        self.open = anyio.Event()
        self.open.set()
        self.fail: Exception | None = None
        self.reads: list[Get] = []
        self.responded = 0

    def hold(self) -> None:
        self.open = anyio.Event()

    async def do(self, op: Op, *, endpoint: str | None = None) -> OpResult:
        if not isinstance(op, Get):
            return await self.inner.do(op, endpoint=endpoint)
        self.reads.append(op)
        page = await self.inner.do(op, endpoint=endpoint)
        self.responded += 1
        return page

    async def watch(self, request: WatchFrom) -> WatchStream:
        return HeldWatch(self, await self.inner.watch(request))


class HeldWatch:
    def __init__(self, held: Held, stream: WatchStream) -> None:
        self.created_revision = stream.created_revision
        self._held = held
        self._stream = stream

    async def receive(self) -> WatchBatch:
        batch = await self._stream.receive()
        await self._held.open.wait()
        error, self._held.fail = self._held.fail, None
        if error is not None:
            raise error
        return batch

    async def request_progress(self) -> None:
        await self._stream.request_progress()

    async def close(self) -> None:
        await self._stream.close()


@asynccontextmanager
async def held(client: Client) -> AsyncIterator[tuple[Held, Client]]:
    backend = Held(client.backend)
    yield backend, Client(backend)
    backend.open.set()


async def told(cache: Cache, revision: int) -> None:
    with anyio.fail_after(SOON_S):
        await cache.wait_revision(revision)


async def test_cache_is_complete_on_entering(end: End) -> None:
    async with clients(end) as (one, other):
        for n in range(5):
            await one.put(end.key(f"k{n}"), b"%d" % n)
        await one.put(end.key("other"), b"")
        async with Cache(other, end.key("k"), page_size=2) as cache:
            page = await one.get_prefix(end.key("k"))
            assert cache.peek_prefix() == page.kvs
            assert cache.revision >= page.kvs[-1].mod_revision
            assert cache.peek(end.key("k3")) == Peek(cache.revision, page.kvs[3])
            assert cache.peek(end.key("k9")) == Peek(cache.revision, None)
            assert len(cache) == 5
            with pytest.raises(ValueError, match="not in this cache"):
                cache.peek(end.key("other"))


async def test_get_reads_what_another_client_has_just_written(end: End) -> None:
    """One client reads what another has just written: puts, deletes, and keys that are created again."""
    async with clients(end) as (one, other), Cache(other, end.key("p/")) as cache:
        with anyio.fail_after(SOON_S):
            for n in range(40):
                key = end.key(f"p/{n % 3}")
                put = await one.put(key, b"%d" % n)
                found = await cache.get(key)
                assert found is not None
                assert (found.value, found.mod_revision) == (b"%d" % n, put.revision)
                if n % 2:
                    await one.delete(key)
                    assert await cache.get(key) is None


@pytest.mark.parametrize("deletes", [False, True])
async def test_get_waits_for_a_copy_that_lags_and_peek_does_not(end: End, deletes: bool) -> None:
    async with clients(end) as (one, other), held(other) as (watches, behind):
        key = end.key("p/k")
        old = await one.put(key, b"old")
        async with Cache(behind, end.key("p/")) as cache:
            watches.hold()
            await (one.delete(key) if deletes else one.put(key, b"new"))
            found: list[bytes | None] = []

            async def read() -> None:
                kv = await cache.get(key)
                found.append(None if kv is None else kv.value)

            async with anyio.create_task_group() as tasks:
                before = watches.responded
                tasks.start_soon(read)
                await asked(watches, before)
                assert found == []
                peek = cache.peek(key)
                assert peek.kv is not None
                assert (peek.kv.value, peek.kv.mod_revision) == (b"old", old.revision)
                watches.open.set()
            assert found == [None if deletes else b"new"]


async def asked(watches: Held, before: int) -> None:
    """Wait until the server has responded, and the waiting tasks have had time to run."""
    with anyio.fail_after(SOON_S):
        while watches.responded == before:
            await anyio.lowlevel.checkpoint()
    for _ in range(20):
        await anyio.lowlevel.checkpoint()


async def test_get_reads_no_value_from_the_server(end: End) -> None:
    async with clients(end) as (one, other), held(other) as (watches, client):
        await one.put(end.key("p/k"), b"v")
        async with Cache(client, end.key("p/")) as cache:
            watches.reads.clear()
            await cache.get(end.key("p/k"))
            await cache.get(end.key("p/none"))
            assert [(request.keys_only, request.serializable) for request in watches.reads] == [(True, False)] * 2


async def test_get_does_not_wait_if_the_cache_is_current(end: End) -> None:
    """Even while the watch delivers nothing: the local copy has the key already."""
    async with clients(end) as (one, other), held(other) as (watches, behind):
        await one.put(end.key("p/k"), b"v")
        async with Cache(behind, end.key("p/")) as cache:
            watches.hold()
            await one.put(end.key("p/other"), b"")
            with anyio.fail_after(SOON_S):
                kv = await cache.get(end.key("p/k"))
                assert await cache.get(end.key("p/none")) is None
            assert kv is not None
            assert kv.value == b"v"


async def test_wait_revision_advances_the_cache_to_any_revision(end: End) -> None:
    async with clients(end) as (one, other), Cache(other, end.key("p/")) as cache:
        inside = await one.put(end.key("p/k"), b"v")
        await told(cache, inside.revision)
        assert cache.peek(end.key("p/k")).kv is not None
        outside = await one.put(end.key("elsewhere"), b"")
        await told(cache, outside.revision)
        assert cache.revision >= outside.revision


async def test_wait_revision_is_exact_if_the_server_reports_progress_early(end: End) -> None:
    """A server may report progress too early. The wait must still end after the events: puts and deletions."""
    async with clients(end) as (one, other), held(other) as (watches, behind):
        keys = [end.key(f"p/{n}") for n in range(4)]
        for key in keys[:3]:
            await one.put(key, b"old")
        async with Cache(behind, end.key("p/")) as cache:
            cache._by_goals = True
            for write in (one.put(keys[0], b"new"), one.delete(keys[1])):
                watches.hold()
                revision = (await write).revision
                reached = anyio.Event()
                async with anyio.create_task_group() as tasks:
                    before = watches.responded
                    tasks.start_soon(_wait, cache, revision, reached)
                    await asked(watches, before)
                    assert not reached.is_set()
                    watches.open.set()
                assert cache.revision >= revision
                assert cache.peek_prefix() == (await one.get_prefix(end.key("p/"))).kvs
            watches.hold()
            await one.put(keys[3], b"")
            gone = await one.delete(keys[3])
            await told(cache, gone.revision)  # the key was put and deleted, so the copy is complete without it
            assert cache.peek_prefix() == (await one.get_prefix(end.key("p/"))).kvs
            watches.open.set()


async def _wait(cache: Cache, revision: int, reached: anyio.Event) -> None:
    with anyio.fail_after(SOON_S):
        await cache.wait_revision(revision)
    reached.set()


@pytest.mark.parametrize(
    ("version", "early"),
    [
        ("2.3.8", True),
        ("3.3.27", True),
        ("3.4.23", True),
        ("3.4.25", False),
        ("3.5.7", True),
        ("3.5.8", False),
        ("3.6.0", False),
        ("3.7.0-rc.1", False),
        ("4.0.0", False),
        ("", True),
        ("main", True),
    ],
)
async def test_versions_that_report_progress_early_are_recognized(version: str, early: bool) -> None:
    assert version_reports_progress_early(version) is early


async def test_wait_revision_waits_for_a_future_revision(end: End) -> None:
    async with clients(end) as (one, other), Cache(other, end.key("p/")) as cache:
        now = (await one.put(end.key("p/k"), b"")).revision
        reached = anyio.Event()

        async def wait() -> None:
            await cache.wait_revision(now + 3)
            reached.set()

        with anyio.fail_after(SOON_S):
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(wait)
                await told(cache, now)
                assert cache.revision >= now + 3 or not reached.is_set()
                for _ in range(3):
                    await one.put(end.key("elsewhere"), b"")


async def test_cancelled_wait_stops_requesting_progress(end: End) -> None:
    async with clients(end) as (one, other), Cache(other, end.key("p/")) as cache:
        with anyio.CancelScope() as scope:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(cache.wait_revision, 2**40)
                while not cache._wanted:
                    await anyio.lowlevel.checkpoint()
                scope.cancel()
        assert cache._wanted == []
        put = await one.put(end.key("p/k"), b"")
        await told(cache, put.revision)


async def test_changes_arrive_in_order_with_previous_values(end: End) -> None:
    async with clients(end) as (one, other), Cache(other, end.key("p/")) as cache:
        changes = cache.changes()
        key = end.key("p/k")
        await one.put(key, b"1")
        await one.txn(success=[Put(key, b"2"), Put(end.key("p/l"), b"")])
        await one.delete(key)
        with anyio.fail_after(SOON_S):
            seen = [await anext(changes) for _ in range(4)]
        created, changed, _, deleted = seen
        assert [event.kind for event in seen] == [EventKind.PUT] * 3 + [EventKind.DELETE]
        assert created.prev_kv is None
        assert changed.prev_kv == created.kv
        assert deleted.prev_kv == changed.kv
        assert [event.kv.key for event in seen[1:3]] == [key.encode(), end.key("p/l").encode()]
        with anyio.CancelScope() as scope:
            scope.cancel()
            await anext(changes)
        await one.put(key, b"3")
        with anyio.fail_after(SOON_S):
            assert (await anext(changes)).kv.value == b"3"


async def test_slow_reader_of_changes_gets_changes_lost(end: End) -> None:
    async with clients(end) as (one, other), Cache(other, end.key("p/"), history=3) as cache:
        changes = cache.changes()
        for n in range(5):
            put = await one.put(end.key("p/k"), b"%d" % n)
        await told(cache, put.revision)
        with pytest.raises(ChangesLost) as caught:
            await anext(changes)
        assert caught.value.lost == 2


async def test_prefix_is_reloaded_after_a_compaction(end: End) -> None:
    async with clients(end) as (one, other), held(other) as (watches, behind):
        names = [end.key(f"p/{name}") for name in "abcd"]
        for name in names[:3]:
            await one.put(name, b"old")
        async with Cache(behind, end.key("p/")) as cache:
            changes = cache.changes()
            was = cache.peek_prefix()
            watches.hold()
            await one.txn(success=[Delete(names[0]), Put(names[1], b"new"), Put(names[3], b"new")])
            come = await one.put(end.key("p/come"), b"")
            last = await one.delete(end.key("p/come"))
            watches.fail = WatchCompacted(come.revision)
            watches.open.set()
            await told(cache, last.revision)
            assert cache.peek_prefix() == (await one.get_prefix(end.key("p/"))).kvs
            assert cache.size_bytes == sum(len(kv.key) + len(kv.value) for kv in cache.peek_prefix())
            with anyio.fail_after(SOON_S):
                seen = {(event.kind, event.kv.key): event for event in [await anext(changes) for _ in range(3)]}
            deleted = seen[EventKind.DELETE, names[0].encode()]
            assert deleted.prev_kv == was[0]
            assert deleted.revision >= last.revision
            assert seen[EventKind.PUT, names[1].encode()].prev_kv == was[1]
            assert seen[EventKind.PUT, names[3].encode()].prev_kv is None
            await one.put(names[0], b"again")
            with anyio.fail_after(SOON_S):
                assert (await anext(changes)).kv.value == b"again"


async def test_fatal_watch_error_fails_the_cache_and_keeps_its_contents(end: End) -> None:
    async with clients(end) as (one, other), held(other) as (watches, client):
        await one.put(end.key("p/k"), b"v")
        async with Cache(client, end.key("p/")) as cache:
            changes = cache.changes()
            watches.hold()
            await one.put(end.key("p/l"), b"")
            watches.fail = errors.PermissionDenied()
            watches.open.set()
            with pytest.raises(errors.PermissionDenied), anyio.fail_after(SOON_S):
                await anext(changes)
            with pytest.raises(errors.PermissionDenied):
                await cache.get(end.key("p/k"))
            with pytest.raises(errors.PermissionDenied):
                await cache.wait_revision(2**40)
            assert isinstance(cache.error, errors.PermissionDenied)
            assert cache.peek(end.key("p/k")).kv is not None


async def test_prefix_that_is_or_grows_too_large_is_rejected(end: End) -> None:
    async with clients(end) as (one, other):
        await one.put(end.key("p/k"), b"x" * 1000)
        with pytest.raises(TooLarge, match="smaller prefix"):
            async with Cache(other, end.key("p/"), size_bytes_max=1000):
                pass
        async with Cache(other, end.key("p/"), size_bytes_max=2000) as cache:
            put = await one.put(end.key("p/l"), b"x" * 1000)
            with pytest.raises(TooLarge), anyio.fail_after(SOON_S):
                await cache.wait_revision(put.revision + 1)


async def test_kept_changes_are_bounded_in_bytes(end: End) -> None:
    async with clients(end) as (one, other), Cache(other, end.key("p/"), size_bytes_max=4000) as cache:
        for n in range(20):
            put = await one.put(end.key("p/k"), b"%1000d" % n)
        await told(cache, put.revision)
        assert sum(_kept_bytes(event) for event in cache._history) == cache._history_bytes <= 4000
        assert cache._change(cache._counted - 1).kv.value == b"%1000d" % 19


def _kept_bytes(event: Event) -> int:
    return sum(len(kv.key) + len(kv.value) for kv in (event.kv, event.prev_kv) if kv is not None)


async def test_body_exception_propagates_unchanged(end: End) -> None:
    async with clients(end) as (_, other):
        with pytest.raises(LookupError):
            async with Cache(other, end.key("p/")):
                raise LookupError
        with anyio.CancelScope() as scope:
            async with Cache(other, end.key("p/")):
                scope.cancel()
                await anyio.lowlevel.checkpoint()
        assert scope.cancelled_caught


@pytest.mark.parametrize("seed", range(3))
async def test_cache_tracks_any_sequence_of_operations(end: End, seed: int) -> None:
    """Random writes at any depth of the prefix, in a namespace; at the end the copy is equal to the store."""
    random = Random(seed)
    async with clients(end) as (one, other):
        inside = one.namespace(end.key("n/"))
        async with Cache(other.namespace(end.key("n/")), "p/") as cache:
            changes = cache.changes()
            copy: dict[bytes, bytes] = {}
            revision = 0
            for _ in range(60):
                key = random.choice(("p/a", "p/b", "p/b/c", "p", "q", "p/d"))
                choice = random.random()
                if choice < 0.6:
                    revision = (await inside.put(key, b"%d" % random.randrange(100))).revision
                elif choice < 0.8:
                    revision = (await inside.delete(key)).revision
                else:
                    revision = (await inside.delete_prefix(key)).revision
            last = await inside.put("p/last", b"")
            await told(cache, max(revision, last.revision))
            with anyio.fail_after(SOON_S):
                async for event in changes:
                    if event.kind is EventKind.PUT:
                        copy[event.kv.key] = event.kv.value
                    else:
                        del copy[event.kv.key]
                    if event.revision == last.revision:
                        break
            page = await inside.get_prefix("p/")
            assert cache.peek_prefix() == page.kvs
            assert copy == {kv.key: kv.value for kv in page}


async def test_reload_after_a_compaction_outlasts_an_outage(end: End) -> None:
    failures, compactions = [errors.NoLeader()], [WatchCompacted(1)]

    class Failing(View):
        created_revision = 1

        async def do(self, op, *, endpoint=None):
            if failures:
                raise failures.pop()
            return await self.inner.do(op)

        async def watch(self, request):
            return self if compactions else await self.inner.watch(request)

        async def receive(self):
            failures.append(errors.NoLeader())
            raise compactions.pop()

        async def request_progress(self):
            await anyio.lowlevel.checkpoint()

        close = request_progress

    async with clients(end, 1) as [client]:
        with pytest.raises(errors.NoLeader):
            await Cache(Client(Failing(client.backend)), end.key()).__aenter__()
        async with Cache(Client(Failing(client.backend)), end.key()) as cache:
            await cache.wait_revision((await client.put(end.key("k"), b"1")).revision)
            assert cache.peek(end.key("k")).kv.value == b"1"
