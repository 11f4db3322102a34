"""An encrypted byte stream: records over another byte stream.

Owns the checks for links that are too old or whose key is revoked. An end without a close record is an error. Knows
nothing of handshakes or messages.
Invariants: after a failure nothing more is sent, not even a close record: the other side must not learn what failed.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from trimaran_nacl.noise import NoiseError
from trimaran_nacl.records import Opener, RecordKind, Sealer
from trimaran_support.framing import read_socket

#: A link that is used at this age ends itself. The next handshake makes new keys that do not depend on old ones. The
#: age is checked when data is sent or received: a deadline on each wait would cost more than encrypting a heartbeat.
LINK_AGE_S_MAX: Final = 24 * 3600.0


class SecureStream(trio.abc.Stream):
    """A framing.SealingStream. At most one task reads and one writes.

    `check` raises NoiseError once the other side's key belongs to no member any more. Then nothing more is sent or
    read.
    """

    def __init__(
        self, stream: trio.SocketStream, sealer: Sealer, opener: Opener, check: Callable[[], None] = lambda: None
    ) -> None:
        self.carrier = stream
        self._sealer = sealer
        self._opener = opener
        self._check = check
        self._ends_at = trio.current_time() + LINK_AGE_S_MAX
        self._silent = False
        self._closed = False

    def seal(self, data: bytes | bytearray | memoryview) -> bytes:
        self._check_still_valid()
        return self._sealer.seal(bytes(data), trio.current_time())

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        sealed = self.seal(data)
        was_silent, self._silent = self._silent, True
        await self.carrier.send_all(sealed)
        self._silent = was_silent

    async def wait_send_all_might_not_block(self) -> None:
        await self.carrier.wait_send_all_might_not_block()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:  # noqa: ARG002 - returns all available data
        if self._opener.closed:
            await trio.lowlevel.checkpoint()
            return b""
        while True:
            data = await read_socket(self.carrier.socket)
            if data:
                self._check_still_valid()
            plaintext = self._open(data)
            if plaintext or self._opener.closed:
                return plaintext
            if not data:
                self._silent = True
                raise trio.BrokenResourceError("the connection ended without a close record: the stream was truncated")

    def _open(self, data: bytes | bytearray) -> bytes:
        try:
            return self._opener.open(bytes(data))
        except NoiseError as error:
            self._silent = True
            raise trio.BrokenResourceError from error

    async def aclose(self) -> None:
        try:
            if not self._silent and not self._closed:
                self._closed = True
                await self.carrier.send_all(self._sealer.mark(RecordKind.CLOSE))
        finally:
            await trio.aclose_forcefully(self.carrier)

    def _check_still_valid(self) -> None:
        try:
            self._check()
        except NoiseError as error:
            self._silent = True
            raise trio.BrokenResourceError from error
        if trio.current_time() < self._ends_at:
            return
        raise trio.BrokenResourceError(
            f"it is {LINK_AGE_S_MAX / 3600:g} h old, the maximum age of its keys: dial again"
        )
