"""The contract tests for frontends, as a pytest class to subclass.

Provide a client for your protocol that makes one call per connection, and pytest collects the tests:

    async def call(url: str, path: str) -> FrontendCall:
        return MyCall(await trio.open_tcp_stream(...), path)

    class TestMyFrontend(FrontendContract):
        def open(self) -> Wire:
            return Wire(trimaran_frontend(), call)

Messages are compared after they are decoded, so a frontend may translate them. Every failure also shows the promise
that was broken.
Source: the docstrings in hooks/frontend.py and api/call.py are the contract. Nothing here imports pytest.
"""

from __future__ import annotations

import os
import random
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import cached_property, partial
from types import MappingProxyType
from typing import Any, NamedTuple, Protocol
from urllib.parse import urlsplit

import trio

from trimaran.api import messages as pb
from trimaran.api.call import Call, StreamHandler
from trimaran.hooks import frontend as seam
from trimaran.hooks.frontend import Frontend, FrontendError, FrontendOptions, FrontendPlugin
from trimaran.hooks.loader import make_options
from trimaran_testing.frontend_member import (
    BUG,
    CODE,
    LATER,
    MAX_REQUEST_BYTES,
    PUT,
    SNAPSHOT,
    TEXT,
    WATCH,
    WRONG,
    FakeMember,
    blob,
    event,
    put_response,
)
from trimaran_testing.loop import check_turns, open_sockets, until_closed
from trimaran_testing.promises import equal, fail, promised, short

#: A test that takes longer than this has hung.
_DEADLINE_S = 60.0
#: Enough to fill every buffer between a frontend and a client that is not reading.
_FLOOD_BYTES = 64 << 20
_BLOB_BYTES = 64 << 10
_UNIMPLEMENTED = 12


