"""Peer RPC messages are decoded as they were encoded, and invalid bytes are refused."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from trimaran.api import errors
from trimaran.member.parts.peer_rpc_codec import PeerMethod, PeerRpc, decode_peer_message
from trimaran.member.parts.peer_rpcs import _error
from trimaran.raft import Message, MessageKind

IDS = st.integers(1, 2**64 - 1)
LETTERS = st.builds(
    PeerRpc,
    to=IDS,
    sender=IDS,
    method=st.sampled_from(PeerMethod),
    number=st.integers(0, 2**64 - 1),
    body=st.binary(),
    is_response=st.booleans(),
    refused=st.just(False),
).flatmap(lambda rpc: st.sampled_from([rpc, rpc._replace(refused=rpc.is_response)]))


@given(LETTERS)
def test_peer_rpc_round_trips(rpc: PeerRpc) -> None:
    assert decode_peer_message(rpc.encode(), Message.decode) == rpc


def test_raft_messages_are_distinguished_from_peer_rpcs() -> None:
    message = Message(MessageKind.HEARTBEAT, to=1, sender=2, term=3)
    assert decode_peer_message(message.encode(), Message.decode) == message


@given(st.binary(max_size=80) | st.binary(max_size=60).map(lambda tail: b"a" + tail))
def test_any_bytes_are_a_message_or_a_declared_error(data: bytes) -> None:
    try:
        decode_peer_message(data, Message.decode)
    except ValueError:
        return


@pytest.mark.parametrize("error", [errors.NoSpace(), errors.Timeout(), errors.LearnerNotReady()])
def test_refusal_decodes_to_the_original_error(error: errors.ApiError) -> None:
    told = _error(f"{type(error).__name__} {error.text}".encode())
    assert type(told) is type(error)


@pytest.mark.parametrize("name", [b"Unheard", b"StatusError", b"Exception", b"", b"\xff\xfe"])
def test_unknown_error_keeps_its_text(name: bytes) -> None:
    told = _error(name + b" new words")
    assert type(told) is errors.ApiError
    assert told.text == "new words"
