"""One TLS connection in memory: the data that it passes on, and the difference between an end and an error."""

from __future__ import annotations

import ssl

import pytest
import trustme

from trimaran_support.tls_files import TlsPipe

AUTHORITY = trustme.CA()


def connected() -> tuple[TlsPipe, TlsPipe]:
    """The client's and the server's side, after the handshake."""
    ours, theirs = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    AUTHORITY.configure_trust(ours)
    AUTHORITY.issue_cert("server.example").configure_cert(theirs)
    client, server = TlsPipe(ours, "server.example"), TlsPipe(theirs)
    while not server.ready:
        client.shake_hands()
        server.feed(client.take_output())
        server.shake_hands()
        client.feed(server.take_output())
    return client, server


@pytest.mark.parametrize("size", [1, 16_384, 100_000])
def test_all_received_data_is_read_in_one_call(size: int) -> None:
    client, server = connected()
    server.feed(client.send(b"x" * size) + client.send(b"y"))
    assert server.read() == b"x" * size + b"y"
    assert server.read() == b""
    assert not server.closed


def test_data_received_before_an_error_is_read() -> None:
    client, server = connected()
    whole, broken = client.send(b"whole"), bytearray(client.send(b"broken"))
    broken[-1] ^= 1  # a fixed value would be the right one once in 256 runs
    server.feed(whole + broken)
    assert server.read() == b"whole"
    assert server.failure is not None
    assert server.take_output()  # the TLS alert


def test_a_close_is_orderly_only_with_close_notify() -> None:
    client, server = connected()
    server.feed(client.send(b"last"))
    client.close()
    server.feed(client.take_output())
    assert server.read() == b"last"
    assert (server.closed, server.failure) == (True, None)
    client, server = connected()
    server.feed(b"")
    assert server.read() == b""
    assert not server.closed
    assert isinstance(server.failure, ssl.SSLError)
