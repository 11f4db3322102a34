"""Messages that wait for a peer, and when they are sent."""

from __future__ import annotations

from collections.abc import Sequence
from types import SimpleNamespace

import trio

from trimaran.metrics.peer import PeerMetrics
from trimaran.raft import Message, MessageKind
from trimaran.runtime.peer import Peer


class Taking:
    """A link that accepts every message at once."""

    def __init__(self) -> None:
        self.sent: list[bytes] = []
        self.owes = False

    def send_now(self, messages: Sequence[bytes]) -> bool:
        self.sent += messages
        return True


def test_removed_member_receives_deferred_messages() -> None:
    """The commit of its removal is the last message to a member: no later one would carry it."""

    async def main() -> None:
        peer = Peer(SimpleNamespace(metrics_for=lambda _: PeerMetrics()), 2, ())
        link = peer._prompt = Taking()
        peer.up = True
        news = Message(MessageKind.APPEND, to=2, sender=1, term=1, index=7, log_term=1, commit=7, no_ack=True)
        assert peer.put(news)
        peer.due_at = trio.current_time() + 60
        peer.retire()
        assert link.sent == [news.encode()]

    trio.run(main)
