"""Listens and dials over TCP, for every transport whose URLs are scheme://host:port, and over Unix sockets.

For authors of transports: `SocketTransport` is the Transport; functions that turn a connected socket into a link are
passed in. Owns sockets and their options, names and ports, the limit on unfinished handshakes and their timeout. Knows
nothing of the transported data.
"""

from __future__ import annotations

import contextlib
import errno
import os
import re
import socket
import stat
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import trio

from trimaran.disk.forks import close_listener, release_in_children
from trimaran.failures import failures_of
from trimaran.failures import reason_of as reason_of
from trimaran.hooks.log import Logger
from trimaran.hooks.transport import UNIX as UNIX
from trimaran.hooks.transport import Link, LinkError, TransportError, TransportOptions, scheme_of
from trimaran_support.connecting import connect_any
from trimaran_support.dial_errors import DialFailed
from trimaran_support.framing import HttpRequestServed
from trimaran_support.keepalive import enable_keepalive
from trimaran_support.locations import joined
from trimaran_support.resolver import Resolver
from trimaran_support.socket_paths import socket_address

#: Errors for an address whose family the system does not support: in most hosts files, localhost is also ::1.
NO_SUCH_ADDRESS: Final = (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)
#: As in etcd, this host means every address of both families. IPv6 gets a socket of its own, so that IPv4 clients keep
#: their addresses in logs and certificate checks.
ANY_HOST: Final = "0.0.0.0"  # noqa: S104
#: etcd's port, used if a URL has none.
DEFAULT_PORT: Final = 2380
#: Connections that may be in their handshake concurrently. Above this, the oldest is closed: a member's handshake takes
#: two round trips, so an old one is probably not from a member. Enough for a quarter of a second at 1,000 a second.
HALF_OPEN_MAX: Final = 256
#: A connection breaks if sent data is not acknowledged for this long (milliseconds). So a machine that disappears is
#: noticed. On Linux this also affects a peer that does not read, so it is long enough for a slow disk.
_USER_TIMEOUT_MS: Final = 30_000
_BACKLOG: Final = 128
#: Pause after an accept that failed for lack of file descriptors or memory.
_ACCEPT_PAUSE_S: Final = 0.1
#: This many refused connections are logged per interval; further ones are only counted, to protect the disk.
_REFUSALS_LOGGED: Final = 20
_REFUSALS_INTERVAL_S: Final = 60.0

#: Makes a link from a connection to `url`, and sends the greeting.
Dialed = Callable[[trio.SocketStream, str, bytes], Awaitable[Link]]
#: Makes a link from a connection of `remote` (host:port).
Accepted = Callable[[trio.SocketStream, str], Awaitable[Link]]


def host_and_port(url: str) -> tuple[str, int]:
    """Raises TransportError for a URL without a host, or with an invalid port."""
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port
    except ValueError as error:
        raise TransportError(f"peer URL {url!r} is invalid: {error}; expected scheme://host:port") from error
    if not host:
        raise TransportError(f"peer URL {url!r} has no host; expected scheme://host:port")
    return host, DEFAULT_PORT if port is None else port


def path_of(url: str) -> str:
    """The file of a unix:// URL. As in etcd, a host is the beginning of a relative path."""
    return os.path.expanduser(url.partition("://")[2])


