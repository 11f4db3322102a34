"""The I/O of one accepted connection: its non-blocking socket, TLS, and the choice between HTTP/2 and HTTP/1.1.

Never waits: poll.py reports when the socket is readable, and, after it was full, when it is writable again. Code that
produces output sends it immediately.

Invariants
* `flush` never raises and never blocks. After a socket error it marks the connection as broken and makes the socket
  readable, so that the reader ends it.
* While output waits for the socket (`_unsent`), nothing else is written, so bytes stay in order.
* Reading pauses while `out_bytes_max` or more waits for the socket. Output that waits for a flow control window does
  not pause it, because the necessary WINDOW_UPDATE must be read.
* While a step of the TLS handshake is with handshakes.py (`_is_shaking`), nothing is read, and the TLS object is not used.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from math import inf
from typing import Final

import trio

from trimaran.hooks.activity import OpenConnection
from trimaran_etcd.call import CallSession
from trimaran_etcd.client_tls import ClientPipe, describe_tls_error
from trimaran_etcd.context import CallContext
from trimaran_etcd.gateway.site import Site, Sites
from trimaran_etcd.grpc import RequestHead
from trimaran_etcd.h2.connection import Connection, Limits
from trimaran_etcd.h2.shared_limits import SharedUsage
from trimaran_etcd.handshakes import Handshakes
from trimaran_etcd.http1 import Http1Connection
from trimaran_etcd.listeners import Serves
from trimaran_etcd.options import EtcdOptions
from trimaran_etcd.poll import READ, WRITE, Poll
from trimaran_etcd.timeouts import Wait, timeouts_s
from trimaran_h2.connection import Piece
from trimaran_h2.frames import PREFACE, ErrorCode, ping_frame
from trimaran_h2.headers import Fields
from trimaran_support.certificate_names import subject_of

#: Size of one read. A larger one makes the loop's turn longer (it can hold a thousand small requests); a smaller one
#: slows uploads.
READ_BYTES: Final = 32 * 1024
#: The first byte of a TLS connection (RFC 8446 5.1); no HTTP request begins with it.
TLS_HANDSHAKE: Final = 22
#: How often a flush continues with one connection while its socket accepts everything. The writer sends the rest.
FLUSH_ROUNDS_MAX: Final = 4
#: Output with longer pieces on average is not joined before sending, because copying costs more than a system call with
#: several pieces. So the pieces never exceed the limit of one call (IOV_MAX).
PIECE_BYTES_MIN: Final = 4096
#: While calls wait for memory, stalled clients are looked for at this interval.
EVICTION_INTERVAL_S: Final = 0.25
#: Far below any client's timeout for a ping.
ACK_WAIT_S: Final = 0.1
_ACK_START: Final = ping_frame(bytes(8), ack=True)[:-8]
#: A first line that is not an HTTP/1 request line. etcd also closes the connection then.
_FOREIGN_LINE: Final = re.compile(rb"(?![^ \n]+ [^ \n]+ HTTP/1\.[0-9]\r?\n)[^\n]*\n")
#: The waits of an HTTP/2 connection that any complete frame ends. A constant, because every read checks it.
_ENDED_BY_INPUT: Final[tuple[Wait, ...]] = (Wait.HANDSHAKE, Wait.HEADERS, Wait.PING)


class HeldAcks:
    """The connections whose acknowledgement of a ping waits for other output, for at most ACK_WAIT_S.

    Go clients send a ping with most requests. An immediate acknowledgement would double the writes of a member whose
    responses wait for its peers.
    """

    def __init__(self, calls: CallContext) -> None:
        self.tick = 0
        self._calls = calls
        self._wires: dict[ClientWire, None] = {}

    def add(self, wire: ClientWire) -> None:
        self._wires[wire] = None
        if not self.tick:
            self._calls.set_deadline(self, ACK_WAIT_S)

    def expire(self, now: float) -> None:  # noqa: ARG002 - the wheel's protocol
        while self._wires:
            self._wires.popitem()[0].release_ack()


class FrontendState:
    """The data shared by the connections of one frontend."""

    __slots__ = (
        "_queued",
        "calls",
        "dirty",
        "handshakes",
        "held_acks",
        "limits",
        "limits_for_any_pings",
        "on_end",
        "parse",
        "poll",
        "sites",
        "tick",
        "timeouts_s",
        "usage",
        "wheel",
    )

    def __init__(
        self,
        calls: CallContext,
        options: EtcdOptions,
        parse: Callable[[Fields], RequestHead],
        poll: Poll,
        on_end: Callable[[ClientWire], None],
        sites: Sites,
        handshakes: Handshakes,
    ) -> None:
        self.handshakes = handshakes
        self.calls = calls
        self.wheel = calls.wheel
        self.held_acks = HeldAcks(calls)
        self.timeouts_s = timeouts_s(options)
        self.limits: Limits = options.connection_limits()
        self.limits_for_any_pings: Limits = replace(self.limits, ping_interval_min_s=0.0)
        self.usage = SharedUsage(options.common, calls.clock)
        self.parse = parse
        self.poll = poll
        self.on_end = on_end
        self.sites = sites
        self.dirty: list[ClientWire] = []
        self.tick = 0
        self._queued = False

    def flush(self) -> None:
        """Send the collected output of every connection. Called at the end of a turn."""
        usage = self.usage
        if usage.needs_eviction:
            self._evict_stalled()
        dirty = self.dirty
        while dirty:
            dirty.pop().flush()
        if usage.reads.waiting or usage.range_streams.waiting:
            self._serve_waiting()

    def _evict_stalled(self) -> None:
        self.usage.evict_stalled(trio.current_time())
        if self.usage.needs_eviction and not self.tick:
            self.calls.set_deadline(self, EVICTION_INTERVAL_S)  # a `flush` follows, even if no client sends anything

    def _serve_waiting(self) -> None:
        """Waiting calls start from the queue, so that other work runs in between."""
        if not self.tick:
            self.calls.set_deadline(self, EVICTION_INTERVAL_S)
        if not self._queued and (self.usage.reads.due or self.usage.range_streams.due):
            self._queued = True
            self.calls.queue.add(self)

    def run_slice(self) -> bool:
        """Start waiting calls. The `flush` that follows queues this again if more are due."""
        self._queued = False
        self.usage.reads.start_next()
        self.usage.range_streams.start_next()
        return False

    def expire(self, now: float) -> None:
        """Evict stalled clients if calls are still waiting. The `flush` that follows sets the timer again."""
        if self.usage.reads.waiting or self.usage.range_streams.waiting:
            self.usage.evict_stalled(now)

    def schedule(self, wire: ClientWire, at: float) -> None:
        self.wheel.add(wire, at)
        self.calls.on_deadline()


class ClientWire:
    """One connection, from `start` to `end`."""

    __slots__ = (
        "_broken",
        "_common_name",
        "_ended",
        "_half_closed",
        "_has_begun",
        "_held_ack",
        "_http1",
        "_http1_seen",
        "_is_shaking",
        "_may_be_plain",
        "_opened_at",
        "_paused",
        "_read_at",
        "_serves",
        "_shared",
        "_sniffed",
        "_socket",
        "_tls",
        "_unsent",
        "_waiting",
        "_watched",
        "_wrote_at",
        "http2",
        "peer",
        "tick",
        "used_s",
    )

    def __init__(
        self,
        shared: FrontendState,
        accepted: socket.socket,
        peer: str,
        tls: ClientPipe | None,
        serves: Serves,
        may_be_plain: bool = False,
    ) -> None:
        """`may_be_plain`: both TLS and plain connections are accepted; the first byte shows which it is."""
        self._shared = shared
        self._serves = serves
        self._socket = accepted
        self._tls = tls
        self._may_be_plain = may_be_plain
        self.peer = peer
        self.http2: Connection[RequestHead] | None = None
        self._http1: Http1Connection | None = None
        self._http1_seen = (0, "head")
        self._common_name = ""
        self._sniffed = self._held_ack = b""
        self._unsent: Sequence[Piece] | None = None
        self._is_shaking = False
        #: Whether the member has responded to the client's TLS hello.
        self._has_begun = False
        self.used_s = 0.0
        self._watched = 0
        self._paused = False
        self._broken = False
        self._ended = False
        self._half_closed = False
        self._opened_at = self._read_at = self._wrote_at = trio.current_time()
        self._waiting = Wait.HANDSHAKE
        self.tick = 0

    # ---- start and end

    def start(self) -> None:
        self._wait_for(Wait.HANDSHAKE, self._read_at)
        self._watch()

    def end(self) -> None:
        """Close the socket, and notify all waiting calls. Later calls do nothing."""
        if self._ended:
            return
        shared = self._shared
        self._ended = self._broken = True
        self._watch()
        shared.wheel.remove(self)
        shared.handshakes.remove(self)
        self._unsent = None
        self._socket.close()
        self._lose_calls()
        shared.on_end(self)
        shared.flush()

    def close_if_revoked(self) -> None:
        """Then nothing more is read or sent, and its calls are cancelled. May be called during the member's turn."""
        revocation = None if self._tls is None or self._broken else self._tls.revocation
        if revocation is not None and (reason := revocation()):
            self._shared.calls.log.warning("client_revoked", peer=self.peer, name=self._common_name, reason=reason)
            self._break()
            self._lose_calls()

    def _lose_calls(self) -> None:
        if self.http2 is not None:
            self.http2.lose_streams()
            self.http2.out.clear()
        if self._http1 is not None:
            self._http1.lose()

    def _watch(self) -> None:
        """Update the events that the poll watches."""
        if self._paused and (self._broken or not self._must_pause):
            self._paused = False
        events = 0
        if not self._ended:
            if self._broken or not (self._paused or self._is_shaking):
                events = READ
            if (self._unsent is not None or self._has_more) and not self._broken:
                events |= WRITE
        if events != self._watched:
            self._shared.poll.watch(self._socket, self, self._watched, events)
            self._watched = events

    def _fail(self, error: Exception) -> None:
        """An exception of one connection must not affect another."""
        self._shared.calls.log.error("connection_failed", peer=self.peer, exc_info=error)
        self.end()

    # ---- reading

    def on_readable(self) -> None:
        if self._ended:
            return
        try:
            if self._broken or not self._read():
                self.end()
        except Exception as error:  # noqa: BLE001, RUF100
            self._fail(error)

    def _read(self) -> bool:
        """Read one piece of input. False if there will be no more."""
        try:
            data = self._socket.recv(READ_BYTES)
        except BlockingIOError:
            return True
        except OSError:
            return False
        if not data:
            return False
        if self._half_closed:
            return True  # only waiting for the client to close the connection; a timer limits that
        now = self._read_at = trio.current_time()
        if self._may_be_plain:
            self._may_be_plain = False
            if data[0] != TLS_HANDSHAKE:
                self._tls = None
        http2 = self.http2
        progress_before, stream_before = (-1, -1) if http2 is None else (http2.progress, http2.last_stream_id)
        tls = self._tls
        if tls is not None:
            tls.feed(data)
            if not tls.ready:
                self._queue_step()
                return True
            if not self._receive_tls(tls, "", now):
                return False
        elif http2 is not None:
            http2.receive(data, now)
        else:
            self._first(data, now)
        # Control frames alone can go with the responses of this turn.
        if http2 is None or http2.progress != progress_before:
            self._shared.flush()
        elif http2.last_stream_id != stream_before:
            self._hold_ack(http2)
        self._after_read(now)
        self._pause_if_full()
        return True

    def _pause_if_full(self) -> None:
        if self._must_pause and not self._broken:
            self._paused = True
            self._watch()

    def _hold_ack(self, http2: Connection[RequestHead]) -> None:
        """A request has arrived. If the only output acknowledges a ping, it can go with the response."""
        ack = http2.out[0] if len(http2.out) == 1 and not self._held_ack else None
        if isinstance(ack, bytes) and ack.startswith(_ACK_START):
            self._held_ack = ack
            http2.out.clear()
            http2.out_bytes -= len(ack)
            self._shared.held_acks.add(self)

    def release_ack(self) -> None:
        ack, self._held_ack = self._held_ack, b""
        if ack and self.http2 is not None and not self.http2.failed and not self._broken:
            self.http2.write(ack)
            self.http2.out.insert(0, self.http2.out.pop())  # before the acknowledgements of later pings

    @property
    def _must_pause(self) -> bool:
        """Whether to stop reading, because too much output or input is waiting."""
        http1, http2 = self._http1, self.http2
        if self._unsent is None and (http1 is None or not http1.full):
            return False
        return http2 is None or not http2.can_write

    @property
    def _has_more(self) -> bool:
        """Whether HTTP/1.1 input is left after one turn. Other connections get their turn first."""
        return self._http1 is not None and self._http1.more and not self._half_closed

    def _receive_tls(self, tls: ClientPipe, refused: str, now: float) -> bool:
        """Pass on the plaintext, and send TLS's own messages. False if the connection must end."""
        plain = b""
        if tls.ready and not refused:
            plain = tls.read()
        if output := tls.take_output():
            self._has_begun = True
            self._send(output)
        if plain:
            if self.http2 is not None:
                self.http2.receive(plain, now)
            else:
                self._first(plain, now)
        if tls.failure is not None:
            refused = describe_tls_error(tls.failure)
        if refused:
            self._shared.calls.log.warning("tls_failed", peer=self.peer, reason=refused)
        elif not tls.closed:
            return True
        self._shared.flush()
        return False

    @property
    def _site(self) -> Site:
        sites, tls = self._shared.sites, self._tls
        if tls is not None and tls.has_withheld_certificate:
            return sites.public_probes if self._serves is Serves.METRICS else sites.public
        if self._serves is Serves.METRICS:
            return sites.probes
        return sites.plain if tls is None else sites.secure

    @property
    def _limits(self) -> Limits:
        """On a TLS port that also serves HTTP, etcd uses Go's HTTP/2 server, which has no minimum time between pings.

        Source: etcd server/embed/serve.go (grpcHandlerFunc). The budget of control frames still stops a flood.
        """
        if self._tls is not None and self._serves is Serves.ALL:
            return self._shared.limits_for_any_pings
        return self._shared.limits

    def _first(self, data: bytes, now: float) -> None:
        """Find out the protocol from the first bytes: HTTP/2's preface is not a valid HTTP/1.1 request."""
        if self._http1 is not None:
            self._http1.receive(data, now)
            return
        data = self._sniffed + data
        if not data.startswith(PREFACE[: len(data)]):
            shared = self._shared
            self._sniffed = b""
            if self._serves is Serves.GRPC or _FOREIGN_LINE.match(data):
                self._break()  # HTTP has its own ports; other clients would not understand a response
                return
            self._http1 = http1 = Http1Connection(
                self._site,
                shared.usage,
                self._on_output,
                self.peer,
                self._common_name,
            )
            http1.receive(data, now)
        elif len(data) < len(PREFACE):
            self._sniffed = data
        elif self._serves in (Serves.HTTP, Serves.METRICS):
            self._break()  # this port does not serve gRPC
        else:
            self._sniffed = b""
            shared = self._shared
            site = None if self._serves is Serves.GRPC else self._site
            session = CallSession(shared.calls, self.peer, self._common_name, site)
            self.http2 = Connection(self._limits, shared.parse, session.accept, self._on_output, now, shared.usage)
            self.http2.receive(data, now)

    def _after_read(self, now: float) -> None:
        """Update timers and check for the end, after a read."""
        http2 = self.http2
        if http2 is None:
            if self._http1 is not None:
                self._arm_http1(self._http1, now)
            return
        if http2.finished:
            self._half_close()
        elif http2.block_open:
            if self._waiting in (Wait.HANDSHAKE, Wait.KEEPALIVE, Wait.PING):
                self._wait_for(Wait.HEADERS, now)
        elif self._waiting in _ENDED_BY_INPUT and http2.established:
            self._arm_keepalive()

    def _arm_http1(self, http1: Http1Connection, now: float) -> None:
        """The timeout starts when the current phase begins; single bytes in between do not extend it."""
        seen = (http1.requests, http1.phase)
        if self._unsent is not None or self._half_closed or seen == self._http1_seen:
            return
        self._http1_seen = seen
        self._wait_for(Wait(http1.phase), now)

    # ---- the TLS handshake

    def _queue_step(self) -> None:
        self._is_shaking = True
        self._watch()
        self._shared.handshakes.add(self, has_begun=self._has_begun)

    def before_step(self) -> ClientPipe | None:
        if not self._has_begun and self._client_has_closed():
            self.end()
        return None if self._broken else self._tls

    def _client_has_closed(self) -> bool:
        try:
            return not self._socket.recv(1, socket.MSG_PEEK)
        except OSError as error:
            return not isinstance(error, BlockingIOError)

    def after_step(self, error: Exception | None) -> None:
        self._is_shaking = False
        if self._broken:
            return
        if error is not None:
            self._fail(error)
            return
        try:
            if not self._continue_after_step():
                self.end()
        except Exception as failure:  # noqa: BLE001, RUF100
            self._fail(failure)

    def _continue_after_step(self) -> bool:
        """False if the connection must end. The first requests may have arrived with the end of the handshake."""
        tls = self._tls
        assert tls is not None
        refused = ""
        if tls.ready:
            self._common_name = subject_of(tls.certificate)
            refused = tls.refusal()
        now = trio.current_time()
        if not self._receive_tls(tls, refused, now):
            return False
        self._shared.flush()
        self._after_read(now)
        self._pause_if_full()
        self._watch()
        return True

    # ---- sending

    def _on_output(self) -> None:
        self._shared.dirty.append(self)

    def flush(self) -> None:
        """Send the HTTP/2 connection's output now, in one write. The rest is sent when the socket is writable."""
        http2 = self.http2
        if http2 is None:
            if self._http1 is not None:
                self._flush_http1(self._http1)
            return
        http2.count_streams()
        if self._unsent is not None:
            if http2.failed and self._waiting is not Wait.LINGER:  # the client may never read the rest
                self._linger()
            return
        for _ in range(FLUSH_ROUNDS_MAX):
            if not http2.out or self._broken:
                break
            if not self._send(*self._taken(http2)):
                break
            http2.out_bytes = 0
            if not http2.has_pending_work:
                break
            http2.pump()
        if http2.out and self._unsent is None and not self._broken:
            self._unsent = ()
            self._start_writing()
        if http2.finished:
            self._half_close()

    def _flush_http1(self, http1: Http1Connection) -> None:
        if self._broken:
            return
        if http1.failed:
            self._break()
            return
        for _ in range(FLUSH_ROUNDS_MAX):
            if self._unsent is not None or not http1.out:
                break
            data = b"".join(http1.out)
            http1.out.clear()
            http1.out_bytes = 0
            if self._send(self._sealed(data)):
                http1.on_sent()
        if http1.out and self._unsent is None:  # there is more output than one turn may send
            self._on_output()
            self._unsent = ()
            self._start_writing()
        if http1.finished:
            self._half_close()
        else:
            self._arm_http1(http1, trio.current_time())
        self._watch()

    def _sealed(self, data: bytes) -> bytes:
        return data if self._tls is None else self._tls.send(data)

    def _taken(self, http2: Connection[RequestHead]) -> Sequence[Piece]:
        """The collected output for the socket: long pieces unchanged, short ones joined."""
        if self._held_ack:
            self.release_ack()
        if http2.table_size_pending:
            http2.announce_table_size()
        out = http2.out
        if self._tls is None and http2.out_bytes > PIECE_BYTES_MIN * len(out):
            http2.out = []
            return out
        data = b"".join(out)
        out.clear()
        return (self._sealed(data),)

    def _send(self, *pieces: Piece) -> bool:
        """Try to send. True if everything was sent; otherwise the rest is kept until the socket is writable."""
        if self._broken or not any(pieces):
            return True
        if self._unsent is not None:
            self._keep_unsent((b"".join((*self._unsent, *pieces)),))
            return False
        try:
            sent = self._offer(pieces)
        except BlockingIOError:
            sent = 0
        except OSError:
            self._break()
            return True
        unsent = _rest(pieces, sent)
        if not unsent:
            return True
        self._keep_unsent(unsent)
        self._wrote_at = trio.current_time()
        self._start_writing()
        return False

    def _offer(self, pieces: Sequence[Piece]) -> int:
        """Returns how many bytes the socket has accepted."""
        return self._socket.send(pieces[0]) if len(pieces) == 1 else self._socket.sendmsg(pieces)

    def _keep_unsent(self, unsent: Sequence[Piece] | None) -> None:
        self._unsent = unsent
        noting = self.http2 or self._http1
        if noting is not None:
            noting.note_unsent(sum(map(len, unsent or ())))

    def _start_writing(self) -> None:
        """The socket is full, or the connection has used its share of a turn: wait until the socket is writable."""
        if self._waiting is not Wait.LINGER:
            self._wait_for(Wait.WRITE, trio.current_time())
        self._watch()

    def on_writable(self) -> None:
        if self._broken:
            return
        try:
            for _ in range(FLUSH_ROUNDS_MAX):
                if not self._write_some():
                    break
            if self._http1 is not None and self._has_more:
                self._http1.proceed(trio.current_time())
                self._shared.flush()
        except Exception as error:  # noqa: BLE001, RUF100
            self._fail(error)
            return
        self._watch()

    def _write_some(self) -> bool:
        """Send waiting output. False if the socket accepts no more, or nothing is left."""
        unsent = self._unsent
        http2 = self.http2
        if unsent is None or self._broken:
            return False
        try:
            sent = self._offer(unsent) if unsent else 0
        except BlockingIOError:
            return False
        except OSError:
            self._break()
            return False
        self._wrote_at = trio.current_time()
        noting = http2 or self._http1
        if noting is not None:
            noting.note_moved(sent)
        unsent = _rest(unsent, sent)
        if unsent:
            self._keep_unsent(unsent)
            return False
        if http2 is None:
            self._write_more_http1()
            return True
        # Everything sent is subtracted in one step: `out` now has exactly the output collected since then.
        http2.out_bytes = sum(map(len, http2.out))
        if http2.has_pending_work:
            http2.pump()
        if http2.out:
            self._keep_unsent(self._taken(http2))
        else:
            self._all_sent()
        return True

    def _write_more_http1(self) -> None:
        http1 = self._http1
        if http1 is not None and not http1.out:
            http1.on_sent()  # a waiting stream continues
        if http1 is not None and http1.out:
            data = b"".join(http1.out)
            http1.out.clear()
            http1.out_bytes = 0
            self._keep_unsent((self._sealed(data),))
        else:
            self._all_sent()

    def _all_sent(self) -> None:
        self._keep_unsent(None)
        if self._http1 is not None:
            self._http1_seen = (-1, "")  # the timer was for writing
            self._flush_http1(self._http1)
        elif self.http2 is not None and self.http2.finished:
            self._half_close()
        else:
            self._arm_keepalive()

    # ---- ends and timers

    def _break(self) -> None:
        """The socket cannot be used any more. This makes it readable, so that the reader ends the connection."""
        self._broken = True
        self._watch()
        with suppress(OSError):  # no longer connected: the reader notices that too
            self._socket.shutdown(socket.SHUT_RDWR)

    def _half_close(self) -> None:
        """All output is complete. Close the sending side once it is sent, and give the client a moment to close its
        own.

        Closing both directions would reset the connection, and the client might lose the GOAWAY with the reason.
        """
        if self._half_closed or self._unsent is not None or self._broken:
            return
        if self.http2 is not None and self.http2.out:
            return
        if self._http1 is not None and self._http1.out:
            return
        self._half_closed = True
        if self.http2 is not None and self.http2.failure:
            self._shared.calls.log.info("connection_ended", peer=self.peer, reason=self.http2.failure)
        try:
            self._socket.shutdown(socket.SHUT_WR)
        except OSError:
            self._break()
            return
        self._linger()

    def _linger(self) -> None:
        """End the connection after this time, whatever the client does."""
        self._wait_for(Wait.LINGER, trio.current_time())

    @property
    def idle_since(self) -> float:
        """When the client last sent something; infinity while it has an open call, or was sent GOAWAY."""
        http1, http2 = self._http1, self.http2
        if self._broken or self._half_closed or (http2 is not None and (http2.streams or http2.draining)):
            return float("inf")
        if http1 is not None and http1.phase == "call":
            return float("inf")
        return self._read_at

    def describe(self) -> OpenConnection:
        http1, http2, now = self._http1, self.http2, trio.current_time()
        protocol, calls, unread_bytes = "", 0, 0
        if http2 is not None:
            protocol, calls, unread_bytes = "h2", len(http2.streams), http2.unread_bytes
        elif http1 is not None:
            protocol, calls, unread_bytes = "http/1.1", int(http1.phase == "call"), http1.unread_bytes
        age_s, idle_s, is_tls = now - self._opened_at, now - self._read_at, self._tls is not None
        address = getattr(self.peer, "label", self.peer)
        return OpenConnection(address, self._common_name, protocol, is_tls, age_s, idle_s, calls, unread_bytes)

    def _wait_for(self, wait: Wait, since: float) -> None:
        """Replace the connection's timer."""
        self._waiting = wait
        timeout_s = self._shared.timeouts_s[wait]
        if timeout_s == inf:
            self._shared.wheel.remove(self)
        else:
            self._shared.schedule(self, since + timeout_s)

    def _arm_keepalive(self) -> None:
        self._wait_for(Wait.KEEPALIVE, self._read_at)

    def expire(self, now: float) -> None:
        """The timer has expired. Reads and writes do not move it, so the wait may have to be extended."""
        wait, http2 = self._waiting, self.http2
        timeout_s = self._shared.timeouts_s[wait]
        if wait is Wait.KEEPALIVE and http2 is not None:
            if now < self._read_at + timeout_s:
                self._arm_keepalive()
                return
            http2.ping()
            self._wait_for(Wait.PING, now)
        elif wait is Wait.WRITE and now < self._wrote_at + timeout_s:
            self._wait_for(Wait.WRITE, self._wrote_at)
        elif wait is Wait.HEADERS and http2 is not None and not http2.block_open:
            self._arm_keepalive()
        elif wait is Wait.DRAIN and http2 is not None:
            http2.drain_final()
            self._arm_keepalive()
        else:
            if wait is not Wait.LINGER:
                self._shared.calls.log.info("connection_timed_out", peer=self.peer, waited_for=wait.value)
            self._break()

    def drain(self) -> None:
        """Start a graceful shutdown: GOAWAY, then a second one, then wait for the open streams."""
        http2 = self.http2
        if http2 is None:
            if self._http1 is None:
                self._break()
            else:
                self._http1.drain()
            return
        http2.drain()
        if self._unsent is None:
            self._wait_for(Wait.DRAIN, trio.current_time())

    def abort(self, reason: str = "shutting down") -> None:
        """End the connection now. The client is notified if the socket accepts the message immediately."""
        if self.http2 is not None:
            self.http2.fail(ErrorCode.NO_ERROR, reason)
            self.flush()
        self._break()


def _rest(pieces: Sequence[Piece], sent: int) -> Sequence[Piece]:
    """The remaining pieces after `sent` bytes."""
    for at, piece in enumerate(pieces):
        if sent < len(piece):
            return (memoryview(piece)[sent:], *pieces[at + 1 :])
        sent -= len(piece)
    return ()
