"""Parses an endpoint's URL.

Accepts the same forms as etcd's Go client: http, https, unix, unixs, and `host:port` alone. A path stands for the
socket in that data directory.
Source: etcd client/v3/internal/endpoint/endpoint.go (a unix socket's file name, up to a colon, is the name in its
certificate).
"""

from __future__ import annotations

import os
import shlex
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from trimaran.platforms import require_posix
from trimaran_support.locations import stray_characters

PORT_DEFAULT: Final = 2379
#: Where the host of a shared store listens, in its data directory.
DIRECTORY_SOCKET: Final = "trimaran.run/socket"
#: `trimaran serve` listens there only once a client has created this file: some tools cannot copy a directory with a socket.
SOCKET_REQUEST: Final = "trimaran.run/wanted"
#: Locked by a host that serves only commands.
GUEST_LOCK: Final = "trimaran.run/guest.lock"


class ServerEndpoint(NamedTuple):
    """A member's address.

    `host` is also the required name in its certificate; `path` is "" unless it is a unix socket.
    """

    url: str
    secure: bool
    host: str
    port: int
    path: str
    authority: str

    @property
    def place(self) -> str | tuple[str, int]:
        return self.path or (self.host, self.port)


def is_directory(text: str) -> bool:
    """A bare name is a host."""
    path = text.replace(os.sep, "/")
    return text in (".", "..") or path.startswith(("/", "./", "../", "~")) or os.path.isabs(text)


def creation_advice(directory: str | Path) -> str:
    """For a directory without a store. No command creates one, so that a typing error cannot."""
    program = "import sys, trimaran; trimaran.open_store_blocking(sys.argv[1]).close()"
    return (
        "check the path. If it is the data-dir of a file such as member.toml, start that program first. "
        f"Otherwise create a store with `{shlex.join(['python', '-c', program, str(directory)])}`"
    )


def request_socket(directory: str | Path) -> bool:
    """False if the directory was never shared. Raises OSError."""
    try:
        with suppress(FileExistsError):
            Path(directory, SOCKET_REQUEST).touch(0o600, exist_ok=False)
    except FileNotFoundError:
        return False
    return True


def parse_endpoint(text: str, *, requires_tls: bool = False) -> ServerEndpoint:
    """Raises ValueError that names the URL and the problem. With `requires_tls`, `host:port` is https, and http is refused."""
    if is_directory(text):
        require_posix("a store in a directory")
        directory = Path(os.path.expanduser(text)).absolute()
        return ServerEndpoint(str(directory), False, "localhost", 0, str(directory / DIRECTORY_SOCKET), "localhost")
    if any(char.isspace() or not char.isprintable() for char in text):
        raise ValueError(f"endpoint {text!r} contains a space or control character")
    if mistake := stray_characters(text):
        raise ValueError(f"endpoint {text!r}: {mistake}")
    scheme, colon, rest = text.partition(":")
    if colon and scheme in ("unix", "unixs"):
        return _unix(text, scheme, rest)
    if "://" not in text:
        scheme = "https" if requires_tls else "http"
        return _network(text, scheme, f"{scheme}://{text}")
    scheme = text.partition("://")[0].lower()
    if scheme == "profile":
        raise ValueError(
            f"{text!r} is a location for open_store, not an endpoint; in a shell, run `. FOLDER/env` instead"
        )
    if scheme not in ("http", "https"):
        raise ValueError(f"endpoint {text!r} has the unsupported scheme {scheme!r}; use http, https, unix or unixs")
    if scheme == "http" and requires_tls:
        raise ValueError(f"endpoint {text!r} has no TLS, but the client has TLS options: write https://, or omit those")
    return _network(text, scheme, text)


def _unix(text: str, scheme: str, rest: str) -> ServerEndpoint:
    require_posix("a Unix socket")
    path = rest.removeprefix("//")
    if not path.strip("/"):
        raise ValueError(f"endpoint {text!r} contains no socket path; use {scheme}:///path/of/the.socket")
    name = path.rpartition("/")[2].partition(":")[0] or "localhost"
    return ServerEndpoint(f"{scheme}://{path}", scheme == "unixs", name, 0, os.path.expanduser(path), "localhost")


def _network(text: str, scheme: str, url: str) -> ServerEndpoint:
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port
    except ValueError as error:
        raise ValueError(f"endpoint {text!r}: {error}") from None
    if parts.path not in ("", "/") or parts.query or parts.fragment:
        raise ValueError(f"endpoint {text!r} must contain only a host and a port")
    if parts.username is not None:
        raise ValueError("an endpoint must not contain a user; pass user and password separately")
    if not host:
        raise ValueError(f"endpoint {text!r} contains no host; use {scheme}://host:{PORT_DEFAULT}")
    if port == 0:
        raise ValueError(f"endpoint {text!r} has port 0; use the server's port")
    try:
        name = host.encode("ascii" if host.isascii() else "idna").decode()
    except UnicodeError as error:
        raise ValueError(f"endpoint {text!r}: the host is not a valid name: {error}") from None
    authority = f"[{name}]" if ":" in name else name
    authority = f"{authority}:{port or PORT_DEFAULT}"
    return ServerEndpoint(f"{scheme}://{authority}", scheme == "https", name, port or PORT_DEFAULT, "", authority)
