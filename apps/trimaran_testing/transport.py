"""The contract tests for peer transports, as a pytest class to subclass.

Define two members that accept each other, and pytest collects the tests:

    class TestMyTransport(PeerTransportContract):
        def open(self, folder: Path) -> Members:
            known = [KnownPeer(1, "mine://127.0.0.1:1"), KnownPeer(2, "mine://127.0.0.1:2")]
            first, second = (
                TransportOptions(["mine://127.0.0.1:0"], folder / member, self.log, lambda: known) for member in "12"
            )
            return Members(trimaran_transport(), first, second)

If the URLs do not have a host and a port, `Members.streams` is needed too. Failures have their own messages, because
pytest does not rewrite asserts of installed modules. A failed test closes everything it opened. Nothing here imports
pytest.
Source: the docstrings in hooks/transport.py are the contract.
"""

from __future__ import annotations

import random
import tempfile
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

import trio
import trio.testing

from trimaran.hooks import transport as seam
from trimaran.hooks.transport import (
    GREETING_BYTES_MAX,
    Link,
    LinkError,
    Transport,
    TransportOptions,
    TransportPlugin,
)
from trimaran_testing.loop import LongestTurn, check_turns
from trimaran_testing.promises import equal, fail, promised
from trimaran_testing.spawned import spawned
from trimaran_testing.transport_bench import Bench, BenchWire
from trimaran_testing.transport_dialing import DialingTests
from trimaran_testing.transport_members import Members
from trimaran_testing.transport_tests import ends_in_link_error

_MIB = 1 << 20
#: Enough messages to fill every buffer between two local processes.
_FLOOD_MESSAGES = 96


async def _receive_all(link: Link, count: int) -> list[bytes]:
    """At least `count` messages. Fails with the number received if there are fewer."""
    received: list[bytes] = []
    while len(received) < count:
        arrived = await link.receive()
        if not arrived:
            fail(f"the link was closed normally after {len(received)} of {count} messages")
        received += arrived
    return received


def numbered(count: int, size: int) -> list[bytes]:
    """Messages that contain their number, and differ over their whole length."""
    return [random.Random(number).randbytes(size) for number in range(count)]  # noqa: S311 - replayable


