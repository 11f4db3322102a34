"""What a server reveals without gRPC: its /metrics, its clock, and its certificate.

Each function raises ProbeFailed with the reason, and ends within `timeout_s`.
"""

from __future__ import annotations

import ssl
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from email.utils import parsedate_to_datetime
from pathlib import Path
from typing import Final, NamedTuple

import h11
import trio

from trimaran_client.remote.dialling import dial
from trimaran_client.remote.endpoint import ServerEndpoint, parse_endpoint
from trimaran_client.remote.failures import DialFailed, describe_error
from trimaran_diagnostics.checkup.facts import Certificate, Clock
from trimaran_diagnostics.checkup.readings import Metrics
from trimaran_support.addresses import Address, look_up
from trimaran_support.locations import expand_home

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


async def scrape(url: str, context: ssl.SSLContext, timeout_s: float) -> Scrape:
    async with _connection(url, context, timeout_s) as (endpoint, stream):
        http = h11.Connection(h11.CLIENT)
        request = h11.Request(method="GET", target="/metrics", headers=[("host", endpoint.authority)])
        sent = time.time()
        await stream.send_all(http.send(request) + http.send(h11.EndOfMessage()))
        response = await _next_event(http, stream)
        received = time.time()
        if not isinstance(response, h11.Response) or response.status_code != 200:
            raise ProbeFailed(f"HTTP status {getattr(response, 'status_code', 'missing')}")
        body = bytearray()
        while isinstance(event := await _next_event(http, stream), h11.Data):
            body += event.data
            if len(body) > _BODY_BYTES_MAX:
                raise ProbeFailed(f"the response is larger than {_BODY_BYTES_MAX} bytes")
        metrics = Metrics.parse(body.decode(errors="replace"))
        if metrics.number("etcd_server_has_leader") is None:
            raise ProbeFailed("the response has no etcd metrics")
        date = dict(response.headers).get(b"date")
        return Scrape(metrics, _clock(date.decode(), sent, received) if date else None)


def _clock(date: str, sent: float, received: float) -> Clock:
    """The date is rounded down to a second, and was written between the two times."""
    return Clock(parsedate_to_datetime(date).timestamp() + 0.5 - (sent + received) / 2, 0.5 + (received - sent) / 2)


async def _next_event(http: h11.Connection, stream: trio.abc.Stream) -> object:
    while (event := http.next_event()) is h11.NEED_DATA:
        http.receive_data(bytes(await stream.receive_some()))
    return event


async def presented_certificate(url: str, unverified: ssl.SSLContext, timeout_s: float) -> Certificate:
    """Sends nothing after the handshake. With TLS 1.3, this works even if the server then rejects the client."""
    async with _connection(url, unverified, timeout_s) as (_, stream):
        assert isinstance(stream, trio.SSLStream)
        await stream.do_handshake()
        return _certificate(f"at {url}", stream.getpeercert(binary_form=True) or b"")


def certificate_in(flag: str, path: str) -> Certificate:
    try:
        return _certificate(f"of {flag}", Path(expand_home(path)).read_bytes())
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
    except (OSError, DialFailed, ValueError, trio.BrokenResourceError, h11.ProtocolError) as error:
        cause = error.__cause__ if isinstance(error.__cause__, OSError) else error
        raise ProbeFailed(describe_error(cause) if isinstance(cause, OSError) else str(cause)) from error


async def _addresses_of(endpoint: ServerEndpoint) -> list[Address]:
    with trio.move_on_after(_LOOKUP_S):
        return await look_up(endpoint.place)
    raise DialFailed(f"looking up {endpoint.host!r} took longer than {_LOOKUP_S:g} s")
