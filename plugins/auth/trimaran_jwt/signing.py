"""The operations of a key, whatever its type. Each key type creates them from a file's contents."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple, Protocol

#: Returns the signature of the bytes.
Sign = Callable[[bytes], bytes]
#: Whether the second argument is a signature of the first. Both may be any bytes.
Verify = Callable[[bytes, bytes], bool]


class BadKeyError(Exception):
    """The bytes are not a key of the required type.

    The message says what was expected, and never quotes the content.
    """


class Public(NamedTuple):
    """`identity` is equal for equal keys, whatever their format was."""

    identity: bytes
    verify: Verify


class Private(NamedTuple):
    sign: Sign
    public: Public


class KeyKind(Protocol):
    """Keys of one algorithm."""

    def private(self, content: bytes) -> Private:
        """Raises BadKeyError."""
        ...

    def public(self, content: bytes) -> Public:
        """Raises BadKeyError."""
        ...

    def from_jwk(self, jwk: Mapping[str, Any]) -> Public:
        """A public key as providers publish it (RFC 7517). Raises BadKeyError."""
        ...
