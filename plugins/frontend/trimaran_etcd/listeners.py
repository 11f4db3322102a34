"""Listeners: binds the sockets of client URLs, and prepares their TLS.

Owns parsing of the URLs, binding, and Unix socket files. The calls block, and are made once before anything is served.
Host names are resolved by the system (etcd only allows an IP address or localhost here).
Source: etcd client/pkg/transport/listener.go (with a CA, client certificates are required), unix_listener.go.
"""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum
from importlib import import_module
from typing import Final
from urllib.parse import urlsplit

from trimaran.disk.forks import close_listener, release_in_children
from trimaran.failures import reason_of
from trimaran.hooks.frontend import FrontendError, TlsFiles
from trimaran.hooks.log import Logger
from trimaran_etcd.client_tls import ClientTls, TlsRules
from trimaran_support.sockets import ANY_HOST, NO_SUCH_ADDRESS, bind_file, ipv6_ports
from trimaran_support.tls_files import TlsFileError

BACKLOG: Final = 4096
SCHEMES: Final = ("http", "https", "unix", "unixs")
PORT_DEFAULT: Final = 2379


class Serves(Enum):
    """What a listener serves. `ALL` is gRPC and HTTP; `METRICS` is /metrics and the health pages."""

    ALL = "all"
    GRPC = "grpc"
    HTTP = "http"
    METRICS = "metrics"

    @property
    def protocols(self) -> list[str]:
        """The protocols offered in TLS (RFC 7301). Without gRPC there is no HTTP/2 either."""
        if self is Serves.ALL:
            return ["h2", "http/1.1"]
        return ["h2"] if self is Serves.GRPC else ["http/1.1"]


@dataclass(slots=True)
class Listener:
    """A bound, listening, non-blocking socket. `url` has the actual port; `close` also removes a Unix socket file.

    `plain_url` is set if the same port also accepts connections without TLS, while clients are moving to TLS.
    """

    url: str
    socket: socket.socket
    tls: ClientTls | None = None
    path: str = ""
    serves: Serves = Serves.ALL
    plain_url: str = ""
    #: See program.py.
    is_for_program: bool = False
    _file: str = field(init=False)

    def __post_init__(self) -> None:
        self._file = self.path and os.path.realpath(self.path)  # the program may change its working directory

    def close(self) -> None:
        if self.socket.fileno() >= 0:
            close_listener(self.socket)
            if self.path:
                with contextlib.suppress(FileNotFoundError):
                    os.unlink(self._file)


def open_listeners(
    urls: Sequence[str],
    tls: TlsFiles | None = None,
    crl_file: str = "",
    serves: Serves = Serves.ALL,
    rules: TlsRules | None = None,
    log: Logger | None = None,
    file_mode: int = 0o600,
) -> list[Listener]:
    """Bind every URL, or none: http://host:port, https://, unix:///path, unixs://. With port 0 the system chooses one.

    A host name with several addresses has several listeners. Raises FrontendError.
    """
    opened: list[Listener] = []
    try:
        rules = rules or TlsRules(client_crl_file=crl_file)
        client_tls = _client_tls(urls, tls or TlsFiles(), rules, serves.protocols, log)
        both = {url for url in urls if url.startswith("http:") and f"https:{url[5:]}" in urls}
        for url in urls:
            if url not in both:
                opened += _open(url, client_tls, ipv6_ports(urls), file_mode)
        for listener in opened:
            listener.serves = serves
            plain_url = f"http:{listener.url[6:]}"
            if listener.tls is not None and plain_url in both:
                listener.plain_url = plain_url
    except BaseException:
        for listener in opened:
            listener.close()
        raise
    return opened


def _client_tls(
    urls: Sequence[str], files: TlsFiles, rules: TlsRules, protocols: list[str], log: Logger | None
) -> ClientTls | None:
    secure = [url for url in urls if url.startswith(("https:", "unixs:"))]
    if not secure:
        return None
    if not (files.cert_file and files.key_file):
        raise FrontendError(f"{secure[0]}: needs a certificate and a key (--cert-file, --key-file)")
    try:
        # Not imported at the top, because it would load rich before `trimaran serve` can prevent that.
        return ClientTls(files, rules, protocols, log or import_module("structlog").get_logger())
    except TlsFileError as error:
        raise FrontendError(f"{secure[0]}: {error}") from error


def _open(url: str, tls: ClientTls | None, ipv6_taken: set[int], file_mode: int) -> list[Listener]:
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError as error:
        raise FrontendError(f"{url}: not a valid URL ({error})") from error
    if parts.scheme not in SCHEMES:
        raise FrontendError(f"{url}: unknown scheme; expected one of {', '.join(SCHEMES)}")
    secure = tls if parts.scheme in ("https", "unixs") else None
    try:
        if parts.scheme.startswith("unix"):
            return [_open_unix(url, os.path.expanduser(url.partition(":")[2].removeprefix("//")), secure, file_mode)]
        if parts.path not in ("", "/") or parts.query or parts.username:
            raise FrontendError(f"{url}: only scheme, host and port are allowed")
        return _open_tcp(parts.scheme, parts.hostname or "", PORT_DEFAULT if port is None else port, secure, ipv6_taken)
    except OSError as error:
        raise FrontendError(f"{url}: cannot listen: {reason_of(error)}; change --listen-client-urls") from error


def _open_tcp(scheme: str, host: str, port: int, tls: ClientTls | None, ipv6_taken: set[int]) -> list[Listener]:
    # Without a host, listen on all addresses of both families. One IPv6 socket does that if IPv6 is available.
    if not host:
        host = "::" if socket.has_dualstack_ipv6() else ANY_HOST
    listeners: list[Listener] = []
    found = list(dict.fromkeys(socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)))
    if host == ANY_HOST and port not in ipv6_taken:
        found.append((socket.AF_INET6, socket.SOCK_STREAM, 0, "", ("::", port, 0, 0)))
    for number, (family, _, _, _, address) in enumerate(found, 1):
        # All addresses of a name use the port that the system chose for the first one.
        bound_port = listeners[0].socket.getsockname()[1] if listeners else port
        try:
            bound = _bind(family, (address[0], bound_port, *address[2:]), dual_stack=host == "::")
        except OSError as error:
            # In most hosts files, localhost is also ::1, even if IPv6 is disabled.
            if error.errno not in NO_SUCH_ADDRESS or (number == len(found) and not listeners):
                for listener in listeners:
                    listener.socket.close()
                raise
            continue
        shown = f"[{host}]" if ":" in host else host
        listeners.append(Listener(f"{scheme}://{shown}:{bound.getsockname()[1]}", bound, tls))
    return listeners


def _bind(family: int, address: tuple[object, ...], *, dual_stack: bool) -> socket.socket:
    bound = socket.socket(family, socket.SOCK_STREAM)
    release_in_children(bound)
    try:
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, not dual_stack)
        bound.bind(address)
        bound.listen(BACKLOG)
        bound.setblocking(False)
    except BaseException:
        bound.close()
        raise
    return bound


def _open_unix(url: str, path: str, tls: ClientTls | None, mode: int) -> Listener:
    if not path:
        raise FrontendError(f"{url}: the path is missing; for example, unix:///run/trimaran.sock")
    return Listener(url, bind_file(path, BACKLOG, mode), tls, path)
