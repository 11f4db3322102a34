"""The data of a batch: its entries' payloads, each prefixed with its length."""

from __future__ import annotations

from collections.abc import Iterable
from struct import Struct
from struct import error as StructError  # noqa: N812 - a class
from typing import Final

_LENGTH: Final = Struct(">I")


def encode_batch(payloads: Iterable[bytes]) -> bytes:
    pack = _LENGTH.pack
    return b"".join([part for payload in payloads for part in (pack(len(payload)), payload)])


def decode_batch(data: bytes, count: int) -> list[bytes]:
    """Raises ValueError for anything that `encode_batch` cannot have written."""
    payloads = []
    at = 0
    try:
        for _ in range(count):
            (size,) = _LENGTH.unpack_from(data, at)
            payloads.append(data[at + _LENGTH.size : at + _LENGTH.size + size])
            at += _LENGTH.size + size
    except StructError:
        at = -1
    if at != len(data):
        raise ValueError(f"a batch of {len(data)} bytes does not have the {count} entries that it announces")
    return payloads
