"""Read-write locks: many readers or one writer, in arrival order."""

from __future__ import annotations

import anyio
import pytest

from tests.lib.client.ends import End
from tests.lib.client.recipes.several import clients, keys, until_keys
from trimaran_client import Client, Put
from trimaran_client.locks.mutex import LockLost
from trimaran_client.recipes.rwmutex import RWMutex

pytestmark = pytest.mark.anyio


async def test_readers_share_the_lock_and_keys_match_the_go_client(end: End) -> None:
    """recipes/rwmutex.go: "read/" or "write/" under the name, then a unique part."""
    async with clients(end) as [client, other], client.session() as a, other.session() as b:
        async with RWMutex(a, end.key("rw")).read() as first, RWMutex(b, end.key("rw")).read() as second:
            assert first.key.startswith(end.key("rw/read/").encode())
            assert await keys(client, end.key("rw/")) == [first.key, second.key]
        async with RWMutex(a, end.key("rw")).write() as only:
            assert only.key.startswith(end.key("rw/write/").encode())
            assert await client.txn(compare=[only.held], success=[Put(end.key("k"), b"")])
        assert await keys(client, end.key("rw/")) == []


async def test_one_session_may_read_several_times(end: End) -> None:
    async with clients(end, 1) as [client], client.session() as session:
        mutex = RWMutex(session, end.key("rw"))
        async with mutex.read() as first, mutex.read() as second:
            assert first.key != second.key
            assert 0 < first.fencing_token < second.fencing_token


async def test_writer_excludes_all_others_and_is_not_overtaken(end: End) -> None:
    order: list[str] = []

    async def take(client: Client, kind: str, name: str) -> None:
        async with client.session() as session:
            mutex = RWMutex(session, end.key("rw"))
            async with mutex.read() if kind == "read" else mutex.write():
                order.append(name)

    async with clients(end, 4) as some, some[0].session() as session:
        async with anyio.create_task_group() as tasks, RWMutex(session, end.key("rw")).read():
            asked = [("write", "writer"), ("read", "late reader"), ("write", "late writer")]
            for number, (client, (kind, name)) in enumerate(zip(some[1:], asked, strict=True)):
                tasks.start_soon(take, client, kind, name)
                await until_keys(some[0], end.key("rw/"), 2 + number)
            assert order == [], "a reader behind a writer waits, or the writer would starve"
        assert order == ["writer", "late reader", "late writer"]


async def test_writes_are_not_lost(end: End) -> None:
    async def count(client: Client) -> None:
        async with client.session() as session:
            for _ in range(3):
                async with RWMutex(session, end.key("rw")).write() as lock:
                    kv = await client.get(end.key("n"))
                    number = 0 if kv is None else int(kv.value)
                    put = Put(end.key("n"), b"%d" % (number + 1))
                    assert await client.txn(compare=[lock.held], success=[put])

    async with clients(end, 3) as some:
        async with anyio.create_task_group() as tasks:
            for client in some:
                tasks.start_soon(count, client)
        kv = await some[0].get(end.key("n"))
        assert kv is not None
        assert kv.value == b"9"


async def test_cancelled_or_failed_attempt_leaves_no_key(end: End) -> None:
    async with clients(end) as [client, other], client.session() as a, other.session() as b:
        mine, theirs = RWMutex(a, end.key("rw")), RWMutex(b, end.key("rw"))
        async with mine.write() as lock:
            for hold in (theirs.read(timeout_s=0.05), theirs.write(timeout_s=0.05)):
                with pytest.raises(TimeoutError):
                    async with hold:
                        pytest.fail("acquired while a writer holds the lock")
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(theirs.read().__aenter__)
                await until_keys(client, end.key("rw/"), 2)
                tasks.cancel_scope.cancel()
            assert await keys(client, end.key("rw/")) == [lock.key]
        with pytest.raises(ZeroDivisionError):
            async with theirs.read():
                _ = 1 // 0
        assert await keys(client, end.key("rw/")) == []


async def test_loss_of_a_key_is_detected_immediately(end: End) -> None:
    async with (
        clients(end) as [client, other],
        client.session(ttl_s=3600) as session,
        RWMutex(session, end.key("rw")).read() as share,
        anyio.create_task_group() as tasks,
    ):
        tasks.start_soon(other.delete, share.key)
        with pytest.raises(LockLost), share.cancel_on_loss():
            await anyio.sleep_forever()
