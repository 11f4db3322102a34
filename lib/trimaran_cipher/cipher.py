"""XChaCha20-Poly1305 with random nonces, from the libsodium in PyNaCl.

A sealed message is a format byte, the key's ID, the nonce, the ciphertext and the tag. Its `context` is authenticated but
not stored: it says where the message belongs, so that it cannot be moved elsewhere.

libsodium is called through ctypes rather than `nacl.bindings`, which takes five times as long for a small record and
releases the GIL on every call. A store's thread would then wait up to 5 ms per record to get it back from a busy loop.
The functions' addresses are private to PyNaCl, so `nacl.bindings` remains as the fallback.
"""

from __future__ import annotations

import ctypes
import hashlib
import os
from collections.abc import Sequence
from importlib import import_module
from typing import Any, Final

from nacl import bindings  # also initializes libsodium
from nacl.exceptions import CryptoError

KEY_BYTES: Final = 32
_FORMAT: Final = b"\xe1"
_ID_BYTES: Final = 4
#: The start of a sealed message, which identifies its key.
HEADER_BYTES: Final = 1 + _ID_BYTES
_NONCE_BYTES: Final = 24
_TAG_BYTES: Final = 16
_BODY_OFFSET: Final = HEADER_BYTES + _NONCE_BYTES
#: How much longer a sealed message is than its plaintext.
OVERHEAD_BYTES: Final = _BODY_OFFSET + _TAG_BYTES


def _function(name: str, result: Any = ctypes.c_int) -> Any:
    """None if PyNaCl does not expose it.

    Declaring `argtypes` would cost a microsecond per call, so callers pass bytes, None and c_ulonglong only.
    """
    try:
        sodium = import_module("nacl._sodium")
        address = int(sodium.ffi.cast("uintptr_t", sodium.ffi.addressof(sodium.lib, name)))
    except (ImportError, AttributeError, TypeError):
        return None
    return ctypes.PYFUNCTYPE(result)(address)


_encrypt: Final = _function("crypto_aead_xchacha20poly1305_ietf_encrypt")
_decrypt: Final = _function("crypto_aead_xchacha20poly1305_ietf_decrypt")
#: From the operating system, like `os.urandom`, which releases the GIL.
_fill_random: Final = _function("randombytes", None)
_Length: Final[Any] = ctypes.c_ulonglong
#: Buffer types by the bit length of their size. ctypes is slow to create a type for each new size.
_BUFFERS: Final[list[Any]] = [ctypes.c_char * (1 << bits) for bits in range(33)]


def _random_bytes(size: int) -> bytes:
    if _fill_random is None:
        return os.urandom(size)
    buffer = _BUFFERS[size.bit_length()]()
    _fill_random(buffer, _Length(size))
    random: bytes = buffer[:size]
    return random


def id_in(header: bytes) -> str:
    return header[1:HEADER_BYTES].hex()


class Key:
    """A secret key. Any thread may use it."""

    def __init__(self, secret: bytes) -> None:
        if len(secret) != KEY_BYTES:
            raise ValueError(f"a key must have {KEY_BYTES} bytes, not {len(secret)}")
        self.secret = secret
        self.header = _FORMAT + hashlib.blake2b(b"trimaran key ID", key=secret, digest_size=_ID_BYTES).digest()
        self.id = id_in(self.header)

    def seal(self, context: bytes, plaintext: bytes) -> bytes:
        return self.seal_all([context], [plaintext])[0]

    def seal_all(self, contexts: Sequence[bytes], plaintexts: Sequence[bytes]) -> list[bytes]:
        """Seal each plaintext separately. They share one buffer."""
        if not plaintexts:
            return []
        nonces = _random_bytes(_NONCE_BYTES * len(plaintexts))
        output = _BUFFERS[(max(map(len, plaintexts)) + _TAG_BYTES).bit_length()]()
        size, context_size = _Length(), _Length()
        header, secret = self.header, self.secret
        sealed: list[bytes] = []
        for number in range(len(plaintexts)):
            context, plaintext = contexts[number], plaintexts[number]
            nonce = nonces[number * _NONCE_BYTES : (number + 1) * _NONCE_BYTES]
            if _encrypt is None:
                body = bindings.crypto_aead_xchacha20poly1305_ietf_encrypt(plaintext, context, nonce, secret)
                sealed.append(header + nonce + body)
                continue
            size.value, context_size.value = len(plaintext), len(context)
            if _encrypt(output, None, plaintext, size, context, context_size, None, nonce, secret):
                raise RuntimeError("libsodium failed to encrypt")
            sealed.append(b"".join([header, nonce, output[: len(plaintext) + _TAG_BYTES]]))
        return sealed

    def unseal(self, context: bytes, sealed: bytes) -> bytes | None:
        """None unless this key has sealed exactly this message for this context."""
        size = len(sealed) - OVERHEAD_BYTES
        if size < 0 or sealed[:HEADER_BYTES] != self.header:
            return None
        nonce, body = sealed[HEADER_BYTES:_BODY_OFFSET], sealed[_BODY_OFFSET:]
        if _decrypt is None:
            try:
                return bindings.crypto_aead_xchacha20poly1305_ietf_decrypt(body, context, nonce, self.secret)
            except CryptoError:
                return None
        output = _BUFFERS[size.bit_length()]()
        if _decrypt(output, None, None, body, _Length(len(body)), context, _Length(len(context)), nonce, self.secret):
            return None
        plaintext: bytes = output[:size]
        return plaintext


def new_key() -> Key:
    return Key(os.urandom(KEY_BYTES))


def key_id_of(sealed: bytes) -> str | None:
    """None if this is not a sealed message."""
    return id_in(sealed) if len(sealed) >= OVERHEAD_BYTES and sealed[:1] == _FORMAT else None