class PeerTransportContract(DialingTests):
    """Subclass it with `open`. Each test has a new directory and its own pair of transports."""

    # --- messages

    @promised(seam, "messages arrive complete, unaltered and in order, or the link breaks")
    def test_messages_arrive_whole_and_in_order_both_ways(self, tmp_path: Path) -> None:
        async def test(bench: Bench) -> None:
            sizes = [0, 1, 2, 0, 64 << 10, (64 << 10) + 1, 65535, 65518, 3, 4 * _MIB, 0]
            messages = [random.Random(size).randbytes(size) for size in sizes]  # noqa: S311 - replayable
            async with bench.linked(message_bytes_max=4 * _MIB) as pair:
                for sender, receiver in ((pair.dialed, pair.accepted), (pair.accepted, pair.dialed)):
                    async with trio.open_nursery() as nursery:
                        nursery.start_soon(sender.send, messages)
                        received = await _receive_all(receiver, len(messages))
                        equal(received, messages, "messages sent in one call")
                        equal({type(each).__name__ for each in received}, {"bytes"}, "the type of messages")
                    for message in messages:
                        async with trio.open_nursery() as nursery:
                            nursery.start_soon(sender.send, [message])
                            equal(await receiver.receive(), [message], f"a message of {len(message)} bytes sent alone")

        self._run(test, tmp_path)

    @promised(Link.send, "Send messages in order")
    def test_many_small_messages_arrive(self, tmp_path: Path) -> None:
        async def test(bench: Bench) -> None:
            messages = [b"%d" % number * (number % 9) for number in range(20_000)]
            async with bench.linked() as pair, trio.open_nursery() as nursery:

                async def send() -> None:
                    at = 0
                    while at < len(messages):
                        size = 1 + at % 700
                        await pair.dialed.send(messages[at : at + size])
                        at += size

                nursery.start_soon(send)
                equal(await _receive_all(pair.accepted, len(messages)), messages, "20,000 messages")

        self._run(test, tmp_path)

    @promised(Link, "On each side, at most one task sends and one receives.")
    def test_both_sides_send_concurrently(self, tmp_path: Path) -> None:
        async def test(bench: Bench) -> None:
            messages = numbered(40, _MIB // 2)
            async with bench.linked() as pair, trio.open_nursery() as nursery:
                nursery.start_soon(pair.dialed.send, messages)
                nursery.start_soon(pair.accepted.send, messages)

                async def expect(link: Link) -> None:
                    equal(await _receive_all(link, len(messages)) == messages, True, "20 MiB each way arrived intact")

                nursery.start_soon(expect, pair.dialed)
                nursery.start_soon(expect, pair.accepted)

        self._run(test, tmp_path)

    @promised(Link.receive, "All messages that have arrived, at least one")
    def test_sending_no_messages_delivers_none(self, tmp_path: Path) -> None:
        async def test(bench: Bench) -> None:
            async with bench.linked() as pair:
                await pair.dialed.send([])
                await pair.dialed.send([b"first"])
                equal(await pair.accepted.receive(), [b"first"], "the message after an empty send")

        self._run(test, tmp_path)

    @promised(Link.send, "If one is longer, none is sent and LinkError is raised.")
    def test_a_sender_refuses_a_message_above_the_limit(self, tmp_path: Path) -> None:
        async def test(bench: Bench) -> None:
            async with bench.linked(message_bytes_max=1000) as pair:
                await ends_in_link_error(
                    pair.dialed.send([b"fits", bytes(1001)]), "sending 1001 bytes with a limit of 1000"
                )

        self._run(test, tmp_path)

    @promised(Link.send, "each of at most `message_bytes_max` bytes")
    def test_a_receiver_breaks_the_link_at_a_message_above_its_limit(self, tmp_path: Path) -> None:
        async def test(bench: Bench) -> None:
            listening = bench.open(bench.first, message_bytes_max=1000)
            dialing = bench.open(bench.second)
            async with bench.serving(listening) as links:
                for size, fits in ((1000, True), (1001, False), (3 * _MIB, False)):
                    dialed = await bench.dial(dialing, listening.urls[0], b"hello")
                    accepted = await links.receive()
                    async with trio.open_nursery() as nursery:
                        nursery.start_soon(_send_or_break, dialed, [bytes(size)])
                        if fits:
                            equal(await accepted.receive(), [bytes(size)], "a message of exactly the limit")
                        else:
                            await ends_in_link_error(accepted.receive(), f"receiving {size} bytes, limit 1000")
                        nursery.cancel_scope.cancel()
                    await dialed.aclose()

        self._run(test, tmp_path)

    @promised(Link.send, "Its buffer is bounded, so this waits for a slow reader.")
    def test_slow_reader_causes_backpressure(self, tmp_path: Path) -> None:
        async def test(bench: Bench) -> None:
            messages = numbered(_FLOOD_MESSAGES, _MIB)
            async with bench.linked() as pair, trio.open_nursery() as nursery:
                sent = await _stuff(pair.dialed, messages, nursery)
                if sent() >= _FLOOD_MESSAGES:
                    fail(f"{_FLOOD_MESSAGES} MiB were accepted without a reader: buffers must be bounded")
                received = await _receive_all(pair.accepted, _FLOOD_MESSAGES)
                equal(received == messages, True, "whether the delayed messages arrived intact")

        self._run(test, tmp_path)

    @promised(seam, "Urgent messages get their own link")
    def test_blocked_link_does_not_block_another(self, tmp_path: Path) -> None:
        async def test(bench: Bench) -> None:
            async with bench.linked() as pair, trio.open_nursery() as nursery:
                await _stuff(pair.dialed, numbered(_FLOOD_MESSAGES, _MIB), nursery)
                other = await bench.dial(pair.dialing, pair.listening.urls[0], b"another")
                accepted = await pair.links.receive()
                for number in range(100):
                    await other.send([b"%d" % number])
                    equal(await accepted.receive(), [b"%d" % number], "a message on the link that is not blocked")
                    await accepted.send([b"%d" % number])
                    equal(await other.receive(), [b"%d" % number], "a response on the link that is not blocked")
                await other.aclose()
                nursery.cancel_scope.cancel()

        self._run(test, tmp_path)

    # --- greeting and identity

    @promised(Link, "the greeting from `dial`")
    def test_a_greeting_arrives_unaltered(self, tmp_path: Path) -> None:
        async def test(bench: Bench) -> None:
            listening, dialing = bench.open_both()
            async with bench.serving(listening) as links:
                for size in (0, 1, 255, GREETING_BYTES_MAX):
                    greeting = bytes(number % 256 for number in range(size))
                    dialed = await bench.dial(dialing, listening.urls[0], greeting)
                    accepted = await links.receive()
                    equal(accepted.greeting, greeting, f"a greeting of {size} bytes, on the accepting side")
                    equal(dialed.greeting, greeting, f"a greeting of {size} bytes, on the dialing side")
                    await dialed.aclose()

        self._run(test, tmp_path)

    @promised(Link, "None if the transport proves nothing.")
    def test_authenticated_identity_names_the_peer(self, tmp_path: Path) -> None:
        async def test(bench: Bench) -> None:
            async with bench.linked() as pair:
                for link, member in ((pair.accepted, 2), (pair.dialed, 1)):
                    if link.proved is not None and member not in link.proved:
                        fail(f"{link.remote} is member {member} but its proof is valid for {set(link.proved)}")
                    if not link.remote:
                        fail("a link has no remote address")

        self._run(test, tmp_path)

    @promised(TransportOptions, "every handshake uses the current membership")
    def test_removed_member_is_not_authenticated(self, tmp_path: Path) -> None:
        """It may be refused, or accepted without proof or with another identity, but never as the removed member."""

        async def test(bench: Bench) -> None:
            listening = bench.open(
                bench.first, known=lambda: [each for each in bench.first.known() if each.member != 2]
            )
            dialing = bench.open(bench.second)
            async with bench.serving(listening) as links:
                try:
                    await bench.dial(dialing, listening.urls[0], b"removed")
                except LinkError:
                    return
                accepted = await links.receive()
                if accepted.proved is not None and 2 in accepted.proved:
                    fail(f"{accepted.remote} has a proof for {set(accepted.proved)}, but 2 is no longer a member")

        self._run(test, tmp_path)

    # --- the end of a link

    @promised(Link.receive, "an empty list if the other side has closed the link normally")
    def test_an_orderly_close_comes_after_all_messages(self, tmp_path: Path) -> None:
        async def test(bench: Bench) -> None:
            messages = numbered(3, 100_000)
            async with bench.linked() as pair:

                async def send_and_close() -> None:
                    await pair.dialed.send(messages)
                    await pair.dialed.aclose()
                    await pair.dialed.aclose()

                async with trio.open_nursery() as nursery:
                    nursery.start_soon(send_and_close)
                    equal(await _receive_all(pair.accepted, 3), messages, "messages before the close")
                    equal(await pair.accepted.receive(), [], "the result of receive after an orderly close")

        self._run(test, tmp_path)

    @promised(Transport.serve, "Each link gets a task that runs `handle`, and is closed when that returns.")
    def test_the_accepting_side_can_close_in_order(self, tmp_path: Path) -> None:
        async def test(bench: Bench) -> None:
            listening, dialing = bench.open_both()

            async def respond_once(link: Link) -> None:
                await link.send(await link.receive())

            async with trio.open_nursery() as nursery:
                nursery.start_soon(listening.serve, respond_once)
                dialed = await bench.dial(dialing, listening.urls[0], b"hello")
                await dialed.send([b"once"])
                equal(await dialed.receive(), [b"once"], "the response")
                equal(await dialed.receive(), [], "the result of receive after the handler returned")
                await dialed.aclose()
                nursery.cancel_scope.cancel()

        self._run(test, tmp_path)

    @promised(Link.aclose, "May be called twice.")
    def test_closed_link_cannot_be_used(self, tmp_path: Path) -> None:
        async def test(bench: Bench) -> None:
            async with bench.linked() as pair:
                await pair.dialed.aclose()
                await ends_in_link_error(pair.dialed.send([b"late"]), "sending on a closed link")
                await ends_in_link_error(pair.dialed.receive(), "receiving on a closed link")

        self._run(test, tmp_path)

    @promised(Link.aclose, "Notifies the other side if that is possible without waiting.")
    def test_closing_a_link_wakes_its_waiters(self, tmp_path: Path) -> None:
        async def test(bench: Bench) -> None:
            async with bench.linked() as pair, trio.open_nursery() as nursery:
                nursery.start_soon(
                    ends_in_link_error, pair.accepted.receive(), "receiving on a link that was closed during the wait"
                )
                nursery.start_soon(
                    ends_in_link_error,
                    pair.accepted.send(numbered(_FLOOD_MESSAGES, _MIB)),
                    "sending on a link that was closed during the wait",
                )
                await trio.testing.wait_all_tasks_blocked(0.05)
                await pair.accepted.aclose()

        self._run(test, tmp_path)

    @promised(seam, "raise `LinkError` if the other side cannot be reached, is not the expected one, or has gone")
    def test_a_sender_notices_that_the_other_side_is_gone(self, tmp_path: Path) -> None:
        async def test(bench: Bench) -> None:
            async with bench.linked() as pair:
                await pair.accepted.aclose()

                async def send_on() -> None:
                    while True:
                        await pair.dialed.send([bytes(1000)])

                await ends_in_link_error(send_on(), "sending repeatedly to a member that has stopped")

        self._run(test, tmp_path)

    @promised(Link.receive, "Raises LinkError if the link broke, or ended within a message.")
    def test_a_link_cut_in_the_middle_of_a_message_breaks(self, tmp_path: Path) -> None:
        async def test(bench: Bench) -> None:
            listening, dialing = bench.open_both()
            async with bench.serving(listening) as links, trio.open_nursery() as nursery:
                raw, url = await bench.listen(listening.urls[0])
                wire = BenchWire(raw, lambda: bench.connect(listening.urls[0]))
                nursery.start_soon(wire.run)
                dialed = await bench.dial(dialing, url, b"through a wire")
                accepted = await links.receive()
                await dialed.send([b"before"])
                equal(await accepted.receive(), [b"before"], "the message before the cut")
                wire.cut_after(300_000)
                nursery.start_soon(_send_or_break, dialed, [bytes(_MIB)])
                await ends_in_link_error(accepted.receive(), "receiving on a link that was cut")
                await dialed.aclose()
                nursery.cancel_scope.cancel()

        self._run(test, tmp_path)

    @promised(seam, "messages arrive complete, unaltered and in order, or the link breaks")
    def test_fragmented_messages_are_reassembled(self, tmp_path: Path) -> None:
        """A network may deliver any number of bytes at a time."""

        async def test(bench: Bench) -> None:
            messages = numbered(40, 200)
            listening, dialing = bench.open_both()
            async with bench.serving(listening) as links, trio.open_nursery() as nursery:
                raw, url = await bench.listen(listening.urls[0])
                wire = BenchWire(raw, lambda: bench.connect(listening.urls[0]), fragment_bytes=11)
                nursery.start_soon(wire.run)
                dialed = await bench.dial(dialing, url, b"in crumbs")
                accepted = await links.receive()
                nursery.start_soon(dialed.send, messages)
                equal(await _receive_all(accepted, len(messages)), messages, "messages that arrived in small fragments")
                await dialed.aclose()
                nursery.cancel_scope.cancel()

        self._run(test, tmp_path)

    @promised(TransportPlugin, "also where a killed process has left its address behind")
    def test_killed_member_can_rebind_its_address(self, tmp_path: Path) -> None:
        members = self.open(tmp_path)
        with spawned(self, partial(_listen, members)) as child:
            urls = []
            while url := child.read_line():
                urls.append(url)
            child.kill()

        async def test(bench: Bench) -> None:
            listening = bench.open(bench.first, listen_urls=urls)
            async with bench.serving(listening) as links:
                dialed = await bench.dial(bench.open(bench.second), listening.urls[0])
                equal(
                    (await links.receive()).greeting, b"hello", "a greeting to a member that was killed and restarted"
                )
                await dialed.aclose()

        self._run_with(members, test)

    @promised(Transport.dial, "Connect to the member at `url`.")
    def test_restarted_member_can_be_dialed_again(self, tmp_path: Path) -> None:
        """It stopped without closing its links. Its address is used again, and other members can connect to it."""

        async def test(bench: Bench) -> None:
            dialing = bench.open(bench.second)
            listen_urls = list(bench.first.listen_urls)
            for life in range(3):
                listening = bench.open(bench.first, listen_urls=listen_urls)
                listen_urls = list(listening.urls)
                async with bench.serving(listening) as links:
                    dialed = await bench.dial(dialing, listening.urls[0], b"life %d" % life)
                    await dialed.send([b"to life %d" % life])
                    accepted = await links.receive()
                    equal(await accepted.receive(), [b"to life %d" % life], "a message to a member that restarted")
                await dialed.aclose()

        self._run(test, tmp_path)

    # --- cancellation

    @promised(Link.receive, "a cancelled call loses nothing")
    def test_a_cancelled_receive_loses_nothing(self, tmp_path: Path) -> None:
        """Small messages that arrive in batches, and large ones that arrive in many pieces."""

        async def test(bench: Bench) -> None:
            sizes = [number * 7 % 5000 for number in range(2000)] + [200_000 + number for number in range(60)]
            messages = [random.Random(number).randbytes(size) for number, size in enumerate(sizes)]  # noqa: S311
            async with bench.linked() as pair, trio.open_nursery() as nursery:

                async def send() -> None:
                    for at in range(0, len(messages), 7):
                        await pair.dialed.send(messages[at : at + 7])
                        await trio.lowlevel.checkpoint()

                nursery.start_soon(send)
                received: list[bytes] = []
                turn = 0
                while len(received) < len(messages):
                    turn += 1
                    with trio.move_on_after((0, 0.00002, 0.0002, 0.002)[turn % 4]):
                        received += await pair.accepted.receive()
                equal(
                    received == messages,
                    True,
                    f"whether {len(sizes)} messages arrived intact over {turn} receives, many of them cancelled",
                )

        self._run(test, tmp_path)

    @promised(
        Link.send, "Raises LinkError, also after an earlier cancelled call: then the link cannot be used any more."
    )
    def test_a_link_whose_send_was_cancelled_sends_no_more(self, tmp_path: Path) -> None:
        async def test(bench: Bench) -> None:
            async with bench.linked() as pair, trio.open_nursery() as nursery:
                await _stuff(pair.dialed, numbered(_FLOOD_MESSAGES, _MIB), nursery)
                nursery.cancel_scope.cancel()
                await trio.lowlevel.cancel_shielded_checkpoint()
                with trio.CancelScope(shield=True):
                    await trio.testing.wait_all_tasks_blocked()
                    await ends_in_link_error(pair.dialed.send([b"more"]), "sending after a cancelled send")

        self._run(test, tmp_path)

    # --- the loop

    @promised(seam, "Everything runs on the node's trio thread, which no call may hold for 50 ms.")
    def test_event_loop_is_not_blocked(self, tmp_path: Path) -> None:
        async def test(bench: Bench) -> None:
            async with bench.linked() as pair:
                for link, other in ((pair.dialed, pair.accepted), (pair.accepted, pair.dialed)):
                    async with trio.open_nursery() as nursery:
                        nursery.start_soon(link.send, messages)
                        await _receive_all(other, len(messages))
                for url in bench.streams.nowhere(pair.dialing.urls[0]):
                    await ends_in_link_error(bench.dial(pair.dialing, url, b"hello"), f"dialing {url}")

        messages = [*numbered(200, 100), *numbered(3, _MIB // 2)]

        def attempt(turn: LongestTurn) -> None:
            folder = Path(tempfile.mkdtemp(dir=tmp_path))
            self._run(test, folder, turn)

        check_turns(attempt)


async def _send_or_break(link: Link, messages: Sequence[bytes]) -> None:
    try:
        await link.send(messages)
    except LinkError:
        pass  # the other side may have disconnected before everything was sent


async def _stuff(link: Link, messages: Sequence[bytes], nursery: trio.Nursery) -> Callable[[], int]:
    """Send in the background until the buffers are full. Returns a function that counts the messages sent so far."""
    taken = 0

    async def send() -> None:
        nonlocal taken
        for message in messages:
            await link.send([message])
            taken += 1

    nursery.start_soon(send)
    before = -1
    while before != taken:
        before = taken
        await trio.testing.wait_all_tasks_blocked(0.05)
    return lambda: taken


def _listen(members: Members, emit: Callable[[str], None]) -> None:
    async def main() -> None:
        transport = members.plugin.open(members.first)
        for url in transport.urls:
            emit(url)
        emit("")
        await transport.serve(keep)

    async def keep(_: Link) -> None:
        await trio.sleep_forever()

    trio.run(main)
