"""Leasing: a client reads the keys it owns without the server, always correctly, and writers get their turn.

The protocol is that of etcd's client.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random

import anyio
import anyio.lowlevel
import pytest
import trio
import trio.testing

from tests.lib.client.ends import SOON_S, End
from tests.lib.client.recipes.several import SHORTEST_TTL_S, clients
from trimaran.api import errors
from trimaran.api.errors import ApiError
from trimaran.client import open_node
from trimaran_client import Backend, Client, Delete, Get, Key, KeyValue, Put, RangePage, Txn, TxnResult
from trimaran_client.calls.backend import View, WatchStream
from trimaran_client.data.requests import Compare, Op, WatchFrom
from trimaran_client.data.values import OpResult, WatchBatch
from trimaran_client.recipes.leasing_kv import LeasingClient, leasing
from trimaran_client.recipes.leasing_session import REVOKE
from trimaran_testing.sim import linearizability
from trimaran_testing.sim.history import Recorder

pytestmark = pytest.mark.anyio


class Counted(View):
    """A backend that counts requests, and can make transactions fail, before or after they are applied."""

    def __init__(self, inner: Backend) -> None:
        super().__init__(inner)
        self.asked = 0
        self.fail_before: ApiError | None = None
        self.fail_after: ApiError | None = None
        #: Whether these failures also hit the transactions that release keys in the background, which have no condition.
        self.fails_releases = False
        #: Hold back the next transaction's response until `release` is set; `held` is set once the response has come.
        self.hold_next = False
        self.held = anyio.Event()
        self.release = anyio.Event()

    def hold(self) -> None:
        self.hold_next, self.held, self.release = True, anyio.Event(), anyio.Event()

    async def get(self, key: bytes) -> KeyValue | None:
        self.asked += 1
        return await self.inner.get(key)

    async def do(self, op: Op, *, endpoint: str | None = None) -> OpResult:
        self.asked += isinstance(op, Get | Txn)
        return await (self._txn(op) if isinstance(op, Txn) else self.inner.do(op, endpoint=endpoint))

    async def _txn(self, request: Txn) -> OpResult:
        if not request.compare and not self.fails_releases:
            return await self.inner.do(request)
        before, self.fail_before = self.fail_before, None
        if before is not None:
            raise before
        hold, self.hold_next = self.hold_next, False
        result = await self.inner.do(request)
        if hold:
            self.held.set()
            await self.release.wait()
        after, self.fail_after = self.fail_after, None
        if after is not None:
            raise after
        return result

    async def lease_hold(self, grant):
        self.lease = await self.inner.lease_hold(grant)
        return self.lease

    async def stop_renewing(self) -> None:
        await self.lease.stop(revoke=False)


class Silent(Counted):
    """A backend whose watches deliver nothing, as if the connection were cut."""

    async def watch(self, request: WatchFrom) -> WatchStream:
        return SilentWatch(await self.inner.watch(request))


class SilentWatch:
    def __init__(self, stream: WatchStream) -> None:
        self.created_revision = stream.created_revision
        self.request_progress = stream.request_progress
        self.close = stream.close

    async def receive(self) -> WatchBatch:
        await anyio.sleep_forever()
        raise AssertionError("woken only by cancellation")


@asynccontextmanager
async def owner(end: End, client: Client, ttl_s: int = 60) -> AsyncIterator[tuple[LeasingClient, Counted]]:
    backend = Counted(client.backend)
    async with leasing(Client(backend), end.key("leasing/"), ttl_s=ttl_s) as cached:
        yield cached, backend


async def eventually(condition: Callable[[], Awaitable[bool]]) -> None:
    with anyio.fail_after(SOON_S):
        while not await condition():
            await anyio.lowlevel.checkpoint()


async def test_owned_key_is_read_without_a_server(end: End) -> None:
    async with clients(end) as (plain, other), owner(end, other) as (cached, backend):
        key = end.key("k")
        put = await plain.put(key, b"v")
        first = await cached.get(key)
        asked = backend.asked
        assert first == await plain.get(key)
        for _ in range(100):
            assert await cached.get(key) == first
        page = await cached.request(Get(key, keys_only=True))
        assert [kv.value for kv in page] == [b""]
        assert page.revision >= put.revision
        assert (await cached.request(Get(key, count_only=True))).count == 1
        assert await cached.get(key, serializable=True) == first
        assert backend.asked == asked
        assert cached.owns(key)


async def test_missing_key_can_be_owned(end: End) -> None:
    async with clients(end) as (plain, other), owner(end, other) as (cached, backend):
        assert await cached.get(end.key("none")) is None
        asked = backend.asked
        assert await cached.get(end.key("none")) is None
        assert backend.asked == asked
        await cached.put(end.key("none"), b"v")
        asked = backend.asked
        assert await cached.get(end.key("none")) == await plain.get(end.key("none"))
        assert backend.asked == asked


async def test_key_layout_matches_the_etcd_client(end: End) -> None:
    """Own a key as etcd's client does (client/v3/leasing/kv.go, acquire), until the end of the block.

    The leasing key is <prefix><key>, empty, on the session's lease.
    """
    async with clients(end) as (plain, other):
        leasing_key = end.key("leasing/") + end.key("k")
        async with owner(end, other) as (cached, _):
            await cached.get(end.key("k"))
            found = await plain.get(leasing_key)
            assert found is not None
            assert (found.value, found.lease) == (b"", cached.lease_id)
        assert await plain.get(leasing_key) is None
        assert not (await plain.lease_time_to_live(found.lease)).exists


async def test_owner_releases_a_key_on_an_etcd_style_revocation(end: End) -> None:
    """The steps of `revoke` in etcd's Go client: write REVOKE and keep the lease, then wait for the deletion."""
    async with clients(end) as (plain, other), owner(end, other) as (cached, _):
        key, leasing_key = end.key("k"), end.key("leasing/") + end.key("k")
        await cached.get(key)
        refused = await plain.txn(
            compare=[Key(leasing_key).create_revision < 1],
            success=[Put(key, b"new")],
            failure=[Put(leasing_key, REVOKE, keep_lease=True)],
        )
        assert not refused.succeeded
        with anyio.fail_after(SOON_S):
            async with plain.watch(leasing_key, start_revision=refused.revision + 1, puts=False) as watch:
                await anext(watch)
        assert not cached.owns(key)
        await plain.put(key, b"new")
        found = await cached.get(key)
        assert found is not None
        assert found.value == b"new"


