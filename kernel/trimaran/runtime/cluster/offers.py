"""A snapshot received from another member, without I/O, until the consensus accepts or rejects it.

Invariant: at most one received snapshot is kept, the one that the consensus wants to install.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from trimaran.order import Consensus, Message, SnapshotMeta
from trimaran.state.dump import ByteReader


class Received(Protocol):
    """A completely received snapshot, and the message that announced it."""

    message: Message
    meta: SnapshotMeta

    @property
    def file(self) -> ByteReader: ...

    def close(self) -> None: ...


class Offers:
    def __init__(self, consensus: Consensus, step: Callable[[Message], None]) -> None:
        """`step` gives a message to the consensus."""
        self._consensus = consensus
        self._step = step
        self._offered: Received | None = None

    def offer(self, received: Received) -> None:
        """Keep the snapshot if the consensus wants to install it, otherwise close it.

        Raises ProtocolError for a wrong announcement.
        """
        offered, consensus = self._offered, self._consensus
        installing = consensus.installing
        unwanted: Received | None = received
        try:
            if offered is None or offered.meta.index < received.meta.index:
                self._step(received.message)
                if consensus.installing != installing:
                    unwanted, self._offered = offered, received
        finally:
            if unwanted is not None:
                unwanted.close()

    def discard(self) -> None:
        """The consensus is being replaced."""
        if self._offered is not None:
            self._offered.close()
            self._offered = None

    def claim(self, meta: SnapshotMeta) -> Received:
        """Return the snapshot that the consensus wants to install. The caller must close it."""
        received, self._offered = self._offered, None
        assert received is not None, "only an offered snapshot is installed"
        assert received.meta == meta, f"{meta} is to be installed, but {received.meta} was offered last"
        return received
