"""Any RPC by its path, options for all calls of a client, and operations given as values."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, cast

import anyio
import pytest

import trimaran
from tests.lib.client.embedded.nodes import settings
from tests.lib.client.ends import SOON_S, End
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.client import open_node_asyncio
from trimaran_client import Client, Delete, DeleteResult, Get, Key, Put, PutResult, RangePage, Txn, TxnResult
from trimaran_client.calls.backend import CallOptions, LeaseHold, ResponseStream
from trimaran_host.embedded.aio import AsyncioHold, AsyncioResponses

pytestmark = pytest.mark.anyio

RANGE = "/etcdserverpb.KV/Range"
LOCK = "/v3lockpb.Lock/Lock"
SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot"


def range_request(key: str) -> bytes:
    return pb.RangeRequest(key=key.encode()).SerializeToString()


async def lock(client: Client, name: str, lease_id: int) -> pb.LockResponse:
    request = pb.LockRequest(name=name.encode(), lease=lease_id).SerializeToString()
    return pb.LockResponse.FromString(await client.backend.call(LOCK, request))


async def test_any_rpc_can_be_called_by_its_path(end: End) -> None:
    async with end.connect() as client:
        await client.put(end.key("k"), b"v")
        response = pb.RangeResponse.FromString(await client.backend.call(RANGE, range_request(end.key("k"))))
        assert [kv.value for kv in response.kvs] == [b"v"]


async def test_failed_call_raises_the_class_from_the_error_table(end: End) -> None:
    async with end.connect() as client:
        with pytest.raises(errors.EmptyKey):
            await client.backend.call(RANGE, range_request(""))


async def test_lease_object_instead_of_its_id_is_rejected(end: End) -> None:
    async with end.connect() as client, client.lease(60) as lease, client.session() as session:
        for given, name in ((lease, "id"), (session, "lease_id")):
            with pytest.raises(TypeError, match=rf"pass its \.{name}$"):
                await client.put(end.key("k"), b"v", lease=given)
            for call in (client.lease_renew, client.lease_revoke, client.lease_time_to_live):
                with pytest.raises(TypeError, match=rf"pass its \.{name}$"):
                    await call(given)


async def test_value_of_the_wrong_type_is_rejected_at_the_call_site(end: End) -> None:
    """And not in a task of the client, which would end all its watches."""
    wrong: Any = None
    async with end.connect() as client, client.watch(end.key("k")) as watch:
        calls: list[Callable[[], Awaitable[object]]] = [
            lambda: client.get(wrong),
            lambda: client.get_prefix(wrong),
            lambda: client.put(wrong, b"v"),
            lambda: client.put("k", wrong),
            lambda: client.txn(compare=[wrong]),
            lambda: client.watch("k", start_revision=cast(int, "7")).__aenter__(),
            lambda: client.lock(wrong).__aenter__(),
        ]
        for call in calls:
            with pytest.raises(TypeError, match=r"must be|is not a comparison|interpreted as an integer"):
                await call()
        with pytest.raises(ValueError, match="order='up': must be one of ascend, descend"):
            await client.get_prefix("k", order=cast(Any, "up"))
        with pytest.raises(errors.EmptyKey):
            client.watch("")
        await client.put(end.key("k"), b"v")
        assert (await anext(watch)).kv.value == b"v"


@pytest.mark.parametrize(
    ("path", "text"),
    [
        ("/etcdserverpb.KV/Fly", "unknown method Fly for service etcdserverpb.KV"),
        ("/etcdserverpb.Birds/Fly", "unknown service etcdserverpb.Birds"),
    ],
)
async def test_unknown_path_is_unimplemented(end: End, path: str, text: str) -> None:
    async with end.connect() as client:
        with pytest.raises(errors.StatusError) as refused:
            await client.backend.call(path, b"")
        assert refused.value.code is errors.StatusCode.UNIMPLEMENTED
        assert refused.value.text == text
        with pytest.raises(errors.StatusError) as refused:  # noqa: PT012 - the backend decides which call raises
            responses = await client.backend.stream(path, b"")
            await responses.receive()
        assert refused.value.code is errors.StatusCode.UNIMPLEMENTED


async def test_explicit_endpoint_is_used_if_the_backend_has_endpoints(end: End) -> None:
    async with end.connect() as client:
        if end.is_embedded:
            assert client.backend.endpoints == ()
            with pytest.raises(ValueError, match="http://here:1"):
                await client.backend.call(RANGE, range_request("k"), endpoint="http://here:1")
            with pytest.raises(ValueError, match="http://here:1"):
                await client.backend.stream(SNAPSHOT, b"", endpoint="http://here:1")
        else:
            (endpoint,) = client.backend.endpoints
            await client.backend.call(RANGE, range_request("k"), endpoint=endpoint)


async def test_response_stream_is_read_to_its_end(end: End) -> None:
    async with end.connect() as client:
        await client.put(end.key("k"), b"v" * 100_000)
        responses = await client.backend.stream(SNAPSHOT, b"")
        size = 0
        with pytest.raises(anyio.EndOfStream):  # noqa: PT012
            while True:
                size += len(pb.SnapshotResponse.FromString(await responses.receive()).blob)
        assert size > 100_000
        await responses.close()


async def test_abandoned_response_stream_is_closed(end: End) -> None:
    """A member allows four snapshots at a time, so a fifth would be rejected if one were left open."""
    async with end.connect() as client:
        await client.put(end.key("k"), b"v" * 100_000)
        for _ in range(8):
            responses = await client.backend.stream(SNAPSHOT, b"")
            await responses.receive()
            await responses.close()
        responses = await client.backend.stream(SNAPSHOT, b"")
        assert await responses.receive()
        await responses.close()


async def test_response_stream_keeps_messages_after_a_cancelled_receive(end: End) -> None:
    async with end.connect() as client:
        await client.put(end.key("k"), b"v" * 100_000)
        responses = await client.backend.stream(SNAPSHOT, b"")
        messages = []
        with anyio.fail_after(SOON_S), pytest.raises(anyio.EndOfStream):  # noqa: PT012
            for attempt in range(10_000):
                with anyio.CancelScope() as scope:
                    if attempt % 2:
                        scope.cancel()
                    messages.append(pb.SnapshotResponse.FromString(await responses.receive()))
        *blobs, last, digest = messages
        assert [message.remaining_bytes for message in (last, digest)] == [0, 0]
        assert messages[0].remaining_bytes == sum(len(message.blob) for message in (*blobs[1:], last))
        await responses.close()


async def test_call_that_exceeds_its_timeout_raises_deadline_exceeded(end: End) -> None:
    async with end.connect() as client:
        holder, waiter = await client.lease_grant(60), await client.lease_grant(60)
        await lock(client, end.key("lock"), holder.id)
        with anyio.fail_after(SOON_S):
            with pytest.raises(errors.DeadlineExceeded):
                await lock(client.using(timeout_s=0.2), end.key("lock"), waiter.id)
            await client.lease_revoke(holder.id)
            await lock(client.using(timeout_s=SOON_S), end.key("lock"), waiter.id)
            await client.lease_revoke(waiter.id)


async def test_view_returns_the_same_results_as_the_client(end: End) -> None:
    async with end.connect() as client:
        view = client.using(timeout_s=SOON_S)
        assert await view.get(end.key("k")) is None
        put = await view.put(end.key("k"), b"v", prev_kv=True)
        assert await view.get_prefix(end.key("k")) == await client.get_prefix(end.key("k"))
        assert await view.txn(compare=[Key(end.key("k")).mod_revision == put.revision])
        assert (await view.delete(end.key("k"))).deleted == 1
        lease = await view.lease_grant(60)
        assert await view.lease_renew(lease.id) == 60
        assert (await view.lease_time_to_live(lease.id)).exists
        assert lease.id in await view.leases()
        await view.lease_revoke(lease.id)
        async with view.watch(end.key("k")) as watch, view.lease(60) as held:
            await view.put(end.key("k"), b"w", lease=held.id)
            assert (await anext(watch)).kv.value == b"w"
        assert view.backend.endpoints == client.backend.endpoints
        assert type(view.using(timeout_s=None).backend) is type(client.backend)


async def test_using_keeps_the_options_that_it_is_not_given(end: End) -> None:
    async with end.connect() as client:
        view = client.using(timeout_s=7).namespace("n/").using(require_leader=True)
        assert view.backend.call_options == view.using().backend.call_options == CallOptions(7, True)
        assert view.backend.call_timeout_s == 7
        assert view.using(timeout_s=None).backend.call_options == CallOptions(None, True)
        assert view.using(require_leader=False).backend.call_options == CallOptions(7, False)


def test_blocking_using_keeps_the_options_for_calls_of_either_thread() -> None:
    with trimaran.open_node_blocking(storage="memory") as node:
        view = node.using(timeout_s=7).using(require_leader=True)
        assert view._inner.backend.call_options == view._binding.here.backend.call_options == CallOptions(7, True)


async def test_timeout_does_not_end_a_watch(end: End) -> None:
    async with end.connect() as client, client.using(timeout_s=0.01).watch(end.key("k")) as watch:
        with anyio.move_on_after(0.1) as scope:  # ten times the limit; the call must not time out meanwhile
            await anext(watch)
        assert scope.cancelled_caught
        await client.put(end.key("k"), b"v")
        assert (await anext(watch)).kv.value == b"v"


@pytest.mark.parametrize("timeout_s", [0, -1.0, float("nan")])
async def test_invalid_timeout_is_rejected(end: End, timeout_s: float) -> None:
    async with end.connect() as client:
        with pytest.raises(ValueError, match=f"timeout_s={timeout_s}"):
            client.using(timeout_s=timeout_s)


async def test_call_that_requires_a_leader_succeeds_if_there_is_one(end: End) -> None:
    async with end.connect() as client:
        view = client.using(require_leader=True, timeout_s=SOON_S)
        put = await view.put(end.key("k"), b"v")
        assert await view.get(end.key("k")) is not None
        response = await view.backend.using(CallOptions(require_leader=True)).call(RANGE, range_request(end.key("k")))
        assert pb.RangeResponse.FromString(response).count == 1
        async with view.watch(end.key("k"), start_revision=put.revision) as watch:
            assert (await anext(watch)).kv.value == b"v"


async def test_request_object_is_executed(end: End) -> None:
    key = end.key("k")
    async with end.connect() as client:
        assert isinstance(await client.do(Put(key, b"v")), PutResult)
        page = await client.do(Get(key))
        assert isinstance(page, RangePage)
        assert [kv.value for kv in page] == [b"v"]
        txn = await client.do(Txn((Key(key).exists,), (Get(key),)))
        assert isinstance(txn, TxnResult)
        assert [kv.value for kv in txn.results[0]] == [b"v"]  # type: ignore[union-attr]
        deleted = await client.do(Delete(key))
        assert isinstance(deleted, DeleteResult)
        assert deleted.deleted == 1
        with pytest.raises(TypeError, match="is not an operation"):
            await client.do("get k")  # type: ignore[call-overload]


async def let_go(opened: ResponseStream | LeaseHold) -> None:
    if isinstance(opened, AsyncioHold):
        await opened.stop(revoke=False)
    else:
        assert isinstance(opened, AsyncioResponses)
        await opened.close()


def test_resource_opened_for_a_cancelled_asyncio_task_is_closed(tmp_path: Path) -> None:
    """Cancelled at every step of the event loop, from before the request until after its result."""

    async def main() -> None:
        async with open_node_asyncio(**settings(tmp_path)) as node:
            calls = node.backend._inner.calls  # type: ignore[attr-defined]
            for turns in range(200):
                grant = await node.lease_grant(600)
                for opening in (node.backend.stream(SNAPSHOT, b""), node.backend.lease_hold(grant)):
                    task: asyncio.Task[ResponseStream | LeaseHold] = asyncio.ensure_future(opening)
                    for _ in range(turns):
                        if not task.done():
                            await asyncio.sleep(0)
                    if task.cancel():
                        with pytest.raises(asyncio.CancelledError):
                            await task
                    else:
                        await let_go(task.result())
                    # The node's thread runs jobs that come together in any order, so the close may take a moment.
                    async with asyncio.timeout(SOON_S):
                        while calls.open or (calls.renewals and not calls.renewals.is_idle):
                            await node.get("a round trip")

    asyncio.run(main())
