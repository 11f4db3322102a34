"""The built-in links send without waiting, also if they encrypt."""

from contextlib import suppress

import pytest
import trio

from tests.plugins.transport.suites import NaclSuite, TcpSuite, TlsSuite
from trimaran.hooks.transport import LinkError

pytestmark = pytest.mark.parametrize("suite", [TcpSuite, TlsSuite, NaclSuite])


def fill(link):
    """Returns the messages that the link accepted before its socket was full. Each takes several records."""
    sent = []
    while link.send_now([message := b"%5d" % len(sent) * 20_000]):
        sent.append(message)
    assert sent
    assert link.owes
    return sent


def test_messages_stay_in_order_when_the_socket_fills(suite, tmp_path):
    async def test(bench):
        async with bench.linked() as pair:
            for _ in range(2):
                sent, received = [*fill(pair.dialed), b"last"], []
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(pair.dialed.send, sent[-1:])
                    while len(received) < len(sent):
                        received += await pair.accepted.receive()
                assert received == sent

    suite()._run(test, tmp_path)


def test_closing_a_link_with_unsent_data_delivers_no_partial_message(suite, tmp_path):
    async def test(bench):
        async with bench.linked() as pair:
            sent, received = fill(pair.dialed), []
            await pair.dialed.aclose()
            assert not pair.dialed.send_now([b"late"])
            with suppress(LinkError):  # a plain link that ends between two messages looks complete
                while messages := await pair.accepted.receive():
                    received += messages
            assert received == sent[: len(received)] != sent

    suite()._run(test, tmp_path)


def test_send_reports_the_error_that_send_now_met(suite, tmp_path):
    async def test(bench):
        async with bench.linked() as pair:
            await pair.accepted.aclose()
            fill(pair.dialed)
            with pytest.raises(LinkError, match="the link broke"):
                await pair.dialed.send([])

    suite()._run(test, tmp_path)