async def test_writer_waits_for_an_owner_that_uses_the_etcd_client(end: End) -> None:
    """The test plays the owner: it gets REVOKE on its lease, and the write completes once it drops its leasing key."""
    async with clients(end) as (plain, other), owner(end, other) as (cached, _), plain.lease(60) as lease:
        key, leasing_key = end.key("k"), end.key("leasing/") + end.key("k")
        await plain.put(leasing_key, b"", lease=lease.id)
        assert await cached.get(key) is None
        assert not cached.owns(key)
        with anyio.fail_after(SOON_S):
            async with anyio.create_task_group() as tasks, plain.watch(leasing_key) as watch:
                tasks.start_soon(cached.put, key, b"v")
                asked = await anext(watch)
                assert (asked.kv.value, asked.kv.lease) == (REVOKE, lease.id)
                assert await plain.get(key) is None
                await plain.delete(leasing_key)
        found = await plain.get(key)
        assert found is not None
        assert found.value == b"v"


@pytest.mark.long
@pytest.mark.parametrize("write", ["put", "delete", "txn", "delete_range"])
async def test_owners_release_keys_to_each_other(end: End, write: str) -> None:
    async with clients(end) as (one, other), owner(end, one) as (first, _), owner(end, other) as (second, _):
        key = end.key("p/k")
        for round_ in range(5):
            mine, yours = (first, second) if round_ % 2 else (second, first)
            await mine.put(key, b"old%d" % round_)
            old = await mine.get(key)
            assert old is not None
            value: bytes | None = b"new%d" % round_
            assert value is not None
            if write == "put":
                await yours.put(key, value)
            elif write == "txn":
                await yours.txn(success=[Txn(success=(Put(key, value), Put(end.key("p/l"), value)))])
            elif write == "delete":
                assert (await yours.delete(key)).deleted == 1
                value = None
            else:
                assert (await yours.delete_prefix(end.key("p/"))).deleted >= 1
                value = None
            for cached in (mine, yours):
                kv = await cached.get(key)
                assert (None if kv is None else kv.value) == value


