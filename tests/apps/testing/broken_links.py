"""Links that each break one rule of the contract in hooks/transport.py."""

from __future__ import annotations

from collections.abc import Sequence

import trio

from trimaran_support.framing import StreamLink


class Reorders(StreamLink):
    """If several messages are sent together, the last one arrives first."""

    async def send(self, messages: Sequence[bytes]) -> None:
        await super().send([*messages[-1:], *messages[:-1]])


class DropsTheLast(StreamLink):
    """If several messages are sent together, the last one is lost."""

    async def send(self, messages: Sequence[bytes]) -> None:
        await super().send(messages[: max(1, len(messages) - 1)])


class LosesHalves(StreamLink):
    """A cancelled receive drops the part of a message that has arrived."""

    async def receive(self) -> list[bytes]:
        try:
            return await super().receive()
        except trio.Cancelled:
            self._buffer.clear()
            raise


class GivesBuffers(StreamLink):
    """Messages are not bytes, but something that looks like them."""

    async def receive(self) -> list[bytes]:
        return [bytearray(message) for message in await super().receive()]  # type: ignore[misc]