class CallError(Exception):
    """The error of a call: the member's code and text, or the protocol's own error if the frontend refused the call."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(f"code {code}: {text}")
        self.code, self.text = code, text

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.code, self.text)


class FrontendCall(Protocol):
    """One call as seen by its client, on its own connection."""

    async def send(self, message: bytes) -> None:
        """Send a message in protobuf form. May raise CallError if the frontend has ended the call."""
        ...

    async def finish(self) -> None:
        """Send no more messages. A unary call starts now, if it has not already. May raise CallError."""
        ...

    async def receive(self) -> bytes | None:
        """The next message in protobuf form; None if the call has ended with OK.

        Raises CallError, also if the connection was lost.
        """
        ...

    async def aclose(self) -> None:
        """Disconnect, without ending an open call first."""
        ...


class Serving(NamedTuple):
    member: FakeMember
    frontend: Frontend

    @property
    def url(self) -> str:
        return self.frontend.urls[0]


async def connect_tcp(url: str) -> trio.abc.Stream:
    parts = urlsplit(url)
    return await trio.open_tcp_stream(parts.hostname or "", parts.port or 0)


class Wire(NamedTuple):
    """A frontend, and the client for its protocol.

    Attributes:
        call: starts a call on a new connection, with the URL of a listener and the path of a method.
        options: the plugin's table in the configuration file.
        urls: the URLs to listen on, with any port.
        connect: opens a raw connection to a listener, for sending invalid data.
    """

    plugin: FrontendPlugin
    call: Callable[[str, str], Awaitable[FrontendCall]]
    options: Mapping[str, Any] = MappingProxyType({})
    urls: Sequence[str] = ("http://127.0.0.1:0",)
    connect: Callable[[str], Awaitable[trio.abc.Stream]] = connect_tcp


class FrontendContract(ABC):
    """Each test has its own member and frontend."""

    @abstractmethod
    def open(self) -> Wire: ...

    @cached_property
    def wire(self) -> Wire:
        return self.open()

    # --- how the tests run

    def _run(self, test: Callable[[], Awaitable[None]], *instruments: trio.abc.Instrument) -> None:
        async def bounded() -> None:
            with trio.fail_after(_DEADLINE_S):
                await test()

        trio.run(bounded, instruments=instruments)

    def _open(self, member: FakeMember, urls: Sequence[str] = ()) -> Frontend:
        options = FrontendOptions(
            list(urls or self.wire.urls), options=make_options(self.wire.plugin, self.wire.options)
        )
        return self.wire.plugin.open(member, options)

    @asynccontextmanager
    async def _serving(self) -> AsyncIterator[Serving]:
        member = FakeMember()
        frontend = self._open(member)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(frontend.serve)
                yield Serving(member, frontend)
                nursery.cancel_scope.cancel()
        finally:
            frontend.close()

    @asynccontextmanager
    async def _calling(self, serving: Serving, path: str) -> AsyncIterator[FrontendCall]:
        call = await self.wire.call(serving.url, path)
        try:
            yield call
        finally:
            with trio.CancelScope(shield=True):
                await call.aclose()

    async def _put(self, serving: Serving, key: bytes, value: bytes = b"v") -> pb.PutResponse:
        async with self._calling(serving, PUT) as call:
            await call.send(pb.PutRequest(key=key, value=value).SerializeToString())
            await call.finish()
            message = await call.receive()
            equal(await call.receive(), None, "the message after a unary response")
            return pb.PutResponse.FromString(message or b"")

    # --- listeners

    @promised(Frontend, "A frontend with its listeners open.")
    def test_urls_have_the_bound_ports(self) -> None:
        async def test() -> None:
            async with self._serving() as serving:
                equal(len(serving.frontend.urls), len(self.wire.urls), "the number of URLs it listens on")
                if self.wire.urls[0].endswith(":0") and serving.url.endswith(":0"):
                    fail(f"it reports {serving.url}, which clients cannot connect to")
                await (await self.wire.connect(serving.url)).aclose()

        self._run(test)

    @promised(
        seam, "`open` raises `FrontendError` for an address that cannot be served, with the address and the reason."
    )
    def test_address_in_use_is_named_in_the_error(self) -> None:
        async def test() -> None:
            async with self._serving() as serving:
                for urls in ([serving.url], [*self.wire.urls, serving.url]):
                    try:
                        self._open(FakeMember(), urls).close()
                    except FrontendError as error:
                        if urlsplit(serving.url).netloc not in str(error):
                            fail(f"the error does not name {serving.url}: {error}")
                    else:
                        fail(f"{serving.url} was opened twice")
                equal(
                    await self._put(serving, b"k"),
                    put_response(pb.PutRequest(key=b"k", value=b"v")),
                    "a response to another client meanwhile",
                )

        self._run(test)

    @promised(Frontend.close, "Close the listeners if they are still open: `serve` may never have run.")
    def test_listeners_can_be_closed_before_they_serve(self) -> None:
        async def test() -> None:
            frontend = self._open(FakeMember())
            url = frontend.urls[0]
            frontend.close()
            frontend.close()
            self._open(FakeMember(), [url]).close()

        self._run(test)

    @promised(Frontend.serve, "Serve clients until cancelled.")
    def test_a_cancelled_serve_closes_its_listeners_and_its_connections(self) -> None:
        async def test() -> None:
            async with AsyncExitStack() as until_later:
                async with self._serving() as serving:
                    call = await until_later.enter_async_context(self._calling(serving, WATCH))
                    await call.send(_watch(b"k").SerializeToString())
                    await call.receive()
                try:
                    message = await call.receive()
                    if message is not None:
                        fail(f"a call got {short(message)} from a frontend that has stopped")
                except CallError:
                    pass  # what most protocols do
            self._open(FakeMember(), [serving.url]).close()

        self._run(test)

    # --- calls

    @promised(Call.reply, "Send the response of a unary call, and end it with OK.")
    def test_unary_calls_of_any_size_get_a_response(self) -> None:
        async def test() -> None:
            async with self._serving() as serving:
                for size in (0, 1, 1000, 65_535, 65_536, 1 << 20):
                    value = random.Random(size).randbytes(size)  # noqa: S311 - replayable
                    expected = put_response(pb.PutRequest(key=b"k", value=value))
                    equal(await self._put(serving, b"k", value) == expected, True, f"whether {size} bytes were echoed")
                equal(len(serving.member.calls), 6, "calls that were started")
                call = serving.member.calls[0]
                equal((call.path, call.cancelled), (PUT, False), "path of a call, and whether it was cancelled")
                if not call.peer:
                    fail("a call has no peer address")

        self._run(test)

    @promised(Call.fail, "End the call with a gRPC status and its message.")
    def test_error_has_its_code_and_message(self) -> None:
        async def test() -> None:
            async with self._serving() as serving:
                try:
                    await self._put(serving, WRONG)
                except CallError as error:
                    equal((error.code, error.text), (CODE, TEXT), "code and text of an error")
                else:
                    fail("a failed call got a response")

        self._run(test)

    @promised(seam.Served.at_turn_end, "when the member has produced responses outside the frontend's own calls")
    def test_deferred_response_is_sent_at_the_end_of_the_turn(self) -> None:
        async def test() -> None:
            async with self._serving() as serving, self._calling(serving, PUT) as call:
                request = pb.PutRequest(key=LATER, value=b"v")
                await call.send(request.SerializeToString())
                await call.finish()
                await _until(lambda: serving.member.calls, "the call to be started")
                waiting = serving.member.calls[0]
                serving.member.turn(lambda: waiting.reply(put_response(request).SerializeToString()))
                equal(pb.PutResponse.FromString(await call.receive() or b""), put_response(request), "the response")

        self._run(test)

    @promised(Call, "After its end (reply, finish, fail, or `cancelled`) every method does nothing.")
    def test_ended_call_ignores_further_output(self) -> None:
        async def test() -> None:
            async with self._serving() as serving:
                for _ in range(2):
                    await self._put(serving, b"k")
                ended = serving.member.calls[0]
                for late in (lambda: ended.reply(b""), lambda: ended.fail(CODE, TEXT), ended.finish):
                    serving.member.turn(late)
                serving.member.turn(lambda: ended.send(b"late"))
                equal(
                    await self._put(serving, b"k"),
                    put_response(pb.PutRequest(key=b"k", value=b"v")),
                    "a response afterwards",
                )

        self._run(test)

    @promised(seam, "a path without a method gets UNIMPLEMENTED")
    def test_unknown_path_is_unimplemented(self) -> None:
        async def test() -> None:
            async with self._serving() as serving:
                for path in ("/etcdserverpb.KV/Nothing", "/nothing.Nothing/Put"):
                    code = 0
                    try:
                        async with self._calling(serving, path) as call:
                            await call.send(b"")
                            await call.finish()
                            await call.receive()
                    except CallError as error:
                        code = error.code
                    equal(code, _UNIMPLEMENTED, f"the code for {path}")
                equal(serving.member.calls, [], "calls that were started")

        self._run(test)

    @promised(seam.Served, "a frontend allows 512 KiB more for the encoding")
    def test_a_request_above_the_limit_is_refused_and_never_started(self) -> None:
        async def test() -> None:
            async with self._serving() as serving:
                fits = bytes(MAX_REQUEST_BYTES - 100)
                equal(
                    len((await self._put(serving, b"k", fits)).prev_kv.value),
                    len(fits),
                    "size of the largest allowed value",
                )
                for size in (MAX_REQUEST_BYTES + (600 << 10), 8 << 20):
                    try:
                        await self._put(serving, b"large", bytes(size))
                    except CallError:
                        pass  # refused by a status, or by closing the connection
                    else:
                        fail(f"a request of {size} bytes got a response")
                equal([request.key for request in serving.member.requests], [b"k"], "requests the member has seen")

        self._run(test)

    @promised(seam, "If a method raises, it has a bug: only its own call ends with an error.")
    def test_exception_in_a_method_ends_only_its_call(self) -> None:
        async def test() -> None:
            async with self._serving() as serving, self._calling(serving, WATCH) as other:
                await other.send(_watch(b"before").SerializeToString())
                await other.receive()
                try:
                    await self._put(serving, BUG)
                except CallError:
                    pass  # the expected error
                else:
                    fail("a call whose method raised got a response")
                await other.send(_watch(b"after").SerializeToString())
                equal(await _event(other), event(_watch(b"after")), "an event of another call")

        self._run(test)

    @promised(seam, "on the member's trio thread")
    def test_many_clients_are_served_concurrently(self) -> None:
        async def test() -> None:
            async with self._serving() as serving, trio.open_nursery() as nursery:

                async def client(number: int) -> None:
                    for at in range(10):
                        request = pb.PutRequest(key=b"%d" % number, value=b"%d" % at * 500)
                        equal(await self._put(serving, request.key, request.value), put_response(request), "a response")

                for number in range(20):
                    nursery.start_soon(client, number)

        self._run(test)

    @promised(seam, "which no call may hold for 50 ms")
    def test_event_loop_is_not_blocked(self) -> None:
        async def test() -> None:
            async with self._serving() as serving:
                for size in (1, 1000, 500_000):
                    request = pb.PutRequest(key=b"k", value=bytes(size))
                    equal(await self._put(serving, request.key, request.value), put_response(request), "a response")

        check_turns(partial(self._run, test))

    @promised(Frontend, "A frontend with its listeners open.")
    def test_disconnected_clients_leave_no_socket_open(self) -> None:
        async def test() -> None:
            async with self._serving() as serving:
                await self._put(serving, b"k", b"v")
                before = open_sockets()
                for _ in range(20):
                    await self._put(serving, b"k", b"v")
                await until_closed(before, "clients that have disconnected")

        self._run(test)

    # --- streams

    @promised(StreamHandler.on_half_close, "The client has sent its last message, but may still wait for responses.")
    def test_bidirectional_stream_keeps_message_order(self) -> None:
        async def test() -> None:
            async with self._serving() as serving, self._calling(serving, WATCH) as call:
                requests = [_watch(b"%d" % number * 50) for number in range(200)]
                for request in requests[:3]:
                    await call.send(request.SerializeToString())
                    equal(await _event(call), event(request), "an event while the stream is open")
                for request in requests[3:]:
                    await call.send(request.SerializeToString())
                await call.finish()
                for request in requests[3:]:
                    equal(await _event(call), event(request), "one of many events sent in a burst")
                equal(await call.receive(), None, "the end of the stream")
                equal(serving.member.heard, [*requests, None], "what the member received")

        self._run(test)

    @promised(Call.finish, "End a streaming call with OK.")
    def test_response_stream_arrives_complete(self) -> None:
        async def test() -> None:
            async with self._serving() as serving, self._calling(serving, SNAPSHOT) as call:
                waiting = await self._snapshot(serving, call)
                blobs = [blob(number, 4 * number) for number in range(50)]
                for each in blobs[:25]:
                    serving.member.turn(lambda each=each: waiting.send(each.SerializeToString()))  # type: ignore[misc]
                serving.member.turn(lambda: [waiting.send(each.SerializeToString()) for each in blobs[25:]])
                serving.member.turn(waiting.finish)
                for each in blobs:
                    equal(pb.SnapshotResponse.FromString(await call.receive() or b""), each, "a response of the stream")
                equal(await call.receive(), None, "the end of the stream")

        self._run(test)

    @promised(Call.send, "False means that the buffer is above its limit.")
    def test_slow_client_causes_backpressure(self) -> None:
        async def test() -> None:
            async with self._serving() as serving, self._calling(serving, SNAPSHOT) as call:
                waiting = await self._snapshot(serving, call)
                writable = trio.Event()
                waiting.on_writable = writable.set
                sent = 0
                more = True
                while more:
                    if sent * _BLOB_BYTES > _FLOOD_BYTES:
                        fail(f"{_FLOOD_BYTES >> 20} MiB were accepted for a client that is not reading")
                    more = waiting.send(blob(sent, _BLOB_BYTES).SerializeToString())
                    sent += 1
                    serving.member.turn(lambda: None)
                    await trio.lowlevel.checkpoint()
                for number in range(sent):
                    equal(
                        await call.receive() == blob(number, _BLOB_BYTES).SerializeToString(),
                        True,
                        f"response {number}",
                    )
                await writable.wait()
                serving.member.turn(waiting.finish)
                equal(await call.receive(), None, "the end of the stream")

        self._run(test)

    async def _snapshot(self, serving: Serving, call: FrontendCall) -> Call:
        await call.send(pb.SnapshotRequest().SerializeToString())
        await call.finish()
        await _until(lambda: serving.member.calls, "the call to be started")
        return serving.member.calls[-1]

    @promised(Call, "After its end (reply, finish, fail, or `cancelled`)")
    def test_client_disconnect_cancels_the_call(self) -> None:
        """`on_cancel` is called once, with `cancelled` set. Otherwise an abandoned watch would leak."""

        async def test() -> None:
            async with self._serving() as serving, self._calling(serving, WATCH) as call:
                await call.send(_watch(b"k").SerializeToString())
                await call.receive()
                waiting = serving.member.calls[0]
                cancellations: list[bool] = []
                waiting.on_cancel = lambda: cancellations.append(waiting.cancelled)
                await call.aclose()
                await _until(lambda: cancellations, "on_cancel")
                equal(cancellations, [True], "`cancelled` at each on_cancel")
                serving.member.turn(lambda: waiting.send(b"nobody listens"))

        self._run(test)

    # --- invalid clients

    @promised(
        seam,
        "The frontend itself must limit invalid clients, incomplete requests and floods, so that other clients are not affected.",
    )
    def test_invalid_input_does_not_affect_other_connections(self) -> None:
        async def test() -> None:
            async with self._serving() as serving, self._calling(serving, WATCH) as call:
                for number, garbage in enumerate(
                    (
                        b"",
                        b"\0",
                        b"\n\n\n",
                        b"\xff" * 1_000_000,
                        os.urandom(100_000),
                        bytes.fromhex("16030100050100000100"),
                    )
                ):
                    async with await self.wire.connect(serving.url) as stranger:
                        try:
                            await stranger.send_all(garbage)
                        except trio.BrokenResourceError:
                            pass  # expected: disconnected before everything was sent
                    request = _watch(b"%d" % number)
                    await call.send(request.SerializeToString())
                    equal(await _event(call), event(request), "an event on an existing call")
                equal(
                    await self._put(serving, b"k"),
                    put_response(pb.PutRequest(key=b"k", value=b"v")),
                    "a response afterwards",
                )

        self._run(test)

    @promised(
        seam,
        "The frontend itself must limit invalid clients, incomplete requests and floods, so that other clients are not affected.",
    )
    def test_idle_connections_do_not_block_other_clients(self) -> None:
        async def test() -> None:
            async with self._serving() as serving, AsyncExitStack() as silent:
                for _ in range(100):
                    await silent.enter_async_context(await self.wire.connect(serving.url))
                equal(
                    await self._put(serving, b"k"),
                    put_response(pb.PutRequest(key=b"k", value=b"v")),
                    "a response to another client meanwhile",
                )

        self._run(test)

    @promised(seam, "A call is started only when its request is complete")
    def test_truncated_request_is_never_started(self) -> None:
        async def test() -> None:
            async with self._serving() as serving:
                whole = pb.PutRequest(key=b"half", value=bytes(300_000)).SerializeToString()
                for size in (1, 1000, len(whole) // 2):
                    sent = _Cut(self, serving, size)
                    await sent.run(whole)
                await self._put(serving, b"k")
                equal([request.key for request in serving.member.requests], [b"k"], "requests the member has seen")

        self._run(test)

    # --- draining

    @promised(
        Frontend.drain,
        "Accept no more clients, tell the connected ones to go elsewhere, and let calls in progress end, for a limited time.",
    )
    def test_drain_finishes_open_calls_and_refuses_new_ones(self) -> None:
        async def test() -> None:
            async with self._serving() as serving, self._calling(serving, PUT) as call, trio.open_nursery() as nursery:
                request = pb.PutRequest(key=LATER, value=b"v")
                await call.send(request.SerializeToString())
                await call.finish()
                await _until(lambda: serving.member.calls, "the call to be started")
                nursery.start_soon(serving.frontend.drain)
                await _until_refused(self, serving.url)
                waiting = serving.member.calls[0]
                serving.member.turn(lambda: waiting.reply(put_response(request).SerializeToString()))
                equal(
                    pb.PutResponse.FromString(await call.receive() or b""),
                    put_response(request),
                    "the response during a drain",
                )
                await call.aclose()

        self._run(test)


class _Cut:
    """A client whose connection is dropped after a number of bytes."""

    def __init__(self, contract: FrontendContract, serving: Serving, size: int) -> None:
        self._contract, self._serving, self._left = contract, serving, size

    async def run(self, message: bytes) -> None:
        listener = (await trio.open_tcp_listeners(0, host="127.0.0.1"))[0]
        port = listener.socket.getsockname()[1]
        async with listener, trio.open_nursery() as nursery:
            nursery.start_soon(self._carry, listener)
            url = f"{self._serving.url.rpartition(':')[0]}:{port}"
            call = await self._contract.wire.call(url, PUT)
            try:
                await call.send(message)
                await call.finish()
                await call.receive()
            except CallError:
                pass  # the connection was dropped
            else:
                fail("a call over a dropped connection got a response")
            finally:
                await call.aclose()
            nursery.cancel_scope.cancel()

    async def _carry(self, listener: trio.SocketListener) -> None:
        near = await listener.accept()
        far = await self._contract.wire.connect(self._serving.url)
        async with near, far, trio.open_nursery() as nursery:
            nursery.start_soon(_carry_back, far, near)
            while self._left > 0:
                data = await near.receive_some(self._left)
                if not data:
                    break
                await far.send_all(data)
                self._left -= len(data)
            nursery.cancel_scope.cancel()


async def _carry_back(source: trio.abc.Stream, target: trio.abc.Stream) -> None:
    try:
        async for data in source:
            await target.send_all(data)
    except trio.BrokenResourceError:
        pass  # one side has closed its connection


def _watch(key: bytes) -> pb.WatchRequest:
    return pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key))


async def _event(call: FrontendCall) -> pb.WatchResponse:
    return pb.WatchResponse.FromString(await call.receive() or b"")


async def _until(condition: Callable[[], object], what: str) -> None:
    with trio.move_on_after(_DEADLINE_S / 2) as scope:
        while not condition():  # noqa: ASYNC110 - an arbitrary condition has no event to wait on
            await trio.sleep(0.001)
    if scope.cancelled_caught:
        fail(f"timed out waiting for {what}")


async def _until_refused(contract: FrontendContract, url: str) -> None:
    """Wait until the listeners are closed: connections are refused, or closed immediately."""
    with trio.move_on_after(_DEADLINE_S / 2):
        while True:
            try:
                await (await contract.wire.connect(url)).aclose()
            except OSError:
                return
            await trio.sleep(0.001)
    fail("a draining frontend still accepts connections")
