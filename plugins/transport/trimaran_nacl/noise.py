"""The Noise protocol Noise_IK_25519_ChaChaPoly_BLAKE2b: static keys on both sides, two messages, a cipher per
direction.

Pure, except that it creates random keys. Structure and names are those of the specification, so that the two can be
compared. Knows nothing of streams, records, members, or why a key is accepted.
Invariants: a nonce is used once per key, and 2^64-1 never; an all-zero shared secret ends the handshake.
Source: noiseprotocol.org/noise.html, revision 34, sections 4, 5, 7.5 and 12; primitives from libsodium by PyNaCl.
"""

from __future__ import annotations

import hashlib
import hmac
import secrets
from collections.abc import Callable
from struct import Struct
from typing import Final, NamedTuple

import nacl.bindings as sodium
import nacl.exceptions

PROTOCOL_NAME: Final = b"Noise_IK_25519_ChaChaPoly_BLAKE2b"
KEY_BYTES: Final = 32
TAG_BYTES: Final = 16
HASH_BYTES: Final = 64
#: Lengths of the two messages without payload.
FIRST_BYTES: Final = KEY_BYTES + (KEY_BYTES + TAG_BYTES) + TAG_BYTES
SECOND_BYTES: Final = KEY_BYTES + TAG_BYTES
NONCE_RESERVED: Final = (1 << 64) - 1

_NONCE = Struct("<4xQ")
#: IK: the initiator already knows the responder's static key. The steps of each message, named by the keys they use.
_PATTERNS: Final = (("e", "es", "s", "ss"), ("e", "ee", "se"))


class NoiseError(Exception):
    """Received data is not from the owner of the right keys. The message is only for our own log."""


class KeyPair(NamedTuple):
    secret: bytes
    public: bytes

    def __repr__(self) -> str:
        return f"KeyPair(public={self.public.hex()})"


def key_pair(secret: bytes) -> KeyPair:
    return KeyPair(secret, sodium.crypto_scalarmult_base(secret))


def fresh_key_pair() -> KeyPair:
    return key_pair(secrets.token_bytes(KEY_BYTES))


def shared_secret(secret: bytes, public: bytes) -> bytes:
    """DH(). Raises NoiseError for a public key of low order, whose shared secrets are known to everyone."""
    try:
        shared = sodium.crypto_scalarmult(secret, public)
    except nacl.exceptions.CryptoError as error:
        raise NoiseError("the public key has low order") from error
    if hmac.compare_digest(shared, bytes(KEY_BYTES)):
        raise NoiseError("the public key has low order")
    return shared


def derive(chaining_key: bytes, material: bytes) -> tuple[bytes, bytes]:
    """HKDF() with two outputs of HASH_BYTES."""
    key = _hmac(chaining_key, material)
    first = _hmac(key, b"\x01")
    return first, _hmac(key, first + b"\x02")


def _hmac(key: bytes, data: bytes) -> bytes:
    return hmac.new(key, data, hashlib.blake2b).digest()


class CipherState:
    """Key and counter of one direction. Without a key, it returns the text unchanged."""

    __slots__ = ("key", "nonce")

    def __init__(self, key: bytes = b"") -> None:
        self.key = key
        self.nonce = 0

    def encrypt(self, plaintext: bytes, ad: bytes = b"") -> bytes:
        if not self.key:
            return plaintext
        return sodium.crypto_aead_chacha20poly1305_ietf_encrypt(plaintext, ad, self._next_nonce(), self.key)

    def decrypt(self, ciphertext: bytes, ad: bytes = b"") -> bytes:
        """Raises NoiseError; then this object cannot be used any more."""
        if not self.key:
            return ciphertext
        if len(ciphertext) < TAG_BYTES:
            raise NoiseError(f"{len(ciphertext)} bytes is too short for a {TAG_BYTES}-byte tag")
        try:
            return sodium.crypto_aead_chacha20poly1305_ietf_decrypt(ciphertext, ad, self._next_nonce(), self.key)
        except nacl.exceptions.CryptoError as error:
            raise NoiseError("authentication failed: altered, out of order, or encrypted with another key") from error

    def rekey(self) -> None:
        """REKEY(): changes to a new key, from which the old one cannot be computed. The counter continues."""
        zeros, nonce = bytes(KEY_BYTES), _NONCE.pack(NONCE_RESERVED)
        self.key = sodium.crypto_aead_chacha20poly1305_ietf_encrypt(zeros, b"", nonce, self.key)[:KEY_BYTES]

    def _next_nonce(self) -> bytes:
        if self.nonce >= NONCE_RESERVED:
            raise NoiseError("nonces are exhausted")
        nonce = _NONCE.pack(self.nonce)
        self.nonce += 1
        return nonce