async def test_cached_write_matches_the_server(end: End) -> None:
    async with clients(end) as (plain, other), owner(end, other) as (cached, backend):
        keys = [end.key(f"k/{n}") for n in range(4)]
        await plain.put(keys[3], b"there")
        for key in keys:
            await cached.get(key)
        previous = await cached.put(keys[0], b"1")
        assert (await cached.put(keys[0], b"2", prev_kv=True)).prev_kv == KeyValue(
            keys[0].encode(), b"1", previous.revision, previous.revision, 1
        )
        await cached.txn(
            compare=[Key(keys[3]).exists],
            success=[Put(keys[1], b"3"), Txn(success=(Put(keys[3], keep_value=True),)), Get(keys[2])],
            failure=[Put(keys[2], b"not taken")],
        )
        await cached.delete(keys[0])
        await cached.put(keys[0], b"4")
        asked = backend.asked
        assert [await cached.get(key) for key in keys] == [await plain.get(key) for key in keys]
        assert backend.asked == asked
        assert (await cached.delete_prefix(end.key("k/"))).deleted == 3
        asked = backend.asked
        assert [await cached.get(key) for key in keys] == [None] * 4
        assert backend.asked == asked
        assert (await plain.get_prefix(end.key("k/"))).kvs == ()


async def test_local_transaction_on_owned_keys_matches_the_server(end: End) -> None:
    async with clients(end) as (plain, other), owner(end, other) as (cached, backend):
        here, missing = end.key("k"), end.key("none")
        await plain.put(here, b"abc")
        put = await plain.put(here, b"abd")
        for key in (here, missing):
            await cached.get(key)
        comparisons = [compare for key in (here, missing) for compare in _comparisons(key, put.revision)]
        for compare in comparisons:
            success, failure = (Get(here), Txn(failure=(Get(missing),))), (Get(missing),)
            asked = backend.asked
            served = await cached.txn(compare=[compare], success=success, failure=failure)
            assert backend.asked == asked
            expected_result = await plain.txn(compare=[compare], success=success, failure=failure)
            assert (served.succeeded, _results(served)) == (expected_result.succeeded, _results(expected_result)), (
                compare
            )
            assert served.revision >= put.revision


def _comparisons(key: str, revision: int) -> list[Compare]:
    named = Key(key)
    found = [named.value == b"abd", named.value != b"abd", named.value > b"abc", named.value < b"abc"]
    for number in (named.version, named.create_revision, named.mod_revision, named.lease):
        for operand in (0, 1, 2, revision - 1, revision):
            found += [number == operand, number != operand, number > operand, number < operand]
    return found


def _results(result: TxnResult) -> list[object]:
    return [_results(each) if isinstance(each, TxnResult) else getattr(each, "kvs", None) for each in result.results]


async def test_ranges_and_older_revisions_are_read_from_the_server(end: End) -> None:
    async with clients(end) as (plain, other), owner(end, other) as (cached, _):
        first = await plain.put(end.key("k/a"), b"1")
        await cached.get(end.key("k/a"))
        await cached.put(end.key("k/a"), b"2")
        await plain.put(end.key("k/b"), b"")
        assert [kv.value for kv in await cached.get_prefix(end.key("k/"))] == [b"2", b""]
        old = await cached.get(end.key("k/a"), revision=first.revision)
        assert old is not None
        assert old.value == b"1"
        with pytest.raises(errors.EmptyKey):
            await cached.get("")
        with pytest.raises(errors.EmptyKey):
            await cached.put("", b"")


