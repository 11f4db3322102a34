"""Links over TLS with certificates on both sides: `tls://`, or `https://` as in etcd.

Owns which certificates are accepted, and the error messages of failed handshakes. certificates.py reads files,
trimaran_support.certificate_names compares names, and the kernel checks the greeting.
Source: etcd's documentation of transport security (behaviour); the SAN rule is etcd's, with one more way to satisfy it.
"""

from __future__ import annotations

import ssl
from functools import partial

import pluggy
import trio

from trimaran.hooks.transport import Link, LinkError, Transport, TransportOptions, TransportPlugin
from trimaran_support.certificate_names import Names, address_in, names_of
from trimaran_support.dial_errors import DialFailed
from trimaran_support.framing import StreamLink
from trimaran_support.resolver import Resolver
from trimaran_support.sockets import SocketTransport, host_and_port
from trimaran_support.tls import describe_verification
from trimaran_tcp.certificates import Certificates
from trimaran_tcp.stream import TlsStream

_hookimpl = pluggy.HookimplMarker("trimaran")

#: Explanations of OpenSSL errors, by the suffix of `SSLError.reason`; PEER is the other side.
_ALERTS = {
    "CERTIFICATE_REQUIRED": "it requires a certificate, but none was sent: set --peer-cert-file and --peer-key-file",
    "UNKNOWN_CA": "it does not trust the CA that signed our --peer-cert-file: "
    "give both members the same --peer-trusted-ca-file, or a certificate it signed",
    "CERTIFICATE_EXPIRED": "it reports that our --peer-cert-file has expired: renew it",
    "CERTIFICATE_REVOKED": "it reports that our --peer-cert-file is revoked: issue a new one",
    "UNSUPPORTED_CERTIFICATE": "it cannot use our --peer-cert-file for dialing: if the certificate lists extended key "
    "usages, both clientAuth and serverAuth must be among them",
    "DECRYPT_ERROR": "it could not verify a signature, probably that of our --peer-cert-file; its log says why",
    "BAD_CERTIFICATE": "it rejected our --peer-cert-file; its log says why",
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "it sent no certificate: set its --peer-cert-file and --peer-key-file",
    "HTTP_REQUEST": "it speaks plain HTTP, not TLS: its URL must start with tls:// or https://",
    "WRONG_VERSION_NUMBER": "it does not speak TLS: is its listen URL tls:// or https://?",
    "RECORD_LAYER_FAILURE": "it does not speak TLS: is its listen URL tls:// or https://?",
    "UNSUPPORTED_PROTOCOL": "it does not offer TLS 1.3",
    "PROTOCOL_VERSION": "it does not offer TLS 1.3",
}


@_hookimpl
def trimaran_transport() -> TransportPlugin:
    return TransportPlugin(name="tls", summary="TLS 1.3 with certificates on both sides, as in etcd", open=open_tls)


def open_tls(options: TransportOptions) -> Transport:
    certificates = Certificates(options.tls, listens=bool(options.listen_urls), log=options.log)
    return SocketTransport(
        options,
        "tls",
        dialed=partial(_dialed, options, certificates),
        accepted=partial(_accepted, options, certificates, Resolver(options.handshake_s)),
        task=certificates.links.watch if options.tls.crl_file else None,
    )


async def _dialed(
    options: TransportOptions, certificates: Certificates, stream: trio.SocketStream, url: str, greeting: bytes
) -> Link:
    host, _ = host_and_port(url)
    secure = TlsStream(stream, certificates.dialing(), host)
    try:
        await secure.shake_hands()
    except ssl.SSLError as error:
        raise LinkError(f"{url}: {_describe_error(error, certificates, host)}") from error
    names = _checked(certificates, secure, url)
    proved = None if certificates.files.self_signed else names.members(options.known())
    link = StreamLink(secure, url, options.message_bytes_max, proved=proved)
    try:
        await link.greet(greeting)
    except LinkError as error:
        # In TLS 1.3 the handshake of the dialing side ends before the other side has checked its certificate.
        broke = error.__cause__.__cause__ if error.__cause__ else None
        if isinstance(broke, ssl.SSLError):
            raise LinkError(f"{url}: {_describe_error(broke, certificates, host)}") from error
        raise
    return link


async def _accepted(
    options: TransportOptions, certificates: Certificates, resolver: Resolver, stream: trio.SocketStream, remote: str
) -> Link:
    secure = TlsStream(stream, certificates.serving())
    try:
        await secure.shake_hands()
    except ssl.SSLError as error:
        raise LinkError(f"{remote}: {_describe_error(error, certificates, '')}") from error
    proved = None
    if certificates.demands:
        names = _checked(certificates, secure, remote)
        proved = names.members(options.known())
        if not proved and not certificates.files.skip_client_san_verification:
            await _check_address(names, remote, resolver)
    link = StreamLink(secure, remote, options.message_bytes_max, proved=proved)
    await link.welcome(options.page)
    return link


def _checked(certificates: Certificates, stream: TlsStream, remote: str) -> Names:
    """The names in the other side's certificate. Raises LinkError if it is revoked or not allowed.

    A later revocation closes the stream.
    """
    if reason := certificates.refusal(stream.pipe):
        raise LinkError(f"{remote}: {reason}")
    if revocation := certificates.revoked.follow(stream.pipe):
        certificates.links.add(stream.carrier, remote, revocation)
    return names_of(stream.certificate)


async def _check_address(names: Names, remote: str, resolver: Resolver) -> None:
    """Check that the names lead to the connection's source address. A certificate without names may come from anywhere.

    If a name belongs to a known member, that is sufficient, and this is not called: behind NAT no address would match.
    """
    if not names.hosts and not names.addresses:
        return
    address = address_in(host_and_port(f"tls://{remote}")[0])
    if address in names.addresses:
        return
    failures: list[str] = []

    async def check(host: str) -> None:
        try:
            if address in {address_in(found[0]) for _, found in await resolver.addresses_of((host, 0))}:
                lookups.cancel_scope.cancel()
        except DialFailed as error:
            failures.append(f"; {error}")

    async with trio.open_nursery() as lookups:
        for host in sorted(names.hosts):
            if not host.startswith("*"):
                lookups.start_soon(check, host)
    if lookups.cancel_scope.cancel_called:
        return
    raise LinkError(
        f"{remote}: its certificate is for {names}; none of these is the host of a known member's peer URL or "
        f"matches that address: issue one for the host in its --initial-advertise-peer-urls{''.join(sorted(failures))}"
    )


def _describe_error(error: ssl.SSLError, certificates: Certificates, host: str) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return _describe_verification(error, certificates, host)
    reason = error.reason or ""
    for end, words in _ALERTS.items():
        if reason.endswith(end):
            return words
    if isinstance(error, ssl.SSLEOFError):
        return "it closed the connection during the TLS handshake; its log may say why"
    return f"the TLS handshake failed: {reason or error}"


def _describe_verification(error: ssl.SSLCertVerificationError, certificates: Certificates, host: str) -> str:
    if "mismatch" in error.verify_message.lower():
        return f"its certificate is not for {host!r}: issue one with that host as a subject alternative name"
    message = describe_verification(error, "both clientAuth and serverAuth")
    authority = certificates.files.trusted_ca_file or "the system's authorities (--peer-trusted-ca-file is not set)"
    return f"its certificate was not verified by {authority}: {message}"
