"""Messages that wait for a peer, and when they are sent."""

from __future__ import annotations

from collections.abc import Sequence
from types import SimpleNamespace

import pytest
import trio
from trio.testing import MockClock

from trimaran.hooks.loader import Plugins
from trimaran.hooks.transport import LinkError
from trimaran.member.parts.peer_rpc_codec import PeerMethod, PeerRpc
from trimaran.metrics.peer import PeerMetrics
from trimaran.node import NodeConfig
from trimaran.raft import Message, MessageKind
from trimaran.runtime.links.peer import PONG, Lane, Peer, Ponger
from trimaran.runtime.links.peers import WAIT_MAX_S, WAIT_S, Peers
from trimaran_testing.recording import KeptLog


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
        peer = Peer(SimpleNamespace(metrics_for=lambda _: PeerMetrics(), timeout_s=2.0), 2, ())
        peer._main.open(link := Taking())
        news = Message(MessageKind.APPEND, to=2, sender=1, term=1, index=7, log_term=1, commit=7, no_ack=True)
        assert peer.put(news)
        peer.due_at = trio.current_time() + 60
        peer.retire()
        assert link.sent == [news.encode()]

    trio.run(main)


def test_heartbeats_and_renewals_take_their_own_link_while_it_is_up():
    async def main():
        peer = Peer(SimpleNamespace(metrics_for=lambda _: PeerMetrics(), timeout_s=2.0), 2, ())
        append, heartbeat = (Message(kind, to=2, sender=1) for kind in (MessageKind.APPEND, MessageKind.HEARTBEAT))
        renewal = PeerRpc(2, 1, PeerMethod.LEASE_RENEW_PROMPTLY, 1, b"")
        peer._main.open(first := Taking())
        peer.put(heartbeat)
        peer._vital.open(second := Taking())
        for message in (append, heartbeat, renewal):
            peer.put(message)
        peer.flush()
        assert (first.sent, second.sent) == (
            [heartbeat.encode(), append.encode()],
            [heartbeat.encode(), renewal.encode()],
        )

    trio.run(main)


@pytest.mark.parametrize("is_response", [False, True])
def test_inquiry_before_an_expiry_takes_both_links(is_response):
    async def main():
        peer = Peer(SimpleNamespace(metrics_for=lambda _: PeerMetrics(), timeout_s=2.0), 2, ())
        peer._main.open(first := Taking())
        peer._vital.open(second := Taking())
        inquiry = PeerRpc(2, 1, PeerMethod.WAITING_RENEWALS, 1, b"", is_response=is_response)
        peer.put(inquiry)
        peer.flush()
        assert first.sent == second.sent == [inquiry.encode()]

    trio.run(main)


class Unanswered:
    """A link on which no message arrives."""

    received_bytes = 0

    def __init__(self):
        self.sent = []

    async def send(self, messages):
        self.sent += messages

    async def receive(self):
        await trio.sleep_forever()


@pytest.mark.parametrize("own_timeout_s", [2.0, 100.0])
def test_link_is_kept_alive_exactly_while_bytes_arrive(own_timeout_s):
    async def main():
        link = Unanswered()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(Ponger(link, bytes).run, own_timeout_s)
            await trio.sleep(0.1)
            for _ in range(10):
                link.received_bytes += 1
                await trio.sleep(0.5)
            await trio.sleep(60)
            nursery.cancel_scope.cancel()
        assert link.sent == [PONG] * 10

    trio.run(main, clock=MockClock(autojump_threshold=0))


def test_pause_of_the_process_does_not_count_against_a_link():
    clock = MockClock(autojump_threshold=0)

    async def pause():
        await trio.sleep(0.1)
        clock.jump(60)

    async def main():
        lane, link = Lane(2.0, PeerMetrics()), Unanswered()
        lane.open(link)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(pause)
            with pytest.raises(LinkError, match="has not responded for 2 s"):
                await lane.run(link, "peer", print)
        assert trio.current_time() == pytest.approx(61.6)

    trio.run(main, clock=clock)


def test_link_that_breaks_while_it_is_being_closed_does_not_end_the_member():
    class BreaksOnClose:
        async def receive(self):
            await trio.sleep_forever()

        async def send(self, _messages):
            scope.cancel()
            raise LinkError("its key is no longer known")

    async def main():
        nonlocal scope
        lane, link = Lane(1.0, PeerMetrics()), BreaksOnClose()
        lane.open(link)
        with trio.CancelScope() as scope:
            await lane.run(link, "test://peer", print)
        return scope.cancelled_caught, lane.is_open

    scope = None
    assert trio.run(main) == (True, False)


def test_a_deferred_message_goes_with_an_urgent_one_or_after_its_own_wait(tmp_path):
    async def main():
        peers = Peers(NodeConfig(data_dir=tmp_path), Plugins(), KeptLog(), (), listen=False)
        peer = peers._peers[2] = Peer(peers, 2, ())
        peer._main.open(link := Taking())

        async def sent_after(urgent, waits):
            if urgent is not None:
                peers.send(2, Message(MessageKind.APPEND, to=2, sender=1), urgent=urgent)
                peers.flush()
            await trio.sleep(waits * WAIT_S)
            return len(link.sent)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(peers._send_waiting)
            steps = [(False, 0.6), (True, 0), (False, 0.6), (None, 0.6), (False, 1.1)]
            assert [await sent_after(*step) for step in steps] == [0, 2, 2, 3, 4]
            nursery.cancel_scope.cancel()

    trio.run(main, clock=MockClock(autojump_threshold=0))


def test_deferred_messages_that_keep_coming_are_sent_in_batches(tmp_path):
    async def main():
        peers = Peers(NodeConfig(data_dir=tmp_path), Plugins(), KeptLog(), (), listen=False)
        peer = peers._peers[2] = Peer(peers, 2, ())
        peer._main.open(link := Taking())
        sent = []
        async with trio.open_nursery() as nursery:
            nursery.start_soon(peers._send_waiting)
            for _ in range(8):
                peers.send(2, Message(MessageKind.APPEND, to=2, sender=1), urgent=False)
                peers.flush()
                await trio.sleep(0.3 * WAIT_MAX_S)
                sent.append(len(link.sent))
            nursery.cancel_scope.cancel()
        assert sent == [0, 0, 0, 4, 4, 4, 4, 8]

    trio.run(main, clock=MockClock(autojump_threshold=0))
