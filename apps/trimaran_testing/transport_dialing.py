"""The contract tests for dialing and listening: unreachable peers and invalid connections.

Source: the docstrings in hooks/transport.py are the contract.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import trio
import trio.testing

from trimaran.hooks import transport as seam
from trimaran.hooks.transport import Link, LinkError, Transport, TransportOptions
from trimaran_testing.loop import open_sockets, until_closed
from trimaran_testing.promises import equal, promised
from trimaran_testing.transport_bench import Bench
from trimaran_testing.transport_tests import TransportTests, ends_in_link_error


class DialingTests(TransportTests):
    """The tests. Subclass PeerTransportContract (trimaran_testing.transport)."""

    # --- dialing

    @promised(Transport.dial, "Raises LinkError within `handshake_s`.")
    def test_dialing_an_unused_address_fails(self, tmp_path: Path) -> None:
        async def test(bench: Bench) -> None:
            dialing = bench.open(bench.second, handshake_s=0.5)
            for url in bench.streams.nowhere(dialing.urls[0]):
                await ends_in_link_error(bench.dial(dialing, url, b"hello"), f"dialing {url}")

        self._run(test, tmp_path)

    @promised(Transport.dial, "A failed call leaves nothing open.")
    def test_a_failed_dial_leaves_no_socket_open(self, tmp_path: Path) -> None:
        async def test(bench: Bench) -> None:
            dialing = bench.open(bench.second, handshake_s=0.5)
            raw, url = await bench.listen(dialing.urls[0])
            async with raw:
                before = open_sockets()
                for each in (*bench.streams.nowhere(dialing.urls[0]), url):
                    await ends_in_link_error(bench.dial(dialing, each, b"hello"), f"dialing {each}")
                await until_closed(before, "dials that failed")

        self._run(test, tmp_path)

    @promised(Transport.dial, "A failed call leaves nothing open.")
    def test_a_cancelled_dial_leaves_no_socket_open(self, tmp_path: Path) -> None:
        async def test(bench: Bench) -> None:
            dialing = bench.open(bench.second)
            raw, url = await bench.listen(dialing.urls[0])
            async with raw, trio.open_nursery() as nursery:
                before = open_sockets()
                nursery.start_soon(bench.dial, dialing, url, b"hello")
                await trio.testing.wait_all_tasks_blocked(0.01)
                nursery.cancel_scope.cancel()
            await until_closed(before, "a dial that was cancelled")

        self._run(test, tmp_path)

    @promised(Transport.dial, "Raises LinkError within `handshake_s`.")
    def test_dialing_an_unresponsive_peer_fails(self, tmp_path: Path) -> None:
        async def test(bench: Bench) -> None:
            dialing = bench.open(bench.second, handshake_s=0.3)
            raw, url = await bench.listen(dialing.urls[0])
            async with raw:
                await ends_in_link_error(bench.dial(dialing, url, b"hello"), "dialing a listener that never responds")

        self._run(test, tmp_path)

    @promised(seam, "raise `LinkError` if the other side cannot be reached, is not the expected one, or has gone")
    def test_dialing_another_protocol_fails(self, tmp_path: Path) -> None:
        async def test(bench: Bench) -> None:
            dialing = bench.open(bench.second)
            for response in (b"", b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n", bytes(70_000)):
                raw, url = await bench.listen(dialing.urls[0])
                async with raw, trio.open_nursery() as nursery:
                    nursery.start_soon(_respond_with, raw, response)
                    await ends_in_link_error(
                        bench.dial(dialing, url, b"hello"), f"dialing a listener that responds with {response[:12]!r}"
                    )
                    nursery.cancel_scope.cancel()

        self._run(test, tmp_path)

    # --- invalid connections

    @promised(Transport.serve, "The transport itself must handle invalid clients, failed handshakes and floods")
    def test_invalid_input_does_not_affect_other_connections(self, tmp_path: Path) -> None:
        async def test(bench: Bench) -> None:
            async with bench.linked() as pair:
                for garbage in (
                    b"",
                    b"\0",
                    b"GET / HTTP/1.1\r\nHost: peer\r\n\r\n",
                    b"trimaran-peer 1\n\xff\xff\xff\xff",
                    bytes.fromhex("16030100050100000100"),
                    os.urandom(100_000),
                    b"\xff" * 1_000_000,
                ):
                    stranger = await bench.connect(pair.listening.urls[0])
                    try:
                        await stranger.send_all(garbage)
                    except trio.BrokenResourceError:
                        pass  # expected: disconnected before everything was sent
                    await stranger.aclose()
                    await pair.dialed.send([b"meanwhile"])
                    equal(await pair.accepted.receive(), [b"meanwhile"], "a message on an existing link")
                another = await bench.dial(pair.dialing, pair.listening.urls[0], b"after the garbage")
                await another.aclose()

        self._run(test, tmp_path)

    @promised(Transport.serve, "limited, logged, ended within `handshake_s`, and without effect on other links")
    def test_stalled_handshakes_time_out_without_blocking_members(self, tmp_path: Path) -> None:
        count = min(300, os.sysconf("SC_OPEN_MAX") // 3)  # each takes two files, and macOS allows 256 by default

        async def test(bench: Bench) -> None:
            listening, dialing = bench.open_both(handshake_s=1.0)
            async with bench.serving(listening) as links:
                strangers = [await bench.connect(listening.urls[0]) for _ in range(count)]
                dialed = await _dial_until_admitted(bench, dialing, listening.urls[0])
                accepted = await links.receive()
                while accepted.greeting != dialed.greeting:
                    accepted = await links.receive()  # accepted just after this side had given up
                await dialed.send([b"through the crowd"])
                equal(await accepted.receive(), [b"through the crowd"], "a message")
                for stranger in strangers:
                    try:
                        equal(await stranger.receive_some(1), b"", "the data for a silent connection")
                    except trio.BrokenResourceError:
                        pass  # disconnected without a message
                    await stranger.aclose()
                await dialed.aclose()

        self._run(test, tmp_path)

    # --- listeners

    @promised(Transport.close, "Close the listeners if they are still open: `serve` may never have run.")
    def test_listeners_can_be_closed_before_they_serve(self, tmp_path: Path) -> None:
        async def test(bench: Bench) -> None:
            listening = bench.open(bench.first)
            url = listening.urls[0]
            listening.close()
            listening.close()
            again = bench.open(bench.first, listen_urls=[url])
            equal(list(again.urls), [url], "the URLs of a second transport")
            again.close()

        self._run(test, tmp_path)

    @promised(TransportOptions, "empty for a member that only dials")
    def test_member_without_listeners_can_dial(self, tmp_path: Path) -> None:
        async def test(bench: Bench) -> None:
            listening, dialing = bench.open(bench.first), bench.open(bench.second, listen_urls=[])
            equal(list(dialing.urls), [], "its listen URLs")
            async with bench.serving(listening) as links, bench.serving(dialing):
                dialed = await bench.dial(dialing, listening.urls[0], b"hello")
                await dialed.send([b"from nowhere"])
                equal(await (await links.receive()).receive(), [b"from nowhere"], "its message")
                await dialed.aclose()

        self._run(test, tmp_path)

    @promised(Transport.serve, "Accept until cancelled.")
    def test_a_cancelled_serve_closes_its_listeners_and_its_links(self, tmp_path: Path) -> None:
        async def test(bench: Bench) -> None:
            listening, dialing = bench.open_both()
            url = listening.urls[0]
            async with bench.serving(listening) as links:
                dialed = await bench.dial(dialing, url, b"hello")
                await links.receive()
            try:
                equal(await dialed.receive(), [], "the result of receive when the other side stops serving")
            except LinkError:
                pass  # the link of a member that stops may also break
            await dialed.aclose()
            await ends_in_link_error(bench.dial(dialing, url, b"hello"), "dialing a transport that has stopped serving")
            again = bench.open(bench.first, listen_urls=[url])
            again.close()

        self._run(test, tmp_path)

    @promised(seam, "A link must raise nothing else.")
    def test_link_error_in_a_handler_ends_only_its_link(self, tmp_path: Path) -> None:
        async def test(bench: Bench) -> None:
            listening, dialing = bench.open_both()

            async def handle(link: Link) -> None:
                if link.greeting == b"bad":
                    raise LinkError(f"{link.remote} is refused")
                await link.send(await link.receive())

            async with trio.open_nursery() as nursery:
                nursery.start_soon(listening.serve, handle)
                good = await bench.dial(dialing, listening.urls[0], b"good")
                bad = await bench.dial(dialing, listening.urls[0], b"bad")
                try:
                    equal(await bad.receive(), [], "the result of receive after the handler ended")
                except LinkError:
                    pass  # a broken link is also acceptable
                await good.send([b"still here"])
                equal(await good.receive(), [b"still here"], "the response on the other link")
                await bad.aclose()
                await good.aclose()
                nursery.cancel_scope.cancel()

        self._run(test, tmp_path)


async def _respond_with(listener: trio.abc.Listener[Any], response: bytes) -> None:
    stream = await listener.accept()
    try:
        if response:
            await stream.receive_some(1)
            await stream.send_all(response)
    except trio.BrokenResourceError:
        pass  # the dialing side has closed the link
    await stream.aclose()


async def _dial_until_admitted(bench: Bench, transport: Transport, url: str) -> Link:
    """With many connections, a handshake may be dropped.

    Tries again, as the runtime does, each time with a new greeting.
    """
    attempt = 0
    while True:
        attempt += 1
        try:
            return await bench.dial(transport, url, b"attempt %d" % attempt)
        except LinkError:
            await trio.lowlevel.checkpoint()
