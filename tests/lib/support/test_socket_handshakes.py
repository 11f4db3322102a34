"""A failure in a plugin's handshake, or in its background task, ends only that link."""

import re
from contextlib import suppress

import pytest
import trio
import trio.testing

from tests.build import REPOSITORY
from tests.plugins.transport.links import configured, refused, run, serving
from trimaran.hooks.transport import LinkError, TransportPlugin
from trimaran_support.framing import HttpRequestServed, StreamLink
from trimaran_support.sockets import SocketTransport
from trimaran_testing import Members, PeerTransportContract

LISTEN = ["lan://127.0.0.1:0"]


class LibraryError(Exception):
    pass


def caused(error):
    error.__cause__ = OSError("a detail")
    return error


def grouped(*errors):
    return ExceptionGroup("outer", [ExceptionGroup("inner", errors)])


#: What a handshake raises, and the reason that is reported. {} is the other side.
FAILURES = pytest.mark.parametrize(
    ("failure", "reason"),
    [
        (lambda: LibraryError("bad request"), "{}: the handshake failed: LibraryError: bad request"),
        (lambda: KeyError("host"), "{}: the handshake failed: KeyError: 'host'"),
        (lambda: ValueError("not JSON"), "{}: the handshake failed: ValueError: not JSON"),
        (AssertionError, "{}: the handshake failed: AssertionError"),
        (lambda: caused(trio.BrokenResourceError()), "{}: the handshake failed: a detail"),
        (lambda: grouped(LibraryError("bad request")), "{}: the handshake failed: LibraryError: bad request"),
        (lambda: caused(LinkError("not invited")), "not invited"),
        (lambda: grouped(LibraryError(), caused(LinkError("not invited"))), "not invited"),
    ],
    ids=["library", "key", "value", "no text", "stream", "group", "link error", "link error in a group"],
)


async def nothing(_stream):
    pass


def transport(setup, before=nothing, task=None):
    """Plain TCP. Each handshake begins with `before`."""

    async def dialed(stream, url, greeting):
        await before(stream)
        await (link := StreamLink(stream, url, 100)).greet(greeting)
        return link

    async def accepted(stream, remote):
        await before(stream)
        await (link := StreamLink(stream, remote, 100)).welcome()
        return link

    return SocketTransport(setup.options, "lan", dialed=dialed, accepted=accepted, task=task)


class FailsSecond:
    def __init__(self, failure):
        self.failure, self.streams = failure, []

    async def __call__(self, stream):
        self.streams.append(stream)
        if len(self.streams) == 2:
            raise self.failure()


async def fail_between_two_links(server, client):
    """Return the second dial's error, after checking that the first and the third link work."""
    async with serving(server) as links:
        first = await client.dial(server.urls[0], b"first"), await links.receive()
        reason = await refused(client, server.urls[0])
        third = await client.dial(server.urls[0], b"third"), await links.receive()
        for dialed, accepted in (first, third):
            await dialed.send([b"alive"])
            assert await accepted.receive() == [b"alive"]
            await dialed.aclose()
    return reason


@FAILURES
def test_failure_in_an_accepted_handshake_is_a_refusal(failure, reason, tmp_path):
    member = configured(tmp_path, LISTEN)
    run(lambda: fail_between_two_links(transport(member, FailsSecond(failure)), transport(configured(tmp_path))))
    [(event, values)] = member.log.lines
    assert (event, values["reason"]) == ("peer_refused", reason.format(values["remote"]))


@FAILURES
def test_failure_in_a_dialed_handshake_is_a_link_error(failure, reason, tmp_path):
    async def test():
        server, before = transport(configured(tmp_path, LISTEN)), FailsSecond(failure)
        reported = await fail_between_two_links(server, transport(configured(tmp_path), before))
        assert reported == reason.format(server.urls[0])
        assert before.streams[1].socket.fileno() == -1

    run(test)


def test_served_http_request_in_a_group_is_not_a_refusal(tmp_path):
    member, before = configured(tmp_path, LISTEN), FailsSecond(lambda: grouped(HttpRequestServed("a page")))
    run(lambda: fail_between_two_links(transport(member, before), transport(configured(tmp_path))))
    assert [event for event, _ in member.log.lines] == ["peer_visitor"]


