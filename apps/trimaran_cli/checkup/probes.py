"""What a server reveals without gRPC: its /metrics, its clock, and its certificate.

Each function raises ProbeFailed with the reason, and ends within `timeout_s`.
"""

from __future__ import annotations

import os
import ssl
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from email.utils import parsedate_to_datetime
from pathlib import Path
from typing import Final, NamedTuple

import trio
from httptools import HttpParserError, HttpParserUpgrade, HttpResponseParser

from trimaran_client.remote.dialling import dial
from trimaran_client.remote.endpoint import ServerEndpoint, parse_endpoint
from trimaran_diagnostics.checkup.facts import Certificate, Clock
from trimaran_diagnostics.checkup.readings import Metrics
from trimaran_support.addresses import Address, look_up
from trimaran_support.dial_errors import DialFailed, describe_error

#: With `--metrics extensive`, etcd sends about 1 MB.
_BODY_BYTES_MAX: Final = 32 * 1024 * 1024

#: By default, a resolver waits 5 s for each of up to three name servers (resolv.conf(5)).
_LOOKUP_S = 15.0


class ProbeFailed(Exception):
    pass


class Scrape(NamedTuple):
    """`clock` is relative to this machine's; None if the response has no date."""

    metrics: Metrics
    clock: Clock | None


class _Response:
    """Filled by httptools."""

    def __init__(self) -> None:
        self.headers: dict[bytes, bytes] = {}
        self.body = bytearray()
        #: When its headers had arrived.
        self.received = 0.0
        self.is_complete = False

    def on_header(self, name: bytes, value: bytes) -> None:
        self.headers[name.lower()] = value

    def on_headers_complete(self) -> None:
        self.received = time.time()

    def on_body(self, data: bytes) -> None:
        self.body += data

    def on_message_complete(self) -> None:
        self.is_complete = True


async def scrape(url: str, context: ssl.SSLContext, timeout_s: float) -> Scrape:
    async with _connection(url, context, timeout_s) as (endpoint, stream):
        sent = time.time()
        await stream.send_all(f"GET /metrics HTTP/1.1\r\nhost: {endpoint.authority}\r\n\r\n".encode())
        response = await _receive(stream)
        metrics = Metrics.parse(response.body.decode(errors="replace"))
        if metrics.number("etcd_server_has_leader") is None:
            raise ProbeFailed("the response has no etcd metrics")
        date = response.headers.get(b"date")
        return Scrape(metrics, _clock(date.decode(), sent, response.received) if date else None)


async def _receive(stream: trio.abc.Stream) -> _Response:
    """Raises ProbeFailed unless the response is complete, and has the status 200."""
    response, size = _Response(), 0
    parser = HttpResponseParser(response)
    while not response.is_complete and (data := await stream.receive_some()):
        parser.feed_data(data)
        size += len(data)
        if response.received and parser.get_status_code() != 200:
            raise ProbeFailed(f"HTTP status {parser.get_status_code()}")
        if size > _BODY_BYTES_MAX:
            raise ProbeFailed(f"the response is larger than {_BODY_BYTES_MAX} bytes")
    ends_with_connection = response.received and not response.headers.keys() & {b"content-length", b"transfer-encoding"}
    if not (response.is_complete or ends_with_connection):
        raise ProbeFailed("the connection was closed before the end of the response")
    return response


def _clock(date: str, sent: float, received: float) -> Clock:
    """The date is rounded down to a second, and was written between the two times."""
    return Clock(parsedate_to_datetime(date).timestamp() + 0.5 - (sent + received) / 2, 0.5 + (received - sent) / 2)


async def presented_certificate(url: str, unverified: ssl.SSLContext, timeout_s: float) -> Certificate:
    """Sends nothing after the handshake. With TLS 1.3, this works even if the server then rejects the client."""
    async with _connection(url, unverified, timeout_s) as (_, stream):
        assert isinstance(stream, trio.SSLStream)
        await stream.do_handshake()
        return _certificate(f"at {url}", stream.getpeercert(binary_form=True) or b"")


def certificate_in(flag: str, path: str) -> Certificate:
    try:
        return _certificate(f"of {flag}", Path(os.path.expanduser(path)).read_bytes())
    except OSError as error:
        raise ProbeFailed(describe_error(error)) from error


def _certificate(source: str, content: bytes) -> Certificate:
    from cryptography import x509

    load = x509.load_pem_x509_certificate if b"-----BEGIN" in content else x509.load_der_x509_certificate
    try:
        found = load(content)
    except (ValueError, x509.InvalidVersion) as error:  # OpenSSL, which uses it, accepts more
        raise ProbeFailed(str(error)) from error
    return Certificate(source, found.not_valid_before_utc.timestamp(), found.not_valid_after_utc.timestamp())


@asynccontextmanager
async def _connection(
    url: str, context: ssl.SSLContext, timeout_s: float
) -> AsyncIterator[tuple[ServerEndpoint, trio.abc.Stream]]:
    """The time limit and the conversion of errors also apply to the block."""
    try:
        endpoint = parse_endpoint(url)
        addresses = await _addresses_of(endpoint)
        with trio.fail_after(timeout_s):
            connected, _ = await dial(endpoint, None, addresses)
            async with trio.SocketStream(trio.socket.from_stdlib_socket(connected)) as raw:
                if endpoint.secure:
                    yield endpoint, trio.SSLStream(raw, context, server_hostname=endpoint.host, https_compatible=True)
                else:
                    yield endpoint, raw
    except trio.TooSlowError:
        raise ProbeFailed(f"no response within {timeout_s:g} s") from None
    except (OSError, DialFailed, ValueError, trio.BrokenResourceError, HttpParserError, HttpParserUpgrade) as error:
        cause = error.__cause__ if isinstance(error.__cause__, OSError) else error
        raise ProbeFailed(describe_error(cause) if isinstance(cause, OSError) else str(cause)) from error


async def _addresses_of(endpoint: ServerEndpoint) -> list[Address]:
    with trio.move_on_after(_LOOKUP_S):
        return await look_up(endpoint.place)
    raise DialFailed(f"looking up {endpoint.host!r} took longer than {_LOOKUP_S:g} s")