async def test_key_with_a_lease_is_not_owned(end: End) -> None:
    """It may expire without notice. Even if the owner itself adds the lease (etcd's Go client still owns it then)."""
    async with clients(end) as (plain, other), owner(end, other) as (cached, _), plain.lease(60) as lease:
        await plain.put(end.key("a"), b"", lease=lease.id)
        await cached.get(end.key("a"))
        assert not cached.owns(end.key("a"))
        await cached.get(end.key("b"))
        await cached.put(end.key("b"), b"", lease=lease.id)
        assert not cached.owns(end.key("b"))
        await plain.lease_revoke(lease.id)
        assert await cached.get(end.key("a")) is None
        assert await cached.get(end.key("b")) is None


async def test_open_ended_range_is_deleted(end: End) -> None:
    """With no end, the leasing keys range up to the end of their prefix. The namespace protects other tests' keys."""
    async with clients(end) as (one, other):
        ours, theirs = one.namespace(end.key("n/")), other.namespace(end.key("n/"))
        async with leasing(ours, "l/") as first, leasing(theirs, "l/") as second:
            await ours.put("k", b"")
            await ours.put("m", b"")
            await first.get("m")
            await second.get("k")
            with anyio.fail_after(SOON_S):
                assert (await second.delete_range("k", "l")).deleted == 1
                assert (await second.delete_range("l0", None)).deleted == 1
            assert not first.owns("m")
            assert await first.get("m") is None


async def test_deleting_everything_deletes_the_leasing_keys_and_ends_ownership(end: End) -> None:
    async with clients(end) as (one, _):
        inside = one.namespace(end.key("n/"))
        async with leasing(inside, "l/") as cached:
            await cached.put("k", b"")
            await cached.get("k")
            assert cached.owns("k")
            with anyio.fail_after(SOON_S):
                await cached.delete_prefix("")
            assert not cached.owns("k")
            assert await cached.get("k") is None


async def test_write_with_unknown_outcome_releases_the_key(end: End) -> None:
    async with clients(end) as (plain, other), owner(end, other) as (cached, backend):
        key, leasing_key = end.key("k"), end.key("leasing/") + end.key("k")
        for done in (False, True):
            await cached.put(key, b"old")
            await cached.get(key)
            await eventually(lambda: _owned(cached, key))
            backend.fail_before, backend.fail_after = (None, errors.Timeout()) if done else (errors.Timeout(), None)
            with pytest.raises(errors.Timeout):
                await cached.put(key, b"new")
            assert not cached.owns(key)
            kv = await cached.get(key)
            assert kv is not None
            assert kv.value == (b"new" if done else b"old")
            await eventually(lambda: _gone_or_owned(plain, leasing_key, cached, key))


async def test_write_applied_despite_no_space_is_read_back_correctly(end: End) -> None:
    """When a write exceeds the quota, etcd applies it and still returns NoSpace."""
    async with clients(end) as (_, other), owner(end, other) as (cached, backend):
        key = end.key("k")
        await cached.put(key, b"old")
        await eventually(lambda: _owned(cached, key))
        backend.fail_after = errors.NoSpace()
        with pytest.raises(errors.NoSpace):
            await cached.put(key, b"new")
        kv = await cached.get(key)
        assert kv is not None
        assert kv.value == b"new"


async def _owned(cached: LeasingClient, key: str) -> bool:
    await cached.get(key)
    return cached.owns(key)


async def _gone_or_owned(plain: Client, leasing_key: str, cached: LeasingClient, key: str) -> bool:
    return await plain.get(leasing_key) is None or cached.owns(key)


async def test_write_that_was_definitely_not_applied_keeps_the_key(end: End) -> None:
    async with clients(end) as (_, other), owner(end, other) as (cached, _backend):
        await cached.put(end.key("k"), b"v")
        await cached.get(end.key("k"))
        with pytest.raises(errors.LeaseNotFound):
            await cached.put(end.key("k"), b"w", lease=123456789)
        assert cached.owns(end.key("k"))
        with pytest.raises(errors.DuplicateKey):
            await cached.txn(success=[Put(end.key("k"), b""), Delete(end.key("k"))])
        kv = await cached.get(end.key("k"))
        assert kv is not None
        assert kv.value == b"v"


