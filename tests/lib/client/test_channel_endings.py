"""How a channel handles failures: each call's error, whether it may be retried, and that the next call reconnects."""

from __future__ import annotations

import pickle
from collections.abc import Callable

import anyio
import pytest

from tests.lib.client.channels import channel
from tests.lib.client.scripted import OK, Peer, data, framed, nobody, serving
from trimaran.api.errors import ApiError, StatusCode
from trimaran_client.remote.failures import ConnectionLost, NotSent
from trimaran_h2 import frames as f
from trimaran_h2.frames import ErrorCode, frame

pytestmark = pytest.mark.anyio

PATH = "/test.Echo/Once"
NEVER_S = 3600.0

Ending = Callable[[Peer, int], bytes]


# -- before the server could see a request


async def test_connection_refused() -> None:
    url = await nobody()
    async with channel(url) as over:
        with pytest.raises(NotSent, match=f"{url}: connection refused") as caught:
            await over.unary(PATH, b"request")
        assert caught.value.retry_safe
        assert caught.value.code is StatusCode.UNAVAILABLE
        assert str(over.last_error) == str(caught.value)


async def test_unresolvable_host_name() -> None:
    async with channel("http://nobody.invalid:2379") as over:
        with pytest.raises(NotSent, match=r"cannot resolve 'nobody\.invalid'"):
            await over.connect()


