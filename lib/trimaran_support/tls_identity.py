"""A member's certificate and key, with a copy of the last pair that worked.

A context cannot drop a trusted CA, so a changed CA file needs a new context, even while the key's file is unusable.
"""

from __future__ import annotations

import os
import ssl
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from trimaran_support.tls_files import TlsFileError, make_context, read_file


class TlsIdentity:
    """`names` and `files` are those of `make_context`."""

    def __init__(self, protocol: int, names: Sequence[str], files: Sequence[str]) -> None:
        self._protocol = protocol
        self._names = names
        self._files = files
        self._pair: list[bytes] = []

    def context(self, *, with_last_pair: bool = False) -> ssl.SSLContext:
        """Raises TlsFileError."""
        if with_last_pair and self._pair:
            return self._from_copy()
        pair = [
            read_file(f"{name} {path}", path) for name, path in zip(self._names, self._files[:2], strict=False) if path
        ]
        context = make_context(self._protocol, self._names, self._files)
        self._pair = pair
        return context

    def _from_copy(self) -> ssl.SSLContext:
        context = make_context(self._protocol, self._names, (None, None, self._files[2]))
        try:
            with _piped(self._pair[0]) as certificate, _piped(self._pair[1]) as key:
                context.load_cert_chain(certificate, key, password="")
        except OSError as error:
            raise TlsFileError(f"the previous {self._names[0]} cannot be used: {error}") from error
        return context


@contextmanager
def _piped(data: bytes) -> Iterator[str]:
    """A path from which the data can be read once. `ssl` accepts only paths, and a key must not be written to a disk."""
    reading, writing = os.pipe()
    with open(reading, "rb"):
        with open(writing, "wb") as pipe:
            os.set_blocking(writing, False)
            pipe.write(data)
        yield f"/dev/fd/{reading}"
