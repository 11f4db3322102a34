"""TLS: one connection over memory buffers, and contexts made from PEM files.

Knows no socket, no async library, and nothing of the transported data. Accepts what Go's etcd accepts: an intermediate
authority may be trusted without its root, and a chain needs no key identifiers. Encrypted keys are refused, because
there is no way to ask for their password.
"""

from __future__ import annotations

import ssl
from collections.abc import Mapping, Sequence
from contextlib import suppress
from importlib import import_module
from os import PathLike
from pathlib import Path
from typing import Any, Final

from trimaran_support.text import encoding_note

#: Types accepted as file paths.
FilePath = str | PathLike[str]

#: The longest record, and the most that `SSLObject.read` returns per call (RFC 8446 5.1).
RECORD_BYTES_MAX: Final = 16 * 1024


class TlsPipe:
    """One connection: pass received bytes to `feed`, and send what `take_output` returns after each call.

    Attributes:
        ready: the handshake is complete.
        closed: the peer has closed the connection.
        failure: the error that ended the connection; an end without a TLS close is one too. An alert for the peer may
            be in the output.
    """

    __slots__ = ("_has_ended", "_incoming", "_object", "_outgoing", "closed", "failure", "ready")

    def __init__(self, context: ssl.SSLContext, server_name: str | None = None) -> None:
        """With a server name it is the client's side, and verifies that name."""
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._object = context.wrap_bio(
            self._incoming, self._outgoing, server_side=server_name is None, server_hostname=server_name
        )
        self._has_ended = False
        self.ready = False
        self.closed = False
        self.failure: ssl.SSLError | None = None

    def feed(self, data: bytes) -> None:
        """Process received bytes; b"" means the end of the stream, as for a socket."""
        if data:
            self._incoming.write(data)
        else:
            # OpenSSL is not told, because early releases of Python 3.11 make it report any end as a TLS close.
            self._has_ended = True

    def shake_hands(self) -> None:
        """Continue the handshake; sets `ready` when it is complete."""
        try:
            self._object.do_handshake()
            self.ready = True
        except ssl.SSLWantReadError:
            if self._has_ended:
                self.failure = _truncation()
        except ssl.SSLError as error:
            self.failure = error

    def read(self) -> bytes:
        """All received plaintext, after the handshake."""
        pieces: list[bytes] = []
        incoming = self._incoming
        # OpenSSL does not read ahead, and each call returns a whole record. Without input, it would only raise.
        while incoming.pending and not self.closed and self.failure is None:
            try:
                piece = self._object.read(RECORD_BYTES_MAX)
            except ssl.SSLWantReadError:
                break
            except ssl.SSLZeroReturnError:
                piece = b""
            except ssl.SSLError as error:
                self.failure = error
                break
            if piece:
                pieces.append(piece)
            else:
                self.closed = True
        if self._has_ended and not self.closed and self.failure is None:
            self.failure = _truncation()
        return b"".join(pieces)

    def send(self, data: bytes | bytearray | memoryview) -> bytes:
        """The ciphertext of `data`, and of TLS messages that are due. Raises ssl.SSLError."""
        if data:
            self._object.write(data)
        return self._outgoing.read()

    def take_output(self) -> bytes:
        return self._outgoing.read()

    def close(self) -> None:
        """Send TLS's close message, if the handshake was complete."""
        if self.ready:
            self.ready = False
            with suppress(ssl.SSLError):  # the peer need not have sent one
                self._object.unwrap()

    @property
    def certificate(self) -> Mapping[str, Any]:
        """The peer's verified certificate; empty if none was required."""
        return self._object.getpeercert() or {}

    @property
    def authorities(self) -> list[Mapping[str, Any]] | None:
        """The certificates of the CAs that verified the peer's; None if the session was resumed."""
        if self._object.session_reused:
            return None
        # The public method needs Python 3.13, and does not decode them.
        chain = self._object._sslobj.get_verified_chain()  # type: ignore[attr-defined]
        return [each.get_info() for each in chain or ()][1:]

    @property
    def protocol(self) -> str | None:
        """The protocol selected by ALPN."""
        return self._object.selected_alpn_protocol()


def _truncation() -> ssl.SSLEOFError:
    error = ssl.SSLEOFError(ssl.SSL_ERROR_EOF, "the connection ended without a TLS close")
    error.reason = "UNEXPECTED_EOF_WHILE_READING"  # OpenSSL's name for it
    return error


class TlsFileError(ValueError):
    """A file that TLS cannot use. The message names its setting, its path, and the problem."""


def require_verified_chains() -> None:
    """`TlsPipe.authorities` needs two private methods. Raises TlsFileError now, rather than at each handshake."""
    native = import_module("_ssl")
    for kind, method in (("_SSLSocket", "get_verified_chain"), ("Certificate", "get_info")):
        if not hasattr(getattr(native, kind, None), method):
            raise TlsFileError(
                "this Python cannot list a certificate's CAs: use CPython 3.11 to 3.14, or upgrade trimaran"
            )


def make_context(protocol: int, names: Sequence[str], files: Sequence[FilePath | None]) -> ssl.SSLContext:
    """TLS 1.2 or later, from three PEM files: a certificate, its key, and the trusted authorities.

    `names` are the settings of these files. Without a certificate none is sent; without authorities the system's are
    trusted. Raises TlsFileError.
    """
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    cert_file, key_file, ca_file = files
    if cert_file and key_file:
        load_certificate(context, names, cert_file, key_file)
    load_authorities(context, names[2], ca_file)
    return context


def load_certificate(context: ssl.SSLContext, names: Sequence[str], cert_file: FilePath, key_file: FilePath) -> None:
    """Use a certificate, whose key is in a separate file. Raises TlsFileError."""
    cert, key = f"{names[0]} {cert_file}", f"{names[1]} {key_file}"

    def refuse() -> str:
        raise TlsFileError(f"{key} is encrypted, but trimaran cannot prompt for a password: decrypt it, with mode 0600")

    _check(cert, cert_file, b"CERTIFICATE-----")
    _check(key, key_file, b"PRIVATE KEY-----")
    try:
        context.load_cert_chain(cert_file, key_file, password=refuse)
    except (ssl.SSLError, OSError) as error:
        reason = getattr(error, "reason", None) or str(error)
        raise TlsFileError(
            f"{cert} and {key} cannot be used together: {reason}; the certificate must be the first in its file, and the "
            "key must belong to it"
        ) from error


def load_authorities(context: ssl.SSLContext, flag: str, path: FilePath | None) -> None:
    """Trust each certificate of a PEM file, or the system's if `path` is None. Raises TlsFileError."""
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if not path:
        context.load_default_certs()
        return
    _check(f"{flag} {path}", path, b"CERTIFICATE-----")
    try:
        context.load_verify_locations(path)
    except (ssl.SSLError, OSError) as error:
        reason = getattr(error, "reason", None) or str(error)
        raise TlsFileError(f"{flag} {path} cannot be read as PEM: {reason}") from error


def read_file(what: str, path: FilePath) -> bytes:
    """Raises TlsFileError, whose message starts with `what`."""
    try:
        return Path(path).read_bytes()
    except OSError as error:
        raise TlsFileError(f"{what} cannot be read: {error.strerror or error}") from error


def _check(what: str, path: FilePath, needed: bytes) -> None:
    content = read_file(what, path)
    if needed not in content:
        missing = needed.rstrip(b"-").decode().lower()
        raise TlsFileError(f"{what} cannot be read as PEM: it has no {missing}{encoding_note(content)}")