@pytest.mark.parametrize(
    ("first", "words"),
    [
        (b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n", "HTTP/1"),
        (b"\x15\x03\x01\x00\x02\x02\x16" + bytes(20), "should the URL use https"),
        (b"what is this? what is this?", "violated the HTTP/2 protocol|FRAME_SIZE_ERROR"),
        (bytes(100), "first frame is not SETTINGS"),
        (b"", "closed the connection"),
        (b"\0\0", "closed the connection"),
    ],
)
async def test_server_without_http2_is_reported_before_any_request(first: bytes, words: str) -> None:
    async def script(peer: Peer) -> None:
        await peer.read(len(f.PREFACE))
        if first:
            await peer.say(first)

    async with serving(script) as url, channel(url) as over:
        with pytest.raises(NotSent, match=words):
            await over.unary(PATH, b"request")


async def test_silent_server_times_out() -> None:
    async def script(peer: Peer) -> None:
        await peer.until_gone()

    async with serving(script) as url, channel(url, dial_timeout_s=0.05) as over:
        with pytest.raises(NotSent, match=r"no connection within 0.05 s"):
            await over.connect()


async def test_attempt_that_runs_out_of_time_keeps_the_cause_of_the_previous_one() -> None:
    failed = anyio.Event()

    async def script(peer: Peer) -> None:
        if not failed.is_set():
            await peer.say(bytes(100))
        await peer.until_gone()

    async with serving(script) as url, channel(url, dial_timeout_s=NEVER_S) as over:
        with pytest.raises(NotSent, match="first frame is not SETTINGS"):
            await over.connect()
        failed.set()
        with pytest.raises(NotSent, match=r"first frame is not SETTINGS.*; then no connection within 0.05 s"):
            await over.unary(PATH, b"request", timeout_s=0.05)


async def test_concurrent_callers_share_one_dial_and_none_cancels_it_for_the_others() -> None:
    accepted = 0
    greet = anyio.Event()

    async def script(peer: Peer) -> None:
        nonlocal accepted
        accepted += 1
        await greet.wait()
        await peer.greet()
        while True:
            stream_id, body = await peer.whole_request()
            await peer.say(peer.response(stream_id, body[5:]))

    responses: list[bytes] = []
    async with serving(script) as url, channel(url) as over:

        async def caller(number: int) -> None:
            responses.append(await over.unary(PATH, b"%d" % number))

        async with anyio.create_task_group() as tasks:
            with anyio.CancelScope() as impatient:
                tasks.start_soon(caller, 1)
                tasks.start_soon(caller, 2)
                impatient.cancel()
                await over.connect()
            assert impatient.cancelled_caught
            greet.set()
        assert sorted(responses) == [b"1", b"2"]
        assert accepted == 1


async def test_closing_cancels_the_dial() -> None:
    async def script(peer: Peer) -> None:
        await peer.until_gone()

    async with serving(script) as url, channel(url) as over:

        async def caller() -> None:
            with pytest.raises(NotSent, match="this client has closed the connection"):
                await over.connect()

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(caller)
            await anyio.wait_all_tasks_blocked()
            over.close()


# -- while a request was in flight


def once(ending: Ending) -> Callable[[Peer], object]:
    """A script: it ends the first request of the first connection in this way; later connections respond normally."""
    seen = 0

    async def script(peer: Peer) -> None:
        nonlocal seen
        seen += 1
        await peer.greet()
        stream_id, body = await peer.whole_request()
        if seen == 1:
            await peer.say(ending(peer, stream_id))
        else:
            await peer.say(peer.response(stream_id, body[5:]))
            await peer.until_gone()

    return script


@pytest.mark.parametrize(
    ("ending", "words"),
    [
        (lambda peer, id: b"", "the server closed the connection"),
        (lambda peer, id: peer.headers(id), "the server closed the connection"),
        (lambda peer, id: peer.headers(id) + data(id, b"response"), "the server closed the connection"),
        (lambda peer, id: peer.response(id, b"response")[:-3], "the server closed the connection"),
        (lambda peer, id: frame(f.DATA, 0, 0, b"x"), "violated the HTTP/2 protocol: PROTOCOL_ERROR"),
        (lambda peer, id: frame(f.HEADERS, 4, id, b"\x80"), "violated the HTTP/2 protocol: COMPRESSION_ERROR"),
        (lambda peer, id: f.goaway_frame(id, ErrorCode.ENHANCE_YOUR_CALM, b"too_many_pings"), "too_many_pings"),
    ],
)
async def test_lost_connection_leaves_the_outcome_unknown_and_the_next_call_redials(ending: Ending, words: str) -> None:
    async with serving(once(ending)) as url, channel(url) as over:  # type: ignore[arg-type]  # of the table's lambdas
        with pytest.raises(ConnectionLost, match=words) as caught:
            await over.unary(PATH, b"request")
        assert not caught.value.retry_safe
        assert caught.value.text.startswith(f"{url}: ")
        await over.wait_lost()
        assert not over.connected
        assert await over.unary(PATH, b"again") == b"again"
        assert over.last_error is None


@pytest.mark.parametrize(
    "ending",
    [
        lambda peer, id: f.goaway_frame(0, ErrorCode.NO_ERROR),
        lambda peer, id: f.reset_frame(id, ErrorCode.REFUSED_STREAM),
    ],
)
async def test_unprocessed_request_is_retry_safe(ending: Ending) -> None:
    async with serving(once(ending)) as url, channel(url) as over:  # type: ignore[arg-type]
        with pytest.raises(NotSent) as caught:
            await over.unary(PATH, b"request")
        assert caught.value.retry_safe
        await over.wait_lost()
        assert await over.unary(PATH, b"again") == b"again"


async def test_calls_in_flight_finish_after_goaway_and_new_calls_use_a_new_connection() -> None:
    told = anyio.Event()
    connections = 0

    async def script(peer: Peer) -> None:
        nonlocal connections
        connections += 1
        await peer.greet()
        stream_id, body = await peer.whole_request()
        if body[5:] == b"first":
            await peer.say(f.goaway_frame(stream_id, ErrorCode.NO_ERROR))
            await told.wait()
        await peer.say(peer.response(stream_id, body[5:]))
        await peer.until_gone()

    responses: list[bytes] = []
    async with serving(script) as url, channel(url) as over:

        async def first() -> None:
            responses.append(await over.unary(PATH, b"first"))

        async with anyio.create_task_group() as tasks:
            await over.connect()
            tasks.start_soon(first)
            await over.wait_lost()
            responses.append(await over.unary(PATH, b"second"))
            told.set()
        assert responses == [b"second", b"first"]
        assert connections == 2


@pytest.mark.parametrize(
    ("code", "status"),
    [
        (ErrorCode.CANCEL, StatusCode.CANCELLED),
        (ErrorCode.ENHANCE_YOUR_CALM, StatusCode.RESOURCE_EXHAUSTED),
        (ErrorCode.INADEQUATE_SECURITY, StatusCode.PERMISSION_DENIED),
        (ErrorCode.INTERNAL_ERROR, StatusCode.INTERNAL),
        (ErrorCode.NO_ERROR, StatusCode.INTERNAL),
    ],
)
async def test_stream_reset_maps_to_the_grpc_status(code: ErrorCode, status: StatusCode) -> None:
    """PROTOCOL-HTTP2.md, Errors."""

    async def script(peer: Peer) -> None:
        await peer.greet()
        stream_id, _ = await peer.whole_request()
        await peer.say(f.reset_frame(stream_id, code))
        stream_id, _ = await peer.whole_request()
        await peer.say(peer.response(stream_id, b"the connection still works"))
        await peer.until_gone()

    async with serving(script) as url, channel(url) as over:
        with pytest.raises(ApiError, match=f"RST_STREAM with error code: {code.name}") as caught:
            await over.unary(PATH, b"request")
        assert caught.value.code is status
        assert not caught.value.retry_safe
        assert await over.unary(PATH, b"request") == b"the connection still works"


def packed(peer: Peer, stream_id: int, encoding: bytes) -> bytes:
    """The beginning of a response that is marked as compressed, but is not."""
    return peer.headers(stream_id, (*OK, (b"grpc-encoding", encoding))) + data(stream_id, b"a", flag=1)


@pytest.mark.parametrize(
    ("response", "status", "words"),
    [
        (lambda p, id: p.headers(id, ((b":status", b"404"),), end=True), StatusCode.UNIMPLEMENTED, "HTTP 404; it is not an etcd"),
        (lambda p, id: p.headers(id, ((b":status", b"503"),)) + frame(0, 0, id, b"busy"), StatusCode.UNAVAILABLE, "503; a proxy"),
        (lambda p, id: p.headers(id, ((b":status", b"502"),)), StatusCode.UNAVAILABLE, "HTTP 502; a proxy"),
        (lambda p, id: p.headers(id, ((b":status", b"504"),)), StatusCode.UNAVAILABLE, "HTTP 504; a proxy"),
        (lambda p, id: p.headers(id, ((b":status", b"429"),)), StatusCode.UNAVAILABLE, "HTTP 429; a proxy"),
        (lambda p, id: p.headers(id, ((b":status", b"400"),)), StatusCode.INTERNAL, "HTTP 400"),
        (lambda p, id: p.headers(id, ((b":status", b"401"),)), StatusCode.UNAUTHENTICATED, "HTTP 401; a proxy"),
        (lambda p, id: p.headers(id, ((b":status", b"403"),)), StatusCode.PERMISSION_DENIED, "HTTP 403"),
        (lambda p, id: p.headers(id, ((b":status", b"418"),)), StatusCode.UNKNOWN, "HTTP 418"),
        (lambda p, id: p.headers(id, (OK[0], (b"content-type", b"text/html"))), StatusCode.UNKNOWN, "text/html"),
        (lambda p, id: p.headers(id, OK[:1]), StatusCode.UNKNOWN, "no content-type"),
        (lambda p, id: p.headers(id, end=True), StatusCode.INTERNAL, "without sending trailers"),
        (lambda p, id: p.headers(id) + frame(0, 1, id, framed(b"x")), StatusCode.INTERNAL, "without sending trailers"),
        (lambda p, id: p.headers(id) + p.trailers(id), StatusCode.INTERNAL, "without a complete message"),
        (lambda p, id: p.headers(id) + frame(0, 0, id, b"\0\0\0\0\5ab") + p.trailers(id), StatusCode.INTERNAL, "complete message"),
        (lambda p, id: p.headers(id) + data(id, b"a") + data(id, b"b"), StatusCode.INTERNAL, "more than one message"),
        (lambda p, id: p.headers(id) + data(id, b"a", flag=1), StatusCode.INTERNAL, "compressed flag set"),
        (lambda p, id: p.headers(id) + data(id, b"a", flag=7), StatusCode.INTERNAL, "payload format 7"),
        (lambda p, id: packed(p, id, b"snappy"), StatusCode.UNIMPLEMENTED, "snappy"),
        (lambda p, id: packed(p, id, b"gzip"), StatusCode.INTERNAL, "decompress"),
        (lambda p, id: p.headers(id) + p.trailers(id, 99, "odd"), StatusCode.UNKNOWN, "odd"),
        (lambda p, id: p.headers(id) + p.trailers(id, 5, "caf%C3%A9 %zz"), StatusCode.NOT_FOUND, "café %zz"),
        (lambda p, id: p.headers(id) + data(id, b"a") + p.trailers(id, 13, "late"), StatusCode.INTERNAL, "late"),
        (lambda p, id: frame(f.DATA, 0, id, b"x"), StatusCode.INTERNAL, "violated the HTTP/2 protocol"),
    ],
)  # fmt: skip
async def test_invalid_response_maps_to_the_grpc_status(response: Ending, status: StatusCode, words: str) -> None:
    """PROTOCOL-HTTP2.md; http-grpc-status-mapping.md. Whatever the status is, the connection stays open."""

    async def script(peer: Peer) -> None:
        await peer.greet()
        stream_id, _ = await peer.whole_request()
        await peer.say(response(peer, stream_id))
        stream_id, _ = await peer.whole_request()
        await peer.say(peer.response(stream_id, b"next"))
        await peer.until_gone()

    async with serving(script) as url, channel(url) as over:
        with pytest.raises(ApiError, match=words) as caught:
            await over.unary(PATH, b"request")
        assert caught.value.code is status
        assert not caught.value.retry_safe
        assert await over.unary(PATH, b"request") == b"next"


# -- a silent server


async def test_unresponsive_server_is_pinged_and_then_disconnected() -> None:
    async def script(peer: Peer) -> None:
        peer.mute = True
        await peer.greet()
        await peer.until_gone()
        assert peer.pings == 1

    async with serving(script) as url, channel(url, keepalive_interval_s=0.02, keepalive_timeout_s=0.02) as over:
        with pytest.raises(ConnectionLost, match=r"did not acknowledge a PING within 0.02 s"):
            await over.unary(PATH, b"request")


async def test_server_that_acknowledges_pings_may_respond_slowly() -> None:
    async def script(peer: Peer) -> None:
        await peer.greet()
        stream_id, _ = await peer.whole_request()
        while peer.pings < 5:
            await peer.next(f.PING)
        await peer.say(peer.response(stream_id, b"at last"))
        await peer.until_gone()

    async with serving(script) as url, channel(url, keepalive_interval_s=0.01, keepalive_timeout_s=10) as over:
        assert await over.unary(PATH, b"request") == b"at last"


async def test_too_many_pings_halves_the_ping_rate() -> None:
    """grpc-go clientconn.go adjustParams."""

    async def script(peer: Peer) -> None:
        await peer.greet()
        stream_id, _ = await peer.whole_request()
        await peer.say(peer.response(stream_id, b"response"))
        await peer.say(f.goaway_frame(stream_id, ErrorCode.ENHANCE_YOUR_CALM, b"too_many_pings"))
        await peer.until_gone()

    intervals = []
    async with serving(script) as url, channel(url, keepalive_interval_s=NEVER_S) as over:
        for _ in range(3):
            await over.unary(PATH, b"request")
            intervals.append(over._link._keepalive_interval_s / NEVER_S)  # type: ignore[union-attr]
            await over.wait_lost()
    assert intervals == [1, 2, 4]


async def test_idle_connection_is_pinged_only_once_before_the_next_call() -> None:
    """etcd's servers close a connection that keeps sending pings without calls."""

    async def script(peer: Peer) -> None:
        await peer.greet()
        stream_id, _ = await peer.request()
        assert peer.pings == 1
        await peer.say(peer.response(stream_id, b"response"))
        await peer.until_gone()

    async with serving(script) as url, channel(url, keepalive_interval_s=0.001, keepalive_timeout_s=NEVER_S) as over:
        await over.connect()
        await anyio.sleep(0.05)  # many intervals
        assert await over.unary(PATH, b"request") == b"response"


async def test_server_ping_is_acknowledged_on_an_idle_connection() -> None:
    responded = anyio.Event()

    async def script(peer: Peer) -> None:
        await peer.greet()
        stream_id, _ = await peer.whole_request()
        await peer.say(frame(f.PING, 0, 0, b"01234567"))
        flags, _, payload = await peer.next(f.PING)
        assert (flags, payload) == (f.ACK, b"01234567")
        await peer.say(peer.response(stream_id, b"response"))
        # And once more with no call open, after a call that was alone on the connection.
        await peer.say(frame(f.PING, 0, 0, b"76543210"))
        await peer.next(f.PING)
        responded.set()
        await peer.until_gone()

    async with serving(script) as url, channel(url) as over:
        await over.unary(PATH, b"request")
        await responded.wait()


async def test_loss_of_an_idle_connection_is_detected() -> None:
    async def script(peer: Peer) -> None:
        await peer.greet()
        stream_id, _ = await peer.whole_request()
        await peer.say(peer.response(stream_id, b"response"))

    async with serving(script) as url, channel(url) as over:
        await over.unary(PATH, b"request")
        await over.wait_lost()
        assert isinstance(over.last_error, ConnectionLost)


# -- what the client sends to the server


async def test_cancelled_call_is_cancelled_at_the_server() -> None:
    cancelled = anyio.Event()
    begun = anyio.Event()

    async def script(peer: Peer) -> None:
        await peer.greet()
        stream_id, _ = await peer.whole_request()
        begun.set()
        _, reset_id, payload = await peer.next(f.RST_STREAM)
        assert (reset_id, payload) == (stream_id, f.U32.pack(ErrorCode.CANCEL))
        cancelled.set()
        stream_id, _ = await peer.whole_request()
        await peer.say(peer.response(stream_id, b"next"))
        await peer.until_gone()

    async with serving(script) as url, channel(url) as over:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(over.unary, PATH, b"request")
            await begun.wait()
            tasks.cancel_scope.cancel()
        await cancelled.wait()
        assert await over.unary(PATH, b"request") == b"next"


async def test_request_headers() -> None:
    async def script(peer: Peer) -> None:
        await peer.greet()
        stream_id, headers = await peer.request()
        assert headers == {
            ":method": "POST",
            ":scheme": "http",
            ":path": PATH,
            ":authority": url.removeprefix("http://"),
            "te": "trailers",
            "content-type": "application/grpc",
            "user-agent": "test/1",
            "grpc-accept-encoding": "gzip",
            "grpc-encoding": "gzip",
            "token": "secret",
            "grpc-timeout": "1500m",
        }
        _, _, payload = await peer.next(f.DATA)
        assert payload[0] == 1
        assert len(payload) < 1000
        await peer.say(peer.response(stream_id, b"response"))
        await peer.until_gone()

    async with serving(script) as url, channel(url, gzip=True, user_agent="test/1") as over:
        await over.connect()  # otherwise the time to connect would reduce the timeout that is sent
        assert await over.unary(PATH, b"x" * 10_000, (("token", "secret"),), 1.5) == b"response"


async def test_send_waits_for_flow_control() -> None:
    take = anyio.Event()
    taken = 0

    async def script(peer: Peer) -> None:
        nonlocal taken
        await peer.greet()
        stream_id, _ = await peer.request()
        await take.wait()
        await peer.say(f.window_update_frame(0, 2**30), f.window_update_frame(stream_id, 2**30))
        while True:
            flags, _, payload = await peer.next(f.DATA)
            taken += len(payload)
            if flags & f.END_STREAM:
                break
        await peer.say(peer.headers(stream_id), peer.trailers(stream_id))
        await peer.until_gone()

    async with serving(script) as url, channel(url) as over:
        stream = await over.open("/test.Echo/Many")
        sent = 0
        with anyio.CancelScope() as scope:
            async with anyio.create_task_group() as tasks:

                async def send() -> None:
                    nonlocal sent
                    while True:
                        await stream.send(bytes(100_000))
                        sent += 1

                tasks.start_soon(send)
                await anyio.wait_all_tasks_blocked()
                scope.cancel()
        assert 0 < sent < 10
        take.set()
        await stream.send(bytes(100_000))
        stream.half_close()
        with pytest.raises(anyio.EndOfStream):
            await stream.receive()
        assert taken == (sent + 1) * 100_005


# -- the errors themselves


@pytest.mark.parametrize("kind", [NotSent, ConnectionLost])
async def test_failure_can_be_pickled(kind: type[NotSent | ConnectionLost]) -> None:
    error = kind("http://host:2379", "why")
    again = pickle.loads(pickle.dumps(error))
    assert type(again) is kind
    assert (again.url, again.reason, again.text, again.code) == (error.url, error.reason, error.text, error.code)
    assert str(again) == "http://host:2379: why"