def address_of(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


class SocketTransport:
    """A Transport over TCP or Unix sockets. You supply the two functions that turn a connection into a link.

    Any exception in `dialed` or `accepted` ends only that connection: `dial` raises LinkError, and `serve` logs a
    refusal. A LinkError keeps its text, also inside an exception group. This class limits their time, and closes the
    socket after a failure, which wakes any task that waits for it.

    `before_host` is inserted between scheme and host in `urls`, such as "KEY@". The relative path of a Unix socket
    starts at `directory`, by default the working directory. `task` runs for as long as `serve` does, and an
    exception in it ends `serve`.
    """

    def __init__(
        self,
        options: TransportOptions,
        scheme: str,
        *,
        dialed: Dialed,
        accepted: Accepted,
        before_host: str = "",
        directory: str = "",
        task: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        self._task = task
        self._options = options
        self._resolver = Resolver(options.handshake_s)
        self._dialed = dialed
        self._accepted = accepted
        self._half_open: dict[trio.CancelScope, None] = {}
        self._refusals = _Refusals(options.log)
        self._sockets: list[socket.socket] = []
        self._files: list[str] = []
        self._directory = directory
        with contextlib.suppress(FileNotFoundError):  # it was deleted
            self._directory = os.path.abspath(directory)
        urls: list[str] = []
        self.urls: Sequence[str] = urls
        try:
            for url in options.listen_urls:
                if scheme_of(url) == UNIX:
                    self._bind_file(url)
                    urls.append(url)
                    continue
                host, port = host_and_port(url)
                bound = _bind(url, host, port)
                self._sockets.append(bound)
                if host == ANY_HOST and port not in ipv6_ports(options.listen_urls):
                    self._sockets += _bind_any_ipv6(url, bound.getsockname()[1])
                urls.append(f"{scheme}://{before_host}{address_of(host, bound.getsockname()[1])}")
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        for bound in self._sockets:
            close_listener(bound)
        self._sockets.clear()
        while self._files:
            with contextlib.suppress(FileNotFoundError):
                os.unlink(self._files.pop())

    def _path_of(self, url: str) -> str:
        """Resolve a socket's path against a fixed directory: an embedding program may change its working directory."""
        return joined(self._directory, path_of(url))

    def _bind_file(self, url: str) -> None:
        path = self._path_of(url)
        try:
            self._sockets.append(bind_file(path, _BACKLOG))
        except OSError as error:
            raise TransportError(
                f"cannot listen for peers on {url}: {reason_of(error)}; change --listen-peer-urls"
            ) from error
        self._files.append(path)

    async def serve(self, handle: Callable[[Link], Awaitable[None]]) -> None:
        try:
            async with trio.open_nursery() as nursery:
                for bound in self._sockets:
                    listener = trio.socket.from_stdlib_socket(bound)
                    nursery.start_soon(self._accept_loop, listener, handle, nursery)
                if self._task is not None:
                    nursery.start_soon(self._task)
                await trio.sleep_forever()
        finally:
            self.close()

    async def _accept_loop(
        self, listener: trio.socket.SocketType, handle: Callable[[Link], Awaitable[None]], nursery: trio.Nursery
    ) -> None:
        while True:
            try:
                accepted, address = await listener.accept()
            except OSError as error:
                self._options.log.warning("peer_accept_failed", error=str(error))
                await trio.sleep(_ACCEPT_PAUSE_S)
                continue
            release_in_children(accepted)
            if len(self._half_open) >= HALF_OPEN_MAX:
                oldest = next(iter(self._half_open))
                del self._half_open[oldest]
                oldest.cancel()
            scope = trio.CancelScope()
            self._half_open[scope] = None
            # A client of a Unix socket has no address.
            remote = address_of(address[0], address[1]) if address else f"{UNIX}://{listener.getsockname()}"
            nursery.start_soon(self._serve_connection, accepted, remote, scope, handle)

    async def _serve_connection(
        self,
        accepted: trio.socket.SocketType,
        remote: str,
        scope: trio.CancelScope,
        handle: Callable[[Link], Awaitable[None]],
    ) -> None:
        with contextlib.closing(accepted):  # unlike `with accepted`, this wakes the tasks that wait for the socket
            link = None
            try:
                with self._handshake_errors(remote):
                    link = await self._shake_hands(accepted, remote, scope)
            except HttpRequestServed as error:
                self._options.log.debug("peer_visitor", remote=remote, reason=str(error))
            except LinkError as error:
                self._refusals.add(remote, str(error))
            finally:
                self._half_open.pop(scope, None)
            if link is not None:
                await self._handle(link, handle)

    async def _shake_hands(self, accepted: trio.socket.SocketType, remote: str, scope: trio.CancelScope) -> Link:
        scope.deadline = trio.current_time() + self._options.handshake_s
        with scope:
            _prepare_accepted(accepted)
            return await self._accepted(trio.SocketStream(accepted), remote)
        if trio.current_time() < scope.deadline:
            raise LinkError(f"{remote} was disconnected: {HALF_OPEN_MAX} newer connections were in their handshake")
        raise LinkError(f"{remote} did not finish its handshake within {self._options.handshake_s:g} s")

    @contextlib.contextmanager
    def _handshake_errors(self, remote: str) -> Iterator[None]:
        """Raise LinkError for any exception: a library's parser may raise anything for the bytes of a stranger."""
        try:
            yield
        except LinkError:
            raise
        except Exception as error:
            link_error = _link_error(remote, error)
            raise link_error from link_error.__cause__
        except BaseExceptionGroup as group:
            # A task of the handshake failed while it was cancelled. Only the cancellation may reach the caller's nursery.
            errors, rest = group.split(Exception)
            if errors is None or rest is None:
                raise
            self._options.log.debug("peer_gone", remote=remote, reason=str(_link_error(remote, errors)))
            raise rest from None

    async def _handle(self, link: Link, handle: Callable[[Link], Awaitable[None]]) -> None:
        try:
            await handle(link)
        except LinkError as error:
            self._options.log.debug("peer_gone", remote=link.remote, reason=str(error))
        finally:
            await link.aclose()

    async def dial(self, url: str, greeting: bytes) -> Link:
        try:
            place = self._path_of(url) if scheme_of(url) == UNIX else host_and_port(url)
        except TransportError as error:
            raise LinkError(str(error)) from error
        with trio.move_on_after(self._options.handshake_s):
            try:
                return await self._connect(place, url, greeting)
            except DialFailed as error:
                raise LinkError(f"{url} cannot be reached: {error}") from error
            except (OSError, ValueError) as error:
                raise LinkError(f"{url} cannot be reached: {reason_of(error)}") from error
        raise LinkError(f"{url} did not respond within {self._options.handshake_s:g} s")

    async def _connect(self, place: str | tuple[str, int], url: str, greeting: bytes) -> Link:
        connected = await connect_any(await self._resolver.addresses_of(place))
        stream = trio.SocketStream(trio.socket.from_stdlib_socket(connected))
        try:
            _set_user_timeout(stream.socket)
            with self._handshake_errors(url):
                return await self._dialed(stream, url, greeting)
        except BaseException:
            stream.socket.close()
            raise


def _link_error(remote: str, error: Exception) -> LinkError:
    """The first LinkError in a group, or a new one. An unexpected error's type is named: its text may say little."""
    failures = failures_of(error)
    for failure in failures:
        if isinstance(failure, LinkError):
            return failure
    first = failures[0]
    if isinstance(first, OSError | trio.BrokenResourceError | trio.ClosedResourceError):
        reason = reason_of(first)
    else:
        reason = f"{type(first).__name__}: {first}".removesuffix(": ")
    link_error = LinkError(f"{remote}: the handshake failed: {reason}")
    link_error.__cause__ = error
    return link_error


class _Refusals:
    """Logs refused connections, with a limit."""

    def __init__(self, log: Logger) -> None:
        self._log = log
        self._count = 0
        self._since = float("-inf")

    def add(self, remote: str, reason: str) -> None:
        now = trio.current_time()
        if now - self._since >= _REFUSALS_INTERVAL_S:
            if self._count > _REFUSALS_LOGGED:
                self._log.warning("peers_refused", more=self._count - _REFUSALS_LOGGED)
            self._since, self._count = now, 0
        self._count += 1
        if self._count <= _REFUSALS_LOGGED:
            self._log.warning("peer_refused", remote=remote, reason=reason)


def _bind(url: str, host: str, port: int) -> socket.socket:
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        *others, last = found
        for family, kind, protocol, _, address in others:
            try:
                return _listen(family, kind, protocol, address)
            except OSError as error:
                if error.errno not in NO_SUCH_ADDRESS:
                    raise
        family, kind, protocol, _, address = last
        return _listen(family, kind, protocol, address)
    except (OSError, UnicodeError) as error:
        raise _cannot_listen(url, error) from error


def ipv6_ports(urls: Iterable[str]) -> set[int]:
    """The ports of URLs with an IPv6 address. On these, ANY_HOST is only IPv4: its IPv6 socket would conflict."""
    return {int(found[1]) for url in urls if (found := re.search(r"\]:([1-9]\d{0,4})/?$", url))}


def _bind_any_ipv6(url: str, port: int) -> list[socket.socket]:
    """Listen on all IPv6 addresses. Returns no socket if the system has no IPv6."""
    try:
        return [_listen(socket.AF_INET6, socket.SOCK_STREAM, 0, ("::", port), ipv6_only=True)]
    except OSError as error:
        if error.errno in NO_SUCH_ADDRESS:
            return []
        raise _cannot_listen(url, error) from error


def _cannot_listen(url: str, error: Exception) -> TransportError:
    return TransportError(
        f"cannot listen for peers on {url}: {reason_of(error)}; free the port or change --listen-peer-urls"
    )


def _listen(family: int, kind: int, protocol: int, address: Any, *, ipv6_only: bool = False) -> socket.socket:
    bound = socket.socket(family, kind, protocol)
    release_in_children(bound)
    try:
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, ipv6_only)
        bound.bind(address)
        bound.listen(_BACKLOG)
        bound.setblocking(False)
    except BaseException:
        bound.close()
        raise
    return bound


def bind_file(path: str, backlog: int, mode: int = 0o600) -> socket.socket:
    """Listen on a Unix socket that has `mode` from the first moment on: it has no other protection. Raises OSError."""
    _remove_stale(path)
    bound = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    release_in_children(bound)
    try:
        with socket_address(path) as address:
            bound.bind(address)
        # Clients cannot connect before `listen`. Changing the umask instead would affect the process's other threads.
        os.chmod(path, mode)
        bound.listen(backlog)
        bound.setblocking(False)
    except BaseException:
        bound.close()
        raise
    return bound


def _remove_stale(path: str) -> None:
    """Remove the socket file of a dead process. Any other file stays, and binding reports it."""
    try:
        if not stat.S_ISSOCK(Path(path).stat().st_mode):
            return
    except FileNotFoundError:
        return
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe, socket_address(path) as address:
        probe.setblocking(False)
        try:
            with contextlib.suppress(BlockingIOError):  # its backlog is full
                probe.connect(address)
        except ConnectionRefusedError:
            os.unlink(path)


def _prepare_accepted(sock: trio.socket.SocketType) -> None:
    if sock.family == socket.AF_UNIX:
        return
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    enable_keepalive(sock)
    _set_user_timeout(sock)


def _set_user_timeout(sock: trio.socket.SocketType) -> None:
    if sock.family != socket.AF_UNIX and hasattr(socket, "TCP_USER_TIMEOUT"):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, _USER_TIMEOUT_MS)