@pytest.mark.parametrize("side", ["accepted", "dialed"])
def test_failure_during_a_cancellation_is_logged_and_not_raised(side, tmp_path):
    async def test():
        async def fail_when_cancelled():
            try:
                await trio.sleep_forever()
            finally:
                raise LibraryError("in its cleanup")

        async def before(_stream):
            async with trio.open_nursery() as tasks:
                tasks.start_soon(fail_when_cancelled)
                tasks.start_soon(trio.sleep_forever)
                scope.cancel()

        async def wait(_stream):
            await trio.sleep_forever()

        member = configured(tmp_path, LISTEN)
        failing, other = transport(member, before), transport(configured(tmp_path, LISTEN), wait)
        server, client = (failing, other) if side == "accepted" else (other, failing)
        with trio.CancelScope() as scope:
            async with serving(server):
                await client.dial(server.urls[0], b"hello")
        client.close()
        [(_, values)] = member.log.lines
        assert values["reason"].endswith("the handshake failed: LibraryError: in its cleanup")

    run(test)


def test_system_exit_in_a_handshake_is_not_caught(tmp_path):
    async def leave(_stream):
        raise SystemExit

    async def test():
        server = transport(configured(tmp_path, LISTEN))
        async with serving(server):
            with pytest.raises(SystemExit):
                await transport(configured(tmp_path), leave).dial(server.urls[0], b"hello")

    run(test)


def documented_background(log):
    names = {}
    text = (REPOSITORY / "docs/plugins/transport.md").read_text()
    exec(re.findall(r"```python\n(.*?)```", text, re.DOTALL)[-1], names)
    return names["Background"](log)


@pytest.mark.parametrize("ending", ["refusal", "timeout"])
def test_closing_an_accepted_socket_wakes_its_reader(ending, tmp_path):
    async def test():
        member = configured(tmp_path, LISTEN)
        background, woken = documented_background(member.log), trio.Event()

        async def before(stream):
            async def read():
                with pytest.raises(trio.ClosedResourceError):
                    await stream.receive_some()
                woken.set()

            background.start(read, stream)
            await trio.testing.wait_all_tasks_blocked()
            if ending == "timeout":
                clock.jump(member.options.handshake_s)
                await trio.sleep_forever()
            raise LinkError("not invited")

        server = transport(member, before, background.run)
        async with (
            serving(server),
            await trio.open_tcp_stream("127.0.0.1", int(server.urls[0].split(":")[2])) as client,
        ):
            assert await client.receive_some() == b""
            await trio.testing.wait_all_tasks_blocked()
            assert woken.is_set()

    trio.run(test, clock=(clock := trio.testing.MockClock()))


def test_documented_background_task_that_fails_ends_only_its_link(tmp_path):
    member = configured(tmp_path, LISTEN)
    background, streams = documented_background(member.log), []

    async def fail():
        raise LibraryError("bad frame")

    async def before(stream):
        streams.append(stream)
        if len(streams) == 2:
            background.start(fail, stream)
            await trio.sleep_forever()

    run(lambda: fail_between_two_links(transport(member, before, background.run), transport(configured(tmp_path))))
    assert ("link_task_failed", {"error": "LibraryError('bad frame')"}) in member.log.lines


class Pumped(trio.abc.Stream):
    """Stands for a library's connection, which receives nothing unless its reader runs."""

    def __init__(self, stream):
        self.stream = stream
        self.pumped, self.chunks = trio.open_memory_channel(1)

    async def reader(self):
        with self.pumped, suppress(trio.ClosedResourceError, trio.BrokenResourceError):
            async for data in self.stream:
                await self.pumped.send(data)

    async def receive_some(self, _max_bytes=None):
        try:
            return await self.chunks.receive()
        except trio.EndOfChannel:
            return b""

    async def send_all(self, data):
        await self.stream.send_all(data)

    async def wait_send_all_might_not_block(self):
        await self.stream.wait_send_all_might_not_block()

    async def aclose(self):
        self.chunks.close()
        await self.stream.aclose()


def open_pumped(options):
    background = documented_background(options.log)

    def linked(stream, remote):
        background.start((pumped := Pumped(stream)).reader, stream)
        return StreamLink(pumped, remote, options.message_bytes_max)

    async def dialed(stream, url, greeting):
        await (link := linked(stream, url)).greet(greeting)
        return link

    async def accepted(stream, remote):
        await (link := linked(stream, remote)).welcome()
        return link

    return SocketTransport(options, "lan", dialed=dialed, accepted=accepted, task=background.run)


@pytest.mark.long
class TestDocumentedBackground(PeerTransportContract):
    def open(self, folder):
        options = configured(folder, LISTEN).options
        return Members(TransportPlugin("lan", "has a reader task", open_pumped), options, options)
