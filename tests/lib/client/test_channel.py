"""One channel against real trimaran and etcd servers, over TLS and a unix socket."""

from __future__ import annotations

import ssl
from pathlib import Path
from typing import Any
from uuid import uuid4

import anyio
import pytest
import trustme

from tests.lib.client.channels import PUT, WATCH, channel, get
from tests.lib.client.scripted import Peer, serving
from tests.plugins.transport.certificates import write_pair
from tests.servers import ETCD, running, trimaran
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.api.errors import StatusCode
from trimaran_client.remote.channel import Channel
from trimaran_client.remote.failures import ConnectionLost, NotSent

pytestmark = pytest.mark.anyio

LEASES = "/etcdserverpb.Lease/LeaseKeepAlive"


@pytest.fixture(params=["trimaran", ETCD])
def url(request: pytest.FixtureRequest) -> str:
    return str(request.getfixturevalue(f"{request.param}_url"))


@pytest.fixture
def key() -> bytes:
    return uuid4().hex.encode()


async def put(over: Channel, key: bytes, value: bytes) -> int:
    response = await over.unary(PUT, pb.PutRequest(key=key, value=value).SerializeToString())
    return int(pb.PutResponse.FromString(response).header.revision)


async def test_sequential_calls(url: str, key: bytes) -> None:
    async with channel(url) as over:
        for number in range(50):
            await put(over, key, b"%d" % number)
            assert (await get(over, key)).kvs[0].value == b"%d" % number
        assert over.connected
        assert over.last_error is None


async def test_concurrent_calls(url: str, key: bytes) -> None:
    async with channel(url) as over:

        async def caller(number: int) -> None:
            own = key + b"/%d" % number
            for turn in range(20):
                await put(over, own, b"%d" % turn)
                assert (await get(over, own)).kvs[0].value == b"%d" % turn

        async with anyio.create_task_group() as tasks:
            for number in range(100):
                tasks.start_soon(caller, number)
        assert (await get(over, key + b"/", range_end=key + b"0", count_only=True)).count == 100


async def test_large_messages_both_ways(url: str, key: bytes) -> None:
    """Larger than the flow-control windows of stream and connection; many small calls get through meanwhile."""
    value = bytes(range(256)) * 4000
    async with channel(url) as over:

        async def large(number: int) -> None:
            await put(over, key + b"/%d" % number, value)

        async def small() -> None:
            for _ in range(30):
                await get(over, key)

        async with anyio.create_task_group() as tasks:
            for number in range(8):
                tasks.start_soon(large, number)
            tasks.start_soon(small)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(small)
            found = await get(over, key + b"/", range_end=key + b"0")
        assert [kv.value for kv in found.kvs] == [value] * 8


async def test_gzip_both_ways(url: str, key: bytes) -> None:
    async with channel(url, gzip=True) as over:
        await put(over, key, b"x" * 100_000)
        assert (await get(over, key)).kvs[0].value == b"x" * 100_000
        await put(over, key, b"short")
        assert (await get(over, key)).kvs[0].value == b"short"


async def test_errors_have_the_class_that_etcd_names(url: str, key: bytes) -> None:
    async with channel(url) as over:
        with pytest.raises(errors.EmptyKey):
            await get(over, b"")
        with pytest.raises(errors.FutureRev):
            await get(over, key, revision=2**40)
        with pytest.raises(errors.ApiError, match=r"unknown service nobody\.Knows") as caught:
            await over.unary("/nobody.Knows/It", b"")
        assert caught.value.code is StatusCode.UNIMPLEMENTED
        assert over.connected


async def test_message_that_is_too_large_is_not_sent(url: str, key: bytes) -> None:
    async with channel(url, send_bytes_max=1000) as over:
        with pytest.raises(
            errors.ApiError, match=r"trying to send message larger than max \(10\d\d vs. 1000\)"
        ) as caught:
            await put(over, key, bytes(1000))
        assert caught.value.code is StatusCode.RESOURCE_EXHAUSTED
        assert caught.value.retry_safe


async def test_oversized_response_is_rejected(url: str, key: bytes) -> None:
    async with channel(url, receive_bytes_max=100_000) as over:
        await put(over, key, bytes(200_000))
        with pytest.raises(
            errors.ApiError, match=r"received message larger than max \(200\d\d\d vs. 100000\)"
        ) as caught:
            await get(over, key)
        assert caught.value.code is StatusCode.RESOURCE_EXHAUSTED
        assert not caught.value.retry_safe
        await put(over, key, b"the channel still works")


async def test_stream_of_many_messages(url: str, key: bytes) -> None:
    async with channel(url) as over:
        stream = await over.open(WATCH)
        create = pb.WatchCreateRequest(key=key)
        await stream.send(pb.WatchRequest(create_request=create).SerializeToString())
        assert pb.WatchResponse.FromString(await stream.receive()).created
        for number in range(200):
            await put(over, key, b"%d" % number)
        seen: list[bytes] = []
        while len(seen) < 200:
            response = pb.WatchResponse.FromString(await stream.receive())
            seen += [event.kv.value for event in response.events]
        assert seen == [b"%d" % number for number in range(200)]
        stream.close()
        with pytest.raises(anyio.ClosedResourceError):
            await stream.receive()
        with pytest.raises(anyio.ClosedResourceError):
            await stream.send(b"")


