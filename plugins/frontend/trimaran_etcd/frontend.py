"""The client frontend: accepts connections, and runs their I/O, deadlines and graceful shutdown.

Owns the nursery of its connections. Knows nothing of what the methods do. It calls the member behind `served` only on
the trio thread, and is called back through `at_turn_end`.
"""

from __future__ import annotations

import errno
import socket
import sys
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import count, islice
from typing import Final

import trio

from trimaran.api.call import ConnectionAddress
from trimaran.clock import monotonic
from trimaran.disk.forks import release_in_children
from trimaran.hooks.activity import OpenConnection
from trimaran.hooks.frontend import Served
from trimaran.hooks.pages import Pages
from trimaran.metrics.family import Family, gauge
from trimaran.platforms import resource
from trimaran_etcd.context import CallContext
from trimaran_etcd.dates import Dates
from trimaran_etcd.deadlines import DeadlineWheel
from trimaran_etcd.gateway.origins import Origins, host_name
from trimaran_etcd.gateway.queue import SliceQueue
from trimaran_etcd.gateway.site import Site, SiteMetrics, Sites
from trimaran_etcd.grpc import head_parser
from trimaran_etcd.handshakes import Handshakes
from trimaran_etcd.listeners import Listener, Serves
from trimaran_etcd.metrics.calls import CallMetrics
from trimaran_etcd.metrics.checks import CheckMetrics
from trimaran_etcd.metrics.exposition import Exposition
from trimaran_etcd.options import EXTENSIVE, EtcdOptions
from trimaran_etcd.poll import Poll
from trimaran_etcd.program import ProgramAddress
from trimaran_etcd.tracing import Tracing
from trimaran_etcd.unix_peers import UnixAddress, process_label
from trimaran_etcd.wire import ClientWire, FrontendState
from trimaran_support.keepalive import enable_keepalive
from trimaran_support.revocable import CHECK_INTERVAL_S

#: Connections accepted in one turn of an accept loop.
ACCEPTS_PER_TURN: Final = 64
#: Pause after running out of file descriptors or memory, before the next attempt.
ACCEPT_PAUSE_S: Final = 0.1
#: File descriptors reserved for the stores, their next segments, snapshots and peers. If a member cannot open its next
#: log segment it must stop, so connections never use the last ones.
FILES_RESERVED: Final = 64
#: A connection without a call is idle only if it has sent nothing for this long.
IDLE_AFTER_S: Final = 1.0
#: How many connections are checked, oldest first, to find an idle one to close for a new one. Busy ones move to the
#: end.
LOOKED_AT_MAX: Final = 64
#: Minimum time between log lines about refused connections, so that a flood of them does not fill the disk.
REFUSAL_LOG_INTERVAL_S: Final = 10.0
#: A shared store without a port imports the metrics library this late, so that a short script's calls do not compete with it.
_METRICS_DELAY_S: Final = 0.5
_OUT_OF_RESOURCES: Final = frozenset((errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM))


