"""Framing, over streams in memory: any bytes that are not a greeting or a message end the link."""

from __future__ import annotations

import pytest
import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st

from tests.plugins.transport.links import UNHURRIED
from trimaran.hooks.transport import GREETING_BYTES_MAX, LinkError
from trimaran_support.framing import PREFACE, StreamLink

LIMIT = 1000
GREETED = PREFACE + b"\0\0\0\5hello"


async def fed(pieces: list[bytes]) -> StreamLink:
    """The accepting side of a stream that has received these pieces and then its end."""
    near, far = trio.testing.memory_stream_pair()
    for piece in pieces:
        await far.send_all(piece)
    await far.send_eof()
    return StreamLink(near, "somebody", LIMIT)


async def received(link: StreamLink) -> list[bytes]:
    messages: list[bytes] = []
    while arrived := await link.receive():
        messages += arrived
    return messages


@UNHURRIED
@given(st.lists(st.binary(max_size=60), max_size=6), st.booleans())
def test_arbitrary_bytes_yield_messages_or_a_link_error(pieces: list[bytes], greets: bool) -> None:
    async def test() -> None:
        link = await fed([GREETED] * greets + pieces)
        try:
            await link.welcome()
            messages = await received(link)
        except LinkError as error:
            assert "somebody" in str(error)
        else:
            # Without an error, the input was a series of valid frames.
            framed = b"".join(len(message).to_bytes(4, "big") + message for message in messages)
            assert greets
            assert framed == b"".join(pieces)

    trio.run(test)


@UNHURRIED
@given(st.lists(st.binary(max_size=LIMIT), max_size=20), st.integers(1, 200))
def test_messages_are_decoded_however_the_stream_is_split(messages: list[bytes], step: int) -> None:
    async def test() -> None:
        stream = GREETED + b"".join(len(message).to_bytes(4, "big") + message for message in messages)
        link = await fed([stream[at : at + step] for at in range(0, len(stream), step)])
        await link.welcome()
        assert link.greeting == b"hello"
        assert await received(link) == messages

    trio.run(test)


@pytest.mark.parametrize(
    ("stream", "reason"),
    [
        (b"SSH-2.0-OpenSSH_9.2p1\r\n", "does not speak trimaran's peer protocol"),
        (PREFACE[:-1], "closed the link before it sent its greeting"),
        (PREFACE + (GREETING_BYTES_MAX + 1).to_bytes(4, "big"), "sent a greeting of 1025 bytes"),
        (PREFACE + b"\xff\xff\xff\xff", "sent a greeting of 4294967295 bytes"),
        (GREETED[:-1], "closed the link before it sent its greeting"),
        (GREETED + b"\xff\xff\xff\xff", "announced 4294967295 bytes; at most 1000"),
        (GREETED + (LIMIT + 1).to_bytes(4, "big"), "announced 1001 bytes"),
        (GREETED + b"\0\0\0\2x", "closed the link in the middle of a message"),
        (GREETED + b"\0", "closed the link in the middle of a message"),
    ],
)
def test_an_invalid_stream_is_reported_with_the_reason(stream: bytes, reason: str) -> None:
    async def test() -> None:
        link = await fed([stream])
        with pytest.raises(LinkError, match=reason):
            await _welcome_and_receive(link)

    trio.run(test)


async def _welcome_and_receive(link: StreamLink) -> None:
    await link.welcome()
    await received(link)


def test_a_dial_to_another_protocol_is_reported() -> None:
    async def test() -> None:
        near, far = trio.testing.memory_stream_pair()
        await far.send_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        with pytest.raises(LinkError, match="does not speak trimaran's peer protocol"):
            await StreamLink(near, "somebody", LIMIT).greet(b"hello")

    trio.run(test)


def test_messages_sent_together_share_a_write() -> None:
    async def test() -> None:
        near, far = trio.testing.memory_stream_pair()
        await StreamLink(near, "somebody", LIMIT).send([b"a" * 100] * 50)
        assert len(await far.receive_some()) == 50 * 104

    trio.run(test)


def test_nothing_of_a_batch_is_sent_with_a_message_above_the_limit() -> None:
    async def test() -> None:
        near, far = trio.testing.memory_stream_pair()
        link = StreamLink(near, "somebody", LIMIT)
        with pytest.raises(LinkError, match="a message of 1001 bytes to somebody was not sent"):
            await link.send([b"fits", bytes(LIMIT + 1)])
        await link.send([b"after"])
        assert await far.receive_some() == b"\0\0\0\5after"

    trio.run(test)


def test_send_now_delivers_complete_messages_in_order_however_full_the_socket_is() -> None:
    async def test() -> None:
        near, far = trio.socket.socketpair()
        near.setsockopt(trio.socket.SOL_SOCKET, trio.socket.SO_SNDBUF, 4096)
        link = StreamLink(trio.SocketStream(near), "somebody", 10_000)
        other = StreamLink(trio.SocketStream(far), "another", 10_000)
        sent: list[bytes] = []
        while link.send_now([message := b"%d " % len(sent) * 1_000]):  # until the socket is full
            sent.append(message)
        assert sent
        got: list[bytes] = []

        async def listen() -> None:
            while arrived := await other.receive():
                got.extend(arrived)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(listen)
            await link.send([])
            assert not link.owes
            sent.append(b"last")
            await link.send(sent[-1:])
            await link.aclose()
        await other.aclose()
        assert got == sent

    trio.run(test)


def test_a_stream_without_a_socket_does_not_support_send_now() -> None:
    async def test() -> None:
        link = await fed([])
        assert not link.send_now([b"message"])
        assert not link.owes

    trio.run(test)