async def test_cancelled_receive_loses_nothing(url: str, key: bytes) -> None:
    async with channel(url) as over:
        stream = await over.open(WATCH)
        create = pb.WatchCreateRequest(key=key)
        await stream.send(pb.WatchRequest(create_request=create).SerializeToString())
        await stream.receive()
        seen = 0
        for number in range(20):
            await put(over, key, b"%d" % number)
            with anyio.CancelScope() as scope:
                scope.cancel()
                seen += len(pb.WatchResponse.FromString(await stream.receive()).events)
        while seen < 20:
            seen += len(pb.WatchResponse.FromString(await stream.receive()).events)
        assert seen == 20


async def test_server_ends_a_stream_that_is_half_closed(url: str) -> None:
    async with channel(url) as over:
        stream = await over.open(LEASES)
        await stream.send(pb.LeaseKeepAliveRequest(ID=4711).SerializeToString())
        assert pb.LeaseKeepAliveResponse.FromString(await stream.receive()).TTL == 0
        stream.half_close()
        with pytest.raises(anyio.ClosedResourceError):
            await stream.send(b"")
        with pytest.raises(anyio.EndOfStream):
            await stream.receive()
        with pytest.raises(anyio.EndOfStream):
            await stream.send(b"")


async def test_cancelled_call_leaves_the_channel_usable(url: str, key: bytes) -> None:
    async with channel(url) as over:
        await put(over, key, b"value")
        for _ in range(30):
            with anyio.CancelScope() as scope:
                scope.cancel()
                await get(over, key)
        assert (await get(over, key)).kvs[0].value == b"value"


async def test_closing_permanently_ends_calls_in_flight(url: str, key: bytes) -> None:
    async with channel(url) as over:
        stream = await over.open(WATCH)

        async def receive() -> None:
            with pytest.raises(ConnectionLost, match="this client has closed the connection"):
                await stream.receive()

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(receive)
            await anyio.wait_all_tasks_blocked()
            await over.aclose()
        assert not over.connected
        with pytest.raises(NotSent, match="this client has closed the connection"):
            await put(over, key, b"value")


async def test_retired_channel_closes_after_its_last_call(url: str, key: bytes) -> None:
    async with channel(url) as over:
        stream = await over.open(WATCH)
        over.retire()
        await over.wait_lost()
        with pytest.raises(NotSent):
            await put(over, key, b"value")
        create = pb.WatchCreateRequest(key=key)
        await stream.send(pb.WatchRequest(create_request=create).SerializeToString())
        assert pb.WatchResponse.FromString(await stream.receive()).created
        stream.close()


# -- TLS and unix sockets


@pytest.fixture(scope="module")
def authority() -> trustme.CA:
    return trustme.CA()


@pytest.fixture(scope="module")
def tls_url(authority: trustme.CA, tmp_path_factory: pytest.TempPathFactory) -> Any:
    folder = tmp_path_factory.mktemp("tls")
    pem, key = write_pair(authority.issue_cert("127.0.0.1", "localhost"), folder / "server")
    flags = ("--cert-file", pem, "--key-file", key)
    with running(trimaran(folder, *flags, tls=trusting(authority))) as server:
        yield server.url


def trusting(authority: trustme.CA) -> ssl.SSLContext:
    context = ssl.create_default_context()
    authority.configure_trust(context)
    return context


async def test_tls(tls_url: str, authority: trustme.CA, key: bytes) -> None:
    async with channel(tls_url, tls=trusting(authority)) as over:
        value = bytes(range(256)) * 4000
        await put(over, key, value)
        assert (await get(over, key)).kvs[0].value == value

        async def caller() -> None:
            for _ in range(10):
                await get(over, key, count_only=True)

        async with anyio.create_task_group() as tasks:
            for _ in range(20):
                tasks.start_soon(caller)


async def test_certificate_from_an_unknown_ca_is_rejected(tls_url: str, key: bytes) -> None:
    async with channel(tls_url) as over:
        with pytest.raises(NotSent, match="cannot verify the server's certificate"):
            await put(over, key, b"value")
        assert isinstance(over.last_error, NotSent)


async def test_certificate_for_another_host_is_rejected(authority: trustme.CA) -> None:
    async def script(peer: Peer) -> None:
        await peer.until_gone()

    context = server_context(authority, "another.example", ["h2"])
    async with serving(script, tls=context) as url, channel(url, tls=trusting(authority)) as over:
        with pytest.raises(NotSent, match="cannot verify the server's certificate"):
            await over.connect()


async def test_server_that_does_not_negotiate_http2_is_rejected(authority: trustme.CA) -> None:
    async def script(peer: Peer) -> None:
        await peer.until_gone()

    context = server_context(authority, "127.0.0.1", ["http/1.1"])
    async with serving(script, tls=context) as url, channel(url, tls=trusting(authority)) as over:
        with pytest.raises(NotSent, match="ALPN"):
            await over.connect()


def server_context(authority: trustme.CA, name: str, protocols: list[str]) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert(name).configure_cert(context)
    context.set_alpn_protocols(protocols)
    return context


async def test_https_to_a_plain_server(url: str) -> None:
    async with channel(url.replace("http:", "https:")) as over:
        with pytest.raises(NotSent, match="TLS"):
            await over.connect()


async def test_plaintext_to_a_tls_server(tls_url: str) -> None:
    async with channel(tls_url.replace("https:", "http:")) as over:
        with pytest.raises(NotSent):
            await over.connect()


@pytest.mark.posix
async def test_unix_socket(tmp_path: Path) -> None:
    async def script(peer: Peer) -> None:
        await peer.greet()
        stream_id, headers = await peer.request()
        assert headers[":authority"] == "localhost"
        await peer.say(peer.response(stream_id, b"over a file"))
        await peer.until_gone()

    async with serving(script, path=tmp_path / "socket") as url, channel(url) as over:
        assert await over.unary("/a.B/C", b"") == b"over a file"