async def test_cancelled_read_or_write_leaves_a_client_that_works(end: End) -> None:
    async with clients(end) as (plain, other), owner(end, other) as (cached, _):
        key = end.key("k")
        for n in range(20):
            for call in (cached.get(key), cached.put(key, b"%d" % n)):
                with anyio.CancelScope() as scope:
                    async with anyio.create_task_group() as tasks:
                        tasks.start_soon(_do, call)
                        for _ in range(n % 5):
                            await anyio.lowlevel.checkpoint()
                        scope.cancel()
            with anyio.fail_after(SOON_S):
                await cached.put(key, b"sure")
            assert await cached.get(key) == await plain.get(key)


async def _do(call: Awaitable[object]) -> None:
    await call


async def test_lost_lease_ends_ownership_and_is_replaced(end: End) -> None:
    async with clients(end) as (plain, other), owner(end, other, SHORTEST_TTL_S) as (cached, _):
        key = end.key("k")
        await cached.put(key, b"v")
        await cached.get(key)
        was = cached.lease_id
        await plain.lease_revoke(was)
        await eventually(lambda: _lost(cached, key))
        await plain.put(key, b"by somebody else")
        kv = await cached.get(key)
        assert kv is not None
        assert kv.value == b"by somebody else"
        await cached.put(key, b"w")
        await eventually(lambda: _other_session(cached, was))
        await eventually(lambda: _owned(cached, key))
        assert await cached.get(key) == await plain.get(key)


async def _lost(cached: LeasingClient, key: str) -> bool:
    await anyio.lowlevel.checkpoint()
    return not cached.owns(key)


async def _other_session(cached: LeasingClient, was: int) -> bool:
    await anyio.lowlevel.checkpoint()
    return cached.lease_id not in (0, was)


async def test_without_a_renewal_ownership_ends(end: End) -> None:
    """Another client may write once the lease has expired, and the next read sees that write."""
    async with clients(end) as (one, other), owner(end, one, SHORTEST_TTL_S) as (cached, backend):
        key = end.key("k")
        await cached.get(key)
        await backend.stop_renewing()
        await eventually(lambda: _lost(cached, key))
        await other.put(key, b"new")
        kv = await cached.get(key)
        assert kv is not None
        assert kv.value == b"new"


