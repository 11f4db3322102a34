"""Two transports and a link between them, for tests of the details of one transport."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import NamedTuple

import pytest
import trio
from hypothesis import HealthCheck, settings

from trimaran.hooks.transport import KnownPeer, Link, LinkError, PeerTlsFiles, Transport, TransportOptions
from trimaran_testing.recording import KeptLog

DEADLINE_S = 30
#: Settings for property tests: no deadline, because the machine may be busy.
UNHURRIED = settings(deadline=None, suppress_health_check=[HealthCheck.too_slow])


def run(test: Callable[[], Awaitable[None]]) -> None:
    async def bounded() -> None:
        with trio.fail_after(DEADLINE_S):
            await test()

    trio.run(bounded)


class Setup(NamedTuple):
    """A transport's options, and the log that they write to."""

    options: TransportOptions
    log: KeptLog

    @property
    def refusals(self) -> list[str]:
        return self.log.refusals


def configured(
    folder: Path,
    listen: Sequence[str] = (),
    known: Callable[[], Iterable[KnownPeer]] = tuple,
    tls: PeerTlsFiles = PeerTlsFiles(),  # noqa: B008 - an immutable value
    handshake_s: float = 10.0,
) -> Setup:
    log = KeptLog()
    return Setup(TransportOptions(listen, folder, log, known, tls, handshake_s=handshake_s), log)


@asynccontextmanager
async def serving(transport: Transport) -> AsyncIterator[trio.MemoryReceiveChannel[Link]]:
    """The links that the server accepts; they stay open until the end of the block."""
    send, receive = trio.open_memory_channel[Link](1000)
    async with trio.open_nursery() as nursery:

        async def handle(link: Link) -> None:
            send.send_nowait(link)
            await trio.sleep_forever()

        nursery.start_soon(transport.serve, handle)
        try:
            yield receive
        finally:
            nursery.cancel_scope.cancel()


async def refused(transport: Transport, url: str, greeting: bytes = b"hello") -> str:
    """Dial, which must fail; return the reason."""
    with pytest.raises(LinkError) as error:
        await transport.dial(url, greeting)
    return str(error.value)