class EtcdFrontend:
    """Serves one member's methods to clients. Owns its listeners; call `serve` only once per object."""

    def __init__(
        self,
        served: Served,
        listeners: Sequence[Listener],
        options: EtcdOptions | None = None,
        pages: Sequence[Pages] = (),
        tracing: Tracing | None = None,
        *,
        advertised_urls: Sequence[str] = (),
        make_poll: Callable[..., Poll] = Poll,
    ) -> None:
        """`make_poll` takes the arguments of Poll. The simulator passes one for its own sockets and clock."""
        # A name with several addresses has several listeners with the same URL.
        self.urls: Sequence[str] = list(
            dict.fromkeys(
                url
                for each in listeners
                if each.serves in (Serves.ALL, Serves.GRPC)
                for url in (each.url, each.plain_url)
                if url
            )
        )
        self.on_program_disconnect: Callable[[], None] = lambda: None
        self._served = served
        self._listeners = list(listeners)
        self._revocations = [each.tls.revocations for each in listeners if each.tls and each.tls.revocations]
        self._revocation_versions: list[int] = []
        self._accept_loops: trio.Nursery | None = None
        self._options = options or EtcdOptions()
        names = [host_name(url) for url in (*advertised_urls, *(each.url for each in listeners))]
        names += [name.lower() for name in self._options.host_whitelist if name != "*"]
        self._origins = Origins(self._options.origins, filter(None, names))
        self._pages = pages
        self._tracing = tracing
        self._make_poll = make_poll
        self.connections_max = min(self._options.connections_max, _files_for_clients())
        self._unix_numbers = count(1)
        self._refusals = 0
        self._refusal_logged_at = float("-inf")
        self._wheel = DeadlineWheel()
        self._sleep = trio.CancelScope()
        self._wires: dict[ClientWire, None] = {}
        self._accepting = trio.CancelScope()
        self._shared: FrontendState | None = None
        self._idle = trio.Event()
        self._drained = trio.Event()
        self._queue = SliceQueue(self._on_queued)
        self._queued = trio.Event()
        extensive = self._options.metrics == EXTENSIVE
        self._calls = CallMetrics(timed=extensive, stopwatch=monotonic)
        self._checks = CheckMetrics()
        self._exposition = Exposition(self.figures)
        self._context = CallContext(
            served.log,
            served.max_request_bytes,
            self._wheel,
            trio.current_time,
            self._on_deadline,
            self._queue,
            stopwatch=monotonic,
            tracing=tracing,
        )

    @property
    def connections(self) -> int:
        return len(self._wires)

    def open_connections(self) -> Iterator[OpenConnection]:
        return (wire.describe() for wire in list(self._wires) if wire in self._wires)

    async def serve(self) -> None:
        """Serve clients until cancelled, or until `drain` has finished. Closes the listeners in both cases.

        If cancelled, it sends every connection a final GOAWAY, if the socket accepts it immediately, and closes it.
        """
        poll = self._make_poll(self._served)
        handshakes = Handshakes(poll)
        try:
            async with trio.open_nursery() as nursery:
                served = self._served
                shown = frozenset(path for each in self._pages for path in ("/", *each.pages))
                own = self._pages[-1].methods if self._pages else None
                parse = head_parser(served.methods, shown, own, self._calls, self._origins)
                self._shared = shared = FrontendState(
                    self._context, self._options, parse, poll, self._ended, self._make_sites(), handshakes
                )
                self._served.at_turn_end(shared.flush)
                nursery.start_soon(poll.run, shared.flush)
                nursery.start_soon(self._run_deadlines)
                nursery.start_soon(self._run_queue)
                if self._revocations:
                    nursery.start_soon(self._watch_revocations, shared)
                if "prometheus_client" not in sys.modules:
                    nursery.start_soon(self._prepare_metrics)
                try:
                    await self._accept_all(shared)
                    await self._drained.wait()
                finally:
                    self._abort_all()
                    for wire in list(self._wires):
                        wire.end()
                nursery.cancel_scope.cancel()
        finally:
            poll.close()
            handshakes.close()
            self.close()
            if self._tracing is not None:
                await self._tracing.aclose()

    async def drain(self) -> None:
        """Stop accepting connections, send GOAWAY to clients, and let open calls finish.

        Returns when the last connection has ended, or after `drain_timeout`; the remaining ones are then closed.
        """
        self._accepting.cancel()
        self.close()
        self._idle = trio.Event()
        for wire in list(self._wires):
            wire.drain()
        if self._shared is not None:
            self._shared.flush()
        with trio.move_on_after(self._options.drain_timeout):
            if self._wires:
                await self._idle.wait()
        self._abort_all()
        self._drained.set()
        await trio.lowlevel.checkpoint()

    def close(self) -> None:
        """Close the listeners. Only needed if the frontend is never served: `serve` and `drain` do it themselves."""
        for listener in self._listeners:
            listener.close()

    def _abort_all(self) -> None:
        for wire in list(self._wires):
            wire.abort()

    # ---- revoked certificates

    def auth_changed(self) -> None:
        """Disconnect clients with revoked certificates before they can use permissions meant for new certificates."""
        self._close_revoked()

    async def _watch_revocations(self, shared: FrontendState) -> None:
        while True:
            await trio.sleep(CHECK_INTERVAL_S)
            self._close_revoked()
            shared.flush()

    def _close_revoked(self) -> None:
        versions = [each.version() for each in self._revocations]
        if versions != self._revocation_versions:
            self._revocation_versions = versions
            for wire in list(self._wires):
                wire.close_if_revoked()

    # ---- accepting

    def add_listener(self, listener: Listener) -> None:
        """Accept clients on another listener, without listing it in `urls`. After `drain`, it is only closed."""
        self._listeners.append(listener)
        if self._accepting.cancel_called:
            listener.close()
        elif self._accept_loops is not None and self._shared is not None:
            self._accept_loops.start_soon(self._accept_loop, listener, self._shared)

    async def _accept_all(self, shared: FrontendState) -> None:
        with self._accepting:
            async with trio.open_nursery() as self._accept_loops:
                for listener in self._listeners:
                    self._accept_loops.start_soon(self._accept_loop, listener, shared)
                await trio.sleep_forever()

    async def _accept_loop(self, listener: Listener, shared: FrontendState) -> None:
        while listener.socket.fileno() >= 0:  # a drain may come before the first turn of this loop
            await trio.lowlevel.wait_readable(listener.socket)
            try:
                for _ in range(ACCEPTS_PER_TURN):
                    accepted, address = listener.socket.accept()
                    release_in_children(accepted)
                    self._welcome(accepted, address, listener, shared)
            except BlockingIOError:
                continue
            except OSError as error:
                # The client may have disconnected before it was accepted, which is not an error.
                if error.errno in _OUT_OF_RESOURCES:
                    self._served.log.warning("accept_failed", url=listener.url, reason=error.strerror)
                    await trio.sleep(ACCEPT_PAUSE_S)

    def _welcome(self, accepted: socket.socket, address: object, listener: Listener, shared: FrontendState) -> None:
        if len(self._wires) >= self.connections_max and not self._evict_idle():
            accepted.close()
            self._log_refusal(listener)
            return
        try:
            accepted.setblocking(False)
            if accepted.family != socket.AF_UNIX:
                accepted.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                enable_keepalive(accepted)
        except OSError:
            accepted.close()
            return
        tls = None if listener.tls is None else listener.tls.layer()
        peer = self._peer(accepted, _peer_name(address, listener), listener)
        wire = ClientWire(shared, accepted, peer, tls, listener.serves, bool(listener.plain_url))
        self._wires[wire] = None
        wire.start()

    def _peer(self, accepted: socket.socket, name: str, listener: Listener) -> ConnectionAddress:
        if accepted.family != socket.AF_UNIX:
            return ConnectionAddress(name)
        peer = (ProgramAddress if listener.is_for_program else UnixAddress)(name)
        peer.label = process_label(accepted, next(self._unix_numbers))
        return peer

    def _evict_idle(self) -> bool:
        """Close the connection that has been idle longest among those checked; False if all are busy."""
        looked_at = list(islice(self._wires, LOOKED_AT_MAX))
        idle = min(looked_at, key=lambda wire: wire.idle_since)
        if idle.idle_since <= trio.current_time() - IDLE_AFTER_S:
            idle.abort("idle, and another client needs the connection")
            return True
        for wire in looked_at:
            del self._wires[wire]
            self._wires[wire] = None
        return False

    def _log_refusal(self, listener: Listener) -> None:
        self._refusals += 1
        now = trio.current_time()
        if now >= self._refusal_logged_at + REFUSAL_LOG_INTERVAL_S:
            self._refusal_logged_at = now
            self._served.log.warning(
                "connections_refused", count=self._refusals, connections_max=self.connections_max, url=listener.url
            )
            self._refusals = 0

    def _ended(self, wire: ClientWire) -> None:
        del self._wires[wire]
        if isinstance(wire.peer, ProgramAddress):
            self.on_program_disconnect()
        if not self._wires:
            self._idle.set()

    # ---- the gateway

    def _make_sites(self) -> Sites:
        options = self._options
        metrics = SiteMetrics(self._calls, self._checks, self._exposition.text)
        site = partial(Site, self._served, self._context, self._origins, date=Dates(), metrics=metrics)
        for_clients = partial(site, options.enable_grpc_gateway, self._pages)
        for_probes = partial(site, gateway=False, probes_only=True)
        return Sites(
            secure=for_clients(),
            plain=for_clients(hosts=options.hosts),
            probes=for_probes(),
            public=for_clients(is_public=True),
            public_probes=for_probes(is_public=True),
        )

    # ---- metrics

    async def _prepare_metrics(self) -> None:
        if all(each.is_for_program for each in self._listeners):
            await trio.sleep(_METRICS_DELAY_S)
        await trio.to_thread.run_sync(self._exposition.prepare, abandon_on_cancel=True)

    def figures(self) -> Iterator[Family]:
        """The metrics of the member and of this frontend."""
        yield from self._served.figures()
        yield from self._calls.families(self._served.methods)
        yield from self._checks.families()
        yield gauge("trimaran_client_connections", "Number of client connections.", self.connections)
        yield gauge("trimaran_client_connections_limit", "Maximum number of client connections.", self.connections_max)
        if self._shared is None:
            return
        usage = self._shared.usage
        for name, help, share in (
            ("open_streams", "Number of open calls.", usage.streams),
            ("held_bytes", "Bytes of incomplete requests.", usage.held),
            ("unread_bytes", "Bytes of responses that clients have not read yet.", usage.unread),
        ):
            yield gauge(f"trimaran_client_{name}", help, share.total)
            yield gauge(f"trimaran_client_{name}_limit", f"Maximum: {help[0].lower()}{help[1:]}", share.limit)

    async def _run_queue(self) -> None:
        """Run long work in slices; other tasks run in between."""
        while True:
            self._queued = trio.Event()
            if not self._queue:
                await self._queued.wait()
            while self._queue:
                self._queue.step()
                assert self._shared is not None
                self._shared.flush()
                await trio.lowlevel.checkpoint()

    def _on_queued(self) -> None:
        self._queued.set()

    # ---- deadlines

    def _on_deadline(self) -> None:
        """An entry was added to the wheel: do not sleep beyond it. Cheap: this only moves the scope's deadline."""
        at = self._wheel.next_at()
        if at < self._sleep.deadline:
            self._sleep.deadline = at

    async def _run_deadlines(self) -> None:
        while True:
            with trio.CancelScope(deadline=self._wheel.next_at()) as self._sleep:
                await trio.sleep_forever()
            self._wheel.expire(trio.current_time())
            assert self._shared is not None
            self._shared.flush()


def _files_for_clients() -> int:
    """The number of file descriptors for clients; half of a very small limit."""
    files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return 2**31 if files == resource.RLIM_INFINITY else max(files - FILES_RESERVED, files // 2)


def _peer_name(address: object, listener: Listener) -> str:
    if isinstance(address, tuple):
        host = f"[{address[0]}]" if ":" in str(address[0]) else str(address[0])
        return f"{host}:{address[1]}"
    return f"unix:{listener.path or listener.url}"
