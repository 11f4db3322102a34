"""gRPC messages are encoded to bytes and decoded from chunks of any size; and how much window each chunk gives back."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.lib.client.scripted import framed as raw
from trimaran.api.errors import ApiError, StatusCode
from trimaran_client.remote.grpc import GZIP_BYTES_MIN, MessageDecoder, framed

MESSAGES = st.lists(st.binary(max_size=30) | st.integers(GZIP_BYTES_MIN, 2000).map(bytes), max_size=8)


@given(MESSAGES, st.booleans(), st.data())
def test_messages_round_trip_and_all_bytes_are_consumed(
    messages: list[bytes], gzip: bool, source: st.DataObject
) -> None:
    data = b"".join(framed(message, 10_000, gzip=gzip) for message in messages)
    cuts = sorted(source.draw(st.lists(st.integers(0, len(data)), max_size=8)))
    inbox = MessageDecoder(10_000)
    inbox.encoding = "gzip"
    came: list[bytes] = []
    fed = consumed = 0
    for start, stop in zip([0, *cuts], [*cuts, len(data)], strict=True):
        consumed += inbox.feed(data[start:stop])
        fed += stop - start
        assert consumed <= fed
        while source.draw(st.booleans()) and inbox.messages:
            message, more = inbox.take()
            came.append(message)
            consumed += more
        if not inbox.messages:
            assert consumed == fed  # no message is left whose reading could free the window later
    while inbox.messages:
        message, more = inbox.take()
        came.append(message)
        consumed += more
    assert came == messages
    assert consumed == len(data)
    assert not inbox.incomplete


@given(st.binary(max_size=100), st.integers(1, 50))
def test_arbitrary_bytes_decode_or_raise_a_declared_error(data: bytes, bytes_max: int) -> None:
    inbox = MessageDecoder(bytes_max)
    inbox.encoding = "gzip"
    try:
        inbox.feed(data)
    except ApiError as error:
        assert not error.retry_safe
        return
    assert all(len(message) <= bytes_max for message, _ in inbox.messages)


def test_oversized_message_is_rejected_by_its_length_prefix() -> None:
    with pytest.raises(ApiError, match=r"received message larger than max \(5 vs. 4\)"):
        MessageDecoder(4).feed(raw(b"12345")[:5])


def test_message_that_decompresses_beyond_the_limit_is_rejected() -> None:
    inbox = MessageDecoder(1000)
    inbox.encoding = "gzip"
    with pytest.raises(ApiError, match="after decompression larger than max 1000") as caught:
        inbox.feed(framed(bytes(100_000), 200_000, gzip=True))
    assert caught.value.code is StatusCode.RESOURCE_EXHAUSTED


def test_incompressible_message_is_sent_uncompressed() -> None:
    noise = bytes(range(256)) * 2
    assert framed(noise[:GZIP_BYTES_MIN], 1000, gzip=True)[0] == 0
    assert framed(b"short", 1000, gzip=True) == raw(b"short")
    assert framed(bytes(1000), 1000, gzip=True)[0] == 1
