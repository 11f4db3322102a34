"""Noise_IK_25519_ChaChaPoly_BLAKE2b: test vectors, a second implementation, and input that each state refuses."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.plugins.transport import second_noise
from tests.plugins.transport.links import UNHURRIED
from trimaran_nacl.noise import (
    FIRST_BYTES,
    NONCE_RESERVED,
    SECOND_BYTES,
    CipherState,
    HandshakeState,
    KeyPair,
    NoiseError,
    fresh_key_pair,
    key_pair,
    shared_secret,
)

#: Test vectors of two other implementations: cacophony (Haskell) and snow (Rust).
PUBLISHED = json.loads((Path(__file__).parent / "noise_ik_vectors.json").read_text())
SECRETS = st.binary(min_size=32, max_size=32)


def sides(vector: dict[str, Any]) -> tuple[HandshakeState, HandshakeState]:
    def pair(name: str) -> KeyPair:
        return key_pair(bytes.fromhex(vector[name]))

    initiator = HandshakeState(
        pair("initiator_static"),
        bytes.fromhex(vector["initiator_prologue"]),
        remote_static=bytes.fromhex(vector["responder_static_public"]),
        ephemeral=pair("initiator_ephemeral"),
    )
    responder = HandshakeState(
        pair("responder_static"),
        bytes.fromhex(vector["responder_prologue"]),
        ephemeral=pair("responder_ephemeral"),
    )
    return initiator, responder


@pytest.mark.parametrize("vector", PUBLISHED, ids=lambda vector: vector["source"])
def test_published_vectors_match(vector: dict[str, Any]) -> None:
    initiator, responder = sides(vector)
    messages = [(bytes.fromhex(payload), bytes.fromhex(text)) for payload, text in vector["messages"]]
    for (payload, text), writer, reader in zip(messages, (initiator, responder), (responder, initiator), strict=False):
        assert writer.write_message(payload) == text
        assert reader.read_message(text) == payload
    assert responder.remote_static == initiator.static.public
    assert initiator.symmetric.hash == responder.symmetric.hash
    assert vector["handshake_hash"] in ("", initiator.symmetric.hash.hex())
    ciphers = [initiator.split(), responder.split()]
    for number, (payload, text) in enumerate(messages[2:]):
        sender, receiver = ciphers[number % 2], ciphers[1 - number % 2]
        assert sender[0].encrypt(payload) == text
        assert receiver[1].decrypt(text) == payload


@UNHURRIED
@given(st.binary(max_size=100), SECRETS, SECRETS, SECRETS, SECRETS, st.binary(max_size=50), st.binary(max_size=50))
def test_a_second_implementation_agrees(
    prologue: bytes, s_i: bytes, e_i: bytes, s_r: bytes, e_r: bytes, one: bytes, two: bytes
) -> None:
    first, second, there, back, final = second_noise.handshake(prologue, s_i, e_i, s_r, e_r, (one, two))
    remote = key_pair(s_r).public
    initiator = HandshakeState(key_pair(s_i), prologue, remote_static=remote, ephemeral=key_pair(e_i))
    responder = HandshakeState(key_pair(s_r), prologue, ephemeral=key_pair(e_r))
    assert initiator.write_message(one) == first
    assert responder.read_message(first) == one
    assert responder.write_message(two) == second
    assert initiator.read_message(second) == two
    assert [cipher.key for cipher in initiator.split()] == [there, back]
    assert [cipher.key for cipher in responder.split()] == [back, there]
    assert initiator.symmetric.hash == final


def test_messages_have_the_lengths_that_the_flights_expect() -> None:
    responder = HandshakeState(fresh_key_pair(), b"")
    initiator = HandshakeState(fresh_key_pair(), b"", remote_static=responder.static.public)
    first = initiator.write_message()
    responder.read_message(first)
    assert (len(first), len(responder.write_message())) == (FIRST_BYTES, SECOND_BYTES)


def test_a_different_prologue_gives_a_different_handshake() -> None:
    responder = HandshakeState(fresh_key_pair(), b"cluster one")
    initiator = HandshakeState(fresh_key_pair(), b"cluster two", remote_static=responder.static.public)
    with pytest.raises(NoiseError, match="authentication failed"):
        responder.read_message(initiator.write_message())


#: Points of small order on the curve and its twist, and encodings above the field's prime: RFC 7748, section 6.1.
LOW_ORDER = [
    "00" * 32,
    "01" + "00" * 31,
    "ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
    "edffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
    "eeffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
    "e0eb7a7c3b41b8ae1656e3faf19fc46ada098deb9c32b1fd866205165f49b800",
    "5f9c95bca3508c24b1d0b1559c83ef5b04445cc4581c8e86d8224eddd09f1157",
]


@pytest.mark.parametrize("point", LOW_ORDER)
def test_a_public_key_of_low_order_gives_no_secret(point: str) -> None:
    with pytest.raises(NoiseError, match="low order"):
        shared_secret(fresh_key_pair().secret, bytes.fromhex(point))


def test_an_ephemeral_key_of_low_order_ends_the_handshake() -> None:
    responder = HandshakeState(fresh_key_pair(), b"")
    with pytest.raises(NoiseError, match="low order"):
        responder.read_message(bytes(FIRST_BYTES))


def test_admission_is_checked_before_the_static_keys_are_multiplied() -> None:
    asked: list[bytes] = []

    class NotAdmittedError(Exception):
        pass

    def admit(key: bytes) -> None:
        asked.append(key)
        raise NotAdmittedError

    responder = HandshakeState(fresh_key_pair(), b"", admit=admit)
    initiator = HandshakeState(fresh_key_pair(), b"", remote_static=responder.static.public)
    before = responder.symmetric.chaining_key
    with pytest.raises(NotAdmittedError):
        responder.read_message(initiator.write_message()[:80])
    assert asked == [initiator.static.public]
    assert responder.symmetric.chaining_key != before, "es is mixed, and after it nothing: the rest was not even there"


@UNHURRIED
@given(st.binary(max_size=200))
def test_an_arbitrary_first_message_is_refused(message: bytes) -> None:
    with pytest.raises(NoiseError):
        HandshakeState(fresh_key_pair(), b"").read_message(message)


def test_the_reserved_nonce_is_never_used_for_a_message() -> None:
    cipher = CipherState(bytes(32))
    cipher.nonce = NONCE_RESERVED - 1
    cipher.encrypt(b"the last one")
    for use in (cipher.encrypt, cipher.decrypt):
        with pytest.raises(NoiseError, match="nonces are exhausted"):
            use(bytes(16))


def test_rekeying_changes_the_key_and_not_the_counter() -> None:
    """Noise, section 4.2: REKEY is ENCRYPT under nonce 2^64-1 of 32 zeros, truncated to 32 bytes."""
    cipher = CipherState(b"k" * 32)
    cipher.encrypt(b"")
    cipher.rekey()
    assert (cipher.key, cipher.nonce) == (second_noise.next_key(b"k" * 32), 1)


def test_a_key_pair_does_not_show_its_secret() -> None:
    pair = fresh_key_pair()
    assert pair.secret.hex() not in repr(pair)
    assert repr(pair.secret) not in repr(pair)