class SymmetricState:
    """The chaining key, and the hash of all data sent so far."""

    __slots__ = ("chaining_key", "cipher", "hash")

    def __init__(self, protocol_name: bytes = PROTOCOL_NAME) -> None:
        assert len(protocol_name) <= HASH_BYTES, "longer names are hashed"
        self.hash = protocol_name.ljust(HASH_BYTES, b"\0")
        self.chaining_key = self.hash
        self.cipher = CipherState()

    def mix_key(self, material: bytes) -> None:
        self.chaining_key, key = derive(self.chaining_key, material)
        self.cipher = CipherState(key[:KEY_BYTES])

    def mix_hash(self, data: bytes) -> None:
        self.hash = hashlib.blake2b(self.hash + data).digest()

    def encrypt_and_hash(self, plaintext: bytes) -> bytes:
        ciphertext = self.cipher.encrypt(plaintext, self.hash)
        self.mix_hash(ciphertext)
        return ciphertext

    def decrypt_and_hash(self, ciphertext: bytes) -> bytes:
        plaintext = self.cipher.decrypt(ciphertext, self.hash)
        self.mix_hash(ciphertext)
        return plaintext

    def split(self) -> tuple[CipherState, CipherState]:
        """The ciphers from initiator to responder, and back."""
        first, second = derive(self.chaining_key, b"")
        return CipherState(first[:KEY_BYTES]), CipherState(second[:KEY_BYTES])


class HandshakeState:
    """One side of IK. Messages are written and read in turn, two in total; then call `split`.

    `admit` is called with the other side's static key as soon as that is known, before further work. It raises to end
    the handshake. The key is not proved yet: that takes the whole handshake. `ephemeral` is only for test vectors;
    normally a new key is created.
    """

    def __init__(
        self,
        static: KeyPair,
        prologue: bytes,
        *,
        remote_static: bytes = b"",
        admit: Callable[[bytes], None] = lambda _key: None,
        ephemeral: KeyPair | None = None,
    ) -> None:
        """With `remote_static` this is the initiator, otherwise the responder."""
        self.initiator = bool(remote_static)
        self.static = static
        self.remote_static = remote_static
        self.symmetric = SymmetricState()
        self._ephemeral = ephemeral
        self._remote_ephemeral = b""
        self._admit = admit
        self._patterns = list(_PATTERNS)
        self.symmetric.mix_hash(prologue)
        self.symmetric.mix_hash(remote_static or static.public)

    def write_message(self, payload: bytes = b"") -> bytes:
        parts: list[bytes] = []
        for step in self._patterns.pop(0):
            if step == "e":
                # Created only now, so that a responder makes one only for clients that it responds to.
                self._ephemeral = self._ephemeral or fresh_key_pair()
                parts.append(self._ephemeral.public)
                self.symmetric.mix_hash(self._ephemeral.public)
            elif step == "s":
                parts.append(self.symmetric.encrypt_and_hash(self.static.public))
            else:
                self._mix_shared(step)
        parts.append(self.symmetric.encrypt_and_hash(payload))
        return b"".join(parts)

    def read_message(self, message: bytes) -> bytes:
        """Returns the payload. Raises NoiseError, or the error of `admit`."""
        at = 0
        for step in self._patterns.pop(0):
            if step == "e":
                self._remote_ephemeral = _slice(message, at, KEY_BYTES)
                at += KEY_BYTES
                self.symmetric.mix_hash(self._remote_ephemeral)
            elif step == "s":
                self.remote_static = self.symmetric.decrypt_and_hash(_slice(message, at, KEY_BYTES + TAG_BYTES))
                at += KEY_BYTES + TAG_BYTES
                self._admit(self.remote_static)
            else:
                self._mix_shared(step)
        return self.symmetric.decrypt_and_hash(message[at:])

    def split(self) -> tuple[CipherState, CipherState]:
        """The ciphers for sending and for receiving."""
        assert not self._patterns, "the handshake is not complete"
        outward, back = self.symmetric.split()
        return (outward, back) if self.initiator else (back, outward)

    def _mix_shared(self, step: str) -> None:
        """The first letter names the initiator's key, the second the responder's."""
        ours, theirs = (step[0], step[1]) if self.initiator else (step[1], step[0])
        own = self._ephemeral if ours == "e" else self.static
        assert own is not None, f"{step} before e"
        other = self._remote_ephemeral if theirs == "e" else self.remote_static
        self.symmetric.mix_key(shared_secret(own.secret, other))


def _slice(message: bytes, at: int, size: int) -> bytes:
    part = message[at : at + size]
    if len(part) < size:
        raise NoiseError(f"a handshake message of {len(message)} bytes is too short")
    return part