def test_ownership_ends_before_the_lease_does(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The test moves the clock by hand. At each read the lease must still exist, or the key must no longer be owned."""

    async def main() -> None:
        async with open_node(data_dir=tmp_path, storage="memory") as node:
            backend = Silent(node.backend)
            async with leasing(Client(backend), "leasing/", ttl_s=10) as cached:
                await cached.get("k")
                lease_id = cached.lease_id
                await backend.stop_renewing()
                owned = 0
                while cached.owns("k"):
                    assert (await node.lease_time_to_live(lease_id)).exists
                    owned += 1
                    clock.jump(0.05)
                    await trio.testing.wait_all_tasks_blocked()
                assert owned > 100
                clock.rate = 1.0  # a stopping node polls until its threads have ended, so the clock has to run

    clock = trio.testing.MockClock(rate=0.0)
    monkeypatch.setattr("trimaran_client.leases.lease_expiry.now", clock.current_time)
    trio.run(main, clock=clock)


async def test_key_being_written_is_not_served_locally(end: End) -> None:
    """The write is applied but its response has not arrived yet: other clients can already read the new value."""
    async with clients(end) as (plain, other), owner(end, other) as (cached, backend):
        key = end.key("k")
        await cached.put(key, b"old")
        await cached.get(key)
        async with anyio.create_task_group() as tasks:
            backend.hold()
            tasks.start_soon(cached.put, key, b"new")
            await backend.held.wait()
            assert await cached.get(key) == await plain.get(key)
            page = await cached.txn(compare=[Key(key).value == b"old"], success=[], failure=[Get(key)])
            assert not page.succeeded
            backend.release.set()
        assert cached.owns(key)
        assert await cached.get(key) == await plain.get(key)


async def test_key_that_was_revoked_while_it_was_acquired_is_not_owned(end: End) -> None:
    """The revocation arrives before the response that would make the key owned."""
    async with clients(end) as (one, other), owner(end, one) as (first, backend), owner(end, other) as (second, _):
        key = end.key("k")
        backend.hold()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(first.get, key)
            await backend.held.wait()
            await second.put(key, b"new")
            backend.release.set()
        kv = await first.get(key)
        assert kv is not None
        assert kv.value == b"new"


async def test_range_is_not_deleted_under_an_older_owner(end: End) -> None:
    """The other owner's leasing key is older than the newest one that the deleting client owns in the range."""
    async with clients(end) as (one, other), owner(end, one) as (first, _), owner(end, other) as (second, _):
        await first.put(end.key("p/a"), b"")
        await first.get(end.key("p/a"))
        await second.get(end.key("p/b"))
        assert first.owns(end.key("p/a"))
        assert second.owns(end.key("p/b"))
        assert (await second.delete_prefix(end.key("p/"))).deleted == 1
        assert await first.get(end.key("p/a")) is None


async def test_body_exception_propagates_unchanged_and_the_lease_is_revoked(end: End) -> None:
    async with clients(end) as (plain, other):
        lease_id = 0
        with pytest.raises(LookupError):  # noqa: PT012  (the block is what raises)
            async with owner(end, other) as (cached, _):
                lease_id = cached.lease_id
                raise LookupError
        assert not (await plain.lease_time_to_live(lease_id)).exists
        with anyio.CancelScope() as scope:
            async with owner(end, other) as (cached, _):
                lease_id = cached.lease_id
                scope.cancel()
                await anyio.lowlevel.checkpoint()
        assert not (await plain.lease_time_to_live(lease_id)).exists


async def test_transaction_may_write_as_many_keys_as_the_server_allows(end: End) -> None:
    async with clients(end) as (plain, other), owner(end, other) as (cached, _):
        result = await cached.txn(success=[Put(end.key(f"k/{n}"), b"") for n in range(128)])
        assert len(result.results) == 128
        assert len(await plain.get_prefix(end.key("k/"), keys_only=True)) == 128
        with pytest.raises(errors.TooManyOps):
            await cached.txn(success=[Put(end.key(f"k/{n}"), b"") for n in range(129)])


async def test_compacted_revision_is_not_served_locally_again(end: End) -> None:
    """A caller that keeps reading at that revision, and starts over when it is compacted, must make progress."""
    async with clients(end) as (plain, other), owner(end, other) as (cached, _):
        key = end.key("k")
        await cached.get(key)
        await plain.put(end.key("other"), b"1")
        last = await plain.put(end.key("other"), b"2")
        await plain.compact(last.revision)
        page = await cached.request(Get(key))
        assert page.revision < last.revision
        with pytest.raises(errors.Compacted):
            await cached.get(end.key("other"), revision=page.revision)
        assert (await cached.request(Get(key))).revision >= last.revision


async def test_views_of_a_leasing_client_share_what_it_owns(end: End) -> None:
    async with clients(end) as (_, other), owner(end, other) as (cached, backend):
        await cached.put(end.key("n/k"), b"v")
        await cached.get(end.key("n/k"))
        asked = backend.asked
        kv = await cached.namespace(end.key("n/")).get("k")
        assert kv is not None
        assert kv.value == b"v"
        assert backend.asked == asked
        await cached.using(timeout_s=SOON_S).put(end.key("n/k"), b"w")
        kv = await cached.get(end.key("n/k"))
        assert kv is not None
        assert kv.value == b"w"


async def test_empty_prefix_is_rejected(end: End) -> None:
    async with end.connect() as client:
        with pytest.raises(ValueError, match="leasing prefix must not be empty"):
            leasing(client, "")


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
async def test_histories_of_leasing_clients_are_linearizable(end: End, seed: int) -> None:
    """Two clients that own keys, with two tasks each, and one that only reads; some writes get no response."""
    async with clients(end, 3) as (one, two, plain), owner(end, one) as (first, a), owner(end, two) as (second, b):
        keys = [end.key(f"h/{n}") for n in range(3)]
        recorder = Recorder()
        async with anyio.create_task_group() as tasks:
            for number, client in enumerate((first, first, second, second, plain)):
                random = Random(seed * 10 + number)
                worker = Worker(client, (a, b)[number // 2] if number < 4 else None, keys, random, number, recorder)
                tasks.start_soon(worker.run, 60)
        verdict = linearizability.check(recorder.history(), revisions=False)
        assert not verdict.violations, "\n".join(map(str, verdict.violations))
        assert not verdict.gave_up
        assert {type(operation.request) for operation in recorder.history().operations} == {Get, Put, Delete, Txn}


class Worker:
    """Run one operation after the other, and record when each was called and when it returned."""

    def __init__(
        self,
        client: Client,
        backend: Counted | None,
        keys: list[str],
        random: Random,
        number: int,
        recorder: Recorder,
    ) -> None:
        self._client = client
        self._backend = backend
        self._keys = keys
        self._random = random
        self._number = number
        self._recorder = recorder
        self._count = 0

    async def run(self, count: int) -> None:
        for _ in range(count):
            await self._one(self._random.choice(self._keys))
            if self._random.random() < 0.3:
                await anyio.lowlevel.checkpoint()

    async def _one(self, key: str) -> None:
        self._count += 1
        client, value = self._client, b"%d.%d" % (self._number, self._count)
        choice = self._random.random() if self._backend is not None else 0.0
        if choice < 0.5:
            await self._read(key)
            return
        if self._backend is not None and self._random.random() < 0.1:
            self._backend.fail_after, self._backend.fails_releases = errors.Timeout(), True
        if choice < 0.75:
            await self._do(Put(key, value), lambda: client.put(key, value))
        elif choice < 0.8:
            await self._do(Delete(key), lambda: client.delete_range(key, key + "\0"))
        elif choice < 0.85:
            await self._do(Delete(key), lambda: client.delete(key))
        elif before := (await self._read(key)).kvs:
            swap = Txn((Key(key).value == before[0].value,), (Put(key, value),), (Get(key),))
            await self._do(swap, lambda: client.txn(compare=swap.compare, success=swap.success, failure=swap.failure))

    async def _read(self, key: str) -> RangePage:
        async def read() -> RangePage:
            kv = await self._client.get(key)
            return RangePage(0, () if kv is None else (kv,), int(kv is not None))

        page = await self._do(Get(key), read)
        assert isinstance(page, RangePage)
        return page

    async def _do(self, request: Get | Put | Delete | Txn, call: Callable[[], Awaitable[OpResult]]) -> OpResult | None:
        recorder = self._recorder
        operation = recorder.invoke(self._number, 0, request, _now_us())
        try:
            result = await call()
        except errors.Timeout as error:
            recorder.failed(operation, _now_us(), error)
            return None
        recorder.ok(operation, _now_us(), 0, result)
        return result


def _now_us() -> int:
    return int(anyio.current_time() * 1_000_000)


async def test_keys_are_revoked_and_released_within_a_low_limit_of_operations(end):
    class Limited(View):
        async def do(self, op, *, endpoint=None):
            if len(getattr(op, "success", ())) > 2:
                raise errors.TooManyOps
            return await self.inner.do(op)

    async with clients(end) as both:
        one, other = (leasing(Client(Limited(each.backend)), end.key("leasing/"), ttl_s=600) for each in both)
        async with one, other:
            names = [end.key(f"k/{number}") for number in range(9)]
            for name in names:
                await one.get(name)
            assert all(map(one.owns, names))
            await other.delete_prefix(end.key("k/"))
            assert not any(map(one.owns, names))
