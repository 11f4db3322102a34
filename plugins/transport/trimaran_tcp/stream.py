"""TLS over a trio stream.

trio.SSLStream is not used for two reasons: it drops the alert that tells the other side why its certificate was
refused, and it returns only one 16 KiB record per call. Knows nothing of messages or of the names in certificates.
Invariants: an end without close_notify is never treated as a normal end; at most one task reads and one writes.
"""

from __future__ import annotations

import contextlib
import ssl
from collections.abc import Mapping
from typing import Any, Final

import trio

from trimaran_support.framing import read_socket
from trimaran_support.tls_files import TlsPipe

_READ_BYTES: Final = 256 * 1024


class TlsStream(trio.abc.Stream):
    """A framing.SealingStream. Call `shake_hands` first; it must succeed."""

    def __init__(self, stream: trio.SocketStream, context: ssl.SSLContext, server_name: str | None = None) -> None:
        """With a server name this is the dialing side, which verifies that name."""
        self.carrier = stream
        self.pipe = TlsPipe(context, server_name)

    @property
    def certificate(self) -> Mapping[str, Any]:
        """The other side's verified certificate; empty if none was required."""
        return self.pipe.certificate

    async def shake_hands(self) -> None:
        """Raises ssl.SSLError after sending the corresponding alert."""
        pipe = self.pipe
        while True:
            pipe.shake_hands()
            if pipe.failure is not None:
                with contextlib.suppress(trio.BrokenResourceError):
                    await self._flush()
                raise pipe.failure
            await self._flush()
            if pipe.ready:
                return
            pipe.feed(await self.carrier.receive_some(_READ_BYTES))

    def seal(self, data: bytes | bytearray | memoryview) -> bytes:
        try:
            return self.pipe.send(data)
        except ssl.SSLError as error:
            raise trio.BrokenResourceError from error

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await self.carrier.send_all(self.seal(data))

    async def wait_send_all_might_not_block(self) -> None:
        await self.carrier.wait_send_all_might_not_block()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:  # noqa: ARG002 - returns all available data
        pipe = self.pipe
        while not (data := pipe.read()) and not pipe.closed:
            if pipe.failure is not None:
                raise trio.BrokenResourceError from pipe.failure
            pipe.feed(await read_socket(self.carrier.socket))
        return data

    async def aclose(self) -> None:
        try:
            self.pipe.close()
            await self._flush()
        finally:
            await trio.aclose_forcefully(self.carrier)

    async def _flush(self) -> None:
        data = self.pipe.take_output()
        if data:
            await self.carrier.send_all(data)
