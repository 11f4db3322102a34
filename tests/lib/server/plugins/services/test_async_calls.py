"""Async handlers of services. tests/lib/server/callers tests their client's permissions."""

from contextlib import suppress

import pytest
import trio
import trio.testing
from google.protobuf.wrappers_pb2 import BytesValue

import trimaran
from tests.plugins.tasks.running import Lender, Log, enable_auth, under_trio, until
from trimaran import errors
from trimaran.api.call import Access
from trimaran.hooks.policy import Action, Verb
from trimaran.hooks.services import ServiceMethod, ServicesPlugin

CALL = ("/example.Service/Method", BytesValue(), BytesValue)


def serving(handle, *, streaming=False, read_only=False, **settings):
    method = ServiceMethod(CALL[0], BytesValue, handle, streaming, Access.OPEN, read_only=read_only)
    return trimaran.open_node(storage="memory", services=[ServicesPlugin("mine", "", lambda _: [method])], **settings)


@under_trio
async def test_task_and_embedding_program_keep_their_identities():
    async def handle(call, request):
        assert await call.identify() == call.principal
        seen.append((call.principal.name, (await call.authorize(Action(Verb.WRITE, CALL[0], b"k"))).allowed))
        await call.client.put("k", b"")
        return request

    seen, lender = [], Lender()
    async with serving(handle, tasks=[lender]) as node:
        await enable_auth(node)
        await node.call(*CALL)
        with pytest.raises(errors.PermissionDenied):
            await (await lender.client()).call(*CALL)
    assert seen == [("", True), ("task:probe", False)]


@under_trio
async def test_read_only_method_can_only_read():
    async def handle(call, request):
        client = call.client
        async with client.watch("k"):
            await client.txn(success=[trimaran.Get(b"k")])
        for write in (client.put("k", b""), client.lease_grant(5), client.lease_renew(1), client.auth.role_add("r")):
            with pytest.raises(errors.ApiError, match="read_only"):
                await write
        return request

    async with serving(handle, read_only=True) as node:
        await node.call(*CALL)


@pytest.mark.parametrize(
    ("error", "code"),
    [(KeyError("bug"), "INTERNAL"), (SystemExit(), "INTERNAL"), (errors.PermissionDenied(), "PERMISSION_DENIED")],
)
@under_trio
async def test_exception_fails_only_its_call(error, code):
    async def handle(call, request):
        async with trio.open_nursery():
            raise error

    log = Log()
    async with serving(handle, log=log) as node:
        with pytest.raises(errors.ApiError) as raised:
            await node.call(*CALL)
        assert raised.value.code == errors.StatusCode[code]
        await node.put("k", b"")
    assert bool(log.of("service_failed")) == (code == "INTERNAL")


@under_trio
async def test_concurrent_senders_wait_for_the_client():
    async def handle(call, request):
        async with trio.open_nursery() as nursery:
            for _ in range(8):
                nursery.start_soon(call.send, BytesValue(value=bytes(600_000)))

    async with serving(handle, streaming=True) as node, node.call_stream(*CALL) as responses:
        await trio.testing.wait_all_tasks_blocked()
        assert len([each async for each in responses]) == 8


@under_trio
async def test_handler_is_cancelled_by_a_disconnect_and_by_the_stop_of_the_member():
    async def handle(call, request):
        try:
            async with call.client.lock("lock", ttl_s=600):
                await call.send(request)
                await trio.sleep_forever()
        finally:
            ended.append(True)

    ended = []
    async with serving(handle, streaming=True, listen_client_urls="http://127.0.0.1:0") as node:
        async with trimaran.connect(node.client_urls[0]) as client, client.call_stream(*CALL) as responses:
            await anext(responses)
        await until(lambda: ended)
        await anext(await node.call_stream(*CALL).__aenter__())  # so the lock was released
    assert len(ended) == 2


@pytest.mark.parametrize("first", [trimaran.Put("k"), trimaran.Put("k", lease=9), trimaran.Get(b"k")])
@under_trio
async def test_async_call_that_has_written_does_not_invite_a_retry(first):
    async def handle(call, request):
        with suppress(errors.LeaseNotFound):
            await call.client.do(first)
        raise errors.InvalidAuthToken

    async with serving(handle) as node:
        with pytest.raises(errors.ApiError) as raised:
            await node.call(*CALL)
        assert raised.value.retry_safe == (await node.get("k") is None)
