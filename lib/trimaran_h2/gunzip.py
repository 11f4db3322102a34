"""Decompresses gRPC messages with a size limit, because the size is known only after decompressing.

Pure. The error texts are grpc-go's.
Source: grpc-go rpc_util.go, encoding/gzip (behaviour).
"""

from __future__ import annotations

import zlib
from typing import Final

from trimaran.api.errors import bad_compression, decompressed_too_large

#: The maximum number of members in a gzip stream. More than one is valid but rare, and each costs a copy of the rest.
GZIP_MEMBERS_MAX: Final = 16


def gunzip(data: bytes, bytes_max: int) -> bytes:
    """Decompress one message. Never holds more than `bytes_max` + 1 bytes of it. Raises ApiError."""
    out = b""
    for _ in range(GZIP_MEMBERS_MAX):
        inflate = zlib.decompressobj(wbits=31)
        try:
            out += inflate.decompress(data, bytes_max + 1 - len(out))
        except zlib.error as error:
            raise bad_compression(str(error)) from error
        if len(out) > bytes_max:
            raise decompressed_too_large(bytes_max)
        if not inflate.eof:
            raise bad_compression("unexpected EOF")
        data = inflate.unused_data
        if not data:
            return out
    raise bad_compression("too many gzip members")
