"""One open connection: its socket, the task that reads it, and the function that sends all output.

The socket is non-blocking. A task that produces output also sends it; a writer task exists only while the socket is
full. If received data completes several calls, the reader sends the next requests of their tasks together. If there is
only one call at a time, its own task reads the socket (`wait`), and the reader is parked. That saves a task switch
for each call. A supervising task ensures that the reader is not parked for long without another reader, and that
PING acknowledgements are sent.

Invariants
* Only one task waits for the socket to be readable: the reader, or a caller while the reader is parked (`_parked`,
  `_borrowed`).
* `flush` never raises and never blocks: a socket error marks the link as broken and wakes the reader, which cleans up.
* While output waits for the socket (`_unsent`), nothing else is written, so the order of bytes is kept.
* The socket is closed when all tasks that may wait for it have stopped: by `run`, or by a caller that runs longer.
"""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final, Protocol

import anyio
import anyio.lowlevel

from trimaran.platforms import IS_WINDOWS
from trimaran_client.life.tasks import Tasks
from trimaran_client.process.system import SYSTEM
from trimaran_client.remote.deadlines import Deadlines
from trimaran_client.remote.grpc import Head
from trimaran_client.remote.receiving import reader_of
from trimaran_h2.client import ClientConnection
from trimaran_h2.client_stream import ClientStream, Ending
from trimaran_support.dial_errors import describe_error
from trimaran_support.readiness import wait_ready
from trimaran_support.tls_files import TlsPipe

#: The maximum number of writes in one flush; the writer task sends the rest.
FLUSH_ROUNDS_MAX: Final = 4
#: How long a PING acknowledgement may wait to be sent with other output, and a parked reader for the next caller.
DELAY_S: Final = 0.01


class WaitingCall(Protocol):
    """A call with a waiting task. `event`, if there is one, is set when it is `done`."""

    done: bool
    event: anyio.Event | None


class ServerLink:
    """One connection. `run` runs until it ends; the other methods can be called from any task of the same loop.

    Attributes:
        deadlines: the deadlines of its calls.
        received_at: when data last arrived.
        woken: the number of calls completed by the last received data, if they have a waiting task.
        ready: set when the server has sent its settings, or the link is lost.
        gone: set when no new call can be made.
        replaced: set when its channel has moved to a new link although this one works. Its streams should follow.
        closed: set when all tasks have ended and the socket is closed.
    """

    __slots__ = (
        "_armed",
        "_attention",
        "_borrowed",
        "_broken",
        "_gathering",
        "_keepalive_interval_s",
        "_keepalive_timeout_s",
        "_parked",
        "_reader",
        "_reply",
        "_scope",
        "_socket",
        "_surviving",
        "_tasks",
        "_tls",
        "_unsent",
        "closed",
        "connection",
        "deadlines",
        "gone",
        "lost",
        "ready",
        "received_at",
        "replaced",
        "sent",
        "woken",
    )

    def __init__(
        self,
        sock: socket.socket,
        tls: TlsPipe | None,
        make_connection: Callable[[Callable[[], None], float], ClientConnection[Head]],
        keepalive_interval_s: float,
        keepalive_timeout_s: float,
    ) -> None:
        self._socket = sock
        self._reader = reader_of(sock)
        self._tls = tls
        self._unsent: memoryview | None = None
        self._gathering = False
        self._parked: anyio.Event | None = None
        self._borrowed = False
        self._armed = False
        self._attention = anyio.Event()
        self.received_at = SYSTEM.boot_time()
        #: While a PING has no reply: set when anything arrives.
        self._reply: anyio.Event | None = None
        self._surviving: list[ClientStream] = []
        self._broken = ""
        self._keepalive_interval_s = keepalive_interval_s
        self._keepalive_timeout_s = keepalive_timeout_s
        self._scope = anyio.CancelScope()
        self._tasks: Tasks | None = None
        self.deadlines: Deadlines = Deadlines()
        self.sent = 0
        self.woken = 0
        self.lost = ""
        self.ready = anyio.Event()
        self.gone = anyio.Event()
        self.replaced = anyio.Event()
        self.closed = anyio.Event()
        self.connection = make_connection(_nothing, SYSTEM.monotonic())

    @property
    def accepting(self) -> bool:
        return self.connection.accepting

    # ---- lifecycle

    async def run(self) -> None:
        """Read until the connection ends, then clean up. Raises only if there is a bug, or if cancelled."""
        try:
            with self._scope:
                async with Tasks(self._scope) as self._tasks:
                    self._tasks.start_soon(self._keep_alive)
                    self._tasks.start_soon(self._attend)
                    self._tasks.start_soon(self.deadlines.run)
                    try:
                        self._end(await self._read())
                    finally:  # accept no call while the other tasks end
                        self._end("the connection's task has ended")
        finally:
            self.closed.set()
            self._close_socket()

    def close(self, reason: str) -> None:
        """Close it now. The server is notified if the socket accepts the data. Not a checkpoint."""
        self.connection.close(reason)
        self._gathering = False
        self.flush()
        self._end(reason)

    def retire(self, reason: str) -> None:
        """Accept no more calls, and close when the running ones have ended. New calls fail with NotSent."""
        self.connection.retire(reason)
        self.gone.set()
        if self.connection.finished:
            self.close(reason)

    def _end(self, reason: str) -> None:
        if self.lost:
            return
        self.lost = self._broken or self.connection.failure or self.connection.goaway_text or reason
        self._gathering = False
        self.connection.lose(self.lost, self.sent)
        self.connection.take_output()
        self._unsent = None
        self.gone.set()
        self.ready.set()
        self._stop_waiting_for_reply()
        self._scope.cancel()
        self._shut_down()  # wakes a caller that reads

    def _shut_down(self) -> None:
        with suppress(OSError):  # no longer connected
            self._socket.shutdown(socket.SHUT_RDWR)
        if IS_WINDOWS and self._socket.fileno() >= 0:  # Winsock does not promise that a shutdown ends a wait
            self._reader.interrupt()

    def _close_socket(self) -> None:
        if self.closed.is_set() and not self._borrowed:
            self._reader.close()

    # ---- reading

    async def _read(self) -> str:
        """The reader's task. Returns the reason why the connection ended."""
        self.flush()
        if self._tls is not None and (reason := self._read_tls() or self._after_chunk()):
            return reason
        connection = self.connection
        while True:
            await self._reader.wait()
            reason = self._read_chunk()
            if self.woken > 1:
                self._gathering = True
                # Twice, because trio runs the tasks of a turn in random order, so some of the woken tasks run after the
                # first checkpoint.
                await anyio.lowlevel.checkpoint()
                await anyio.lowlevel.checkpoint()
                self._gathering = False
            if reason := reason or self._after_chunk():
                return reason
            if self.woken == 1 and not connection.busy:
                await self._park()

    async def _park(self) -> None:
        self._parked = anyio.Event()
        self._arm()
        await self._parked.wait()
        self._parked = None

    async def wait(self, call: WaitingCall) -> None:
        """Wait until the call is `done`. Cancelling only ends the wait, not the call."""
        if self._parked is not None and not self._borrowed and not self._parked.is_set():
            await self._read_for(call)
        if not call.done:
            call.event = event = anyio.Event()
            await event.wait()

    async def _read_for(self, call: WaitingCall) -> None:
        """Read until the call is done, or until there are other calls."""
        self._borrowed = True
        try:
            while not call.done and len(self.connection.streams) < 2:
                await self._reader.wait()
                if self.lost:
                    break
                if reason := self._read_chunk() or self._after_chunk():
                    self._end(reason)
        finally:
            self._borrowed = False
            self._close_socket()
            if self._parked is not None:
                if self.connection.busy:
                    self._parked.set()
                else:
                    self._arm()

    def resume(self) -> None:
        """Wake the parked reader, because a task waits that does not read itself."""
        if self._parked is not None and not self._borrowed:
            self._parked.set()

    def _read_chunk(self) -> str:
        """Process the received data. Returns the reason if the connection has ended, else ""."""
        self.woken = 0
        if (data := self._reader.take()) is None:
            return ""
        if isinstance(data, OSError):
            return f"the connection was lost: {describe_error(data)}"
        if not data:
            return "the server closed the connection"
        self.received_at = SYSTEM.boot_time()
        if self._reply is not None:
            self._stop_waiting_for_reply()
        if self._tls is not None:
            self._tls.feed(data)
            return self._read_tls()
        self.connection.receive(data, SYSTEM.monotonic())
        return ""

    def _read_tls(self) -> str:
        """The same for decrypted TLS data."""
        tls = self._tls
        assert tls is not None
        if plain := tls.read():
            self.connection.receive(plain, SYSTEM.monotonic())
        if tls.failure is not None:
            return describe_error(tls.failure)
        return "the server closed the connection" if tls.closed else ""

    def _after_chunk(self) -> str:
        connection = self.connection
        self.flush()
        if connection.late:
            self._arm()
        if not connection.accepting:
            self.gone.set()
            if connection.finished:
                return connection.failure or connection.goaway_text
        elif connection.established and not self.ready.is_set():
            self.ready.set()
        return ""

    def _arm(self) -> None:
        if not self._armed:
            self._armed = True
            self._attention.set()

    async def _attend(self) -> None:
        """Runs shortly after `_arm`: sends delayed acknowledgements, and wakes the reader if no caller reads."""
        while True:
            await self._attention.wait()
            await anyio.sleep(DELAY_S)
            self._attention = anyio.Event()
            self._armed = False
            if self.connection.late:
                self.flush(late=True)
            self.resume()

    # ---- sending

    def flush(self, *, late: bool = False) -> None:
        """Send the collected output as one write. If the socket is full, a writer task sends the rest.

        `late` also sends output that may be delayed, even if there is no other.
        """
        if self._gathering or self._unsent is not None:
            return
        connection = self.connection
        for _ in range(FLUSH_ROUNDS_MAX):
            if not (connection.out or (late and connection.late)):
                return
            data = connection.take_output()
            if self._broken or self.lost:
                return
            size = len(data)
            try:
                if self._tls is not None:
                    data = self._tls.send(data)
                taken = self._socket.send(data)
            except BlockingIOError:
                taken = 0
            except ssl.SSLError as error:
                self._break(describe_error(error))
                return
            except OSError as error:
                self._break(f"the connection was lost: {describe_error(error)}")
                return
            if taken:
                self.sent += size
            if taken < len(data):
                self._keep(memoryview(data)[taken:], 0 if taken else size)
                return
            if connection.ready:
                connection.pump()
        if connection.out:
            self._keep(memoryview(b""), 0)

    def _keep(self, unsent: memoryview, size: int) -> None:
        self._unsent = unsent
        if self._tasks is not None:
            self._tasks.start_soon(self._write, size)

    async def _write(self, size: int) -> None:
        """Runs while the socket is full. `size` bytes of output count as sent when the next write succeeds."""
        while self._unsent is not None:
            try:
                await wait_ready(self._socket, is_write=True)
            except anyio.ClosedResourceError:
                continue  # `wake` interrupts every task that waits for the socket
            except OSError as error:
                self._unsent = None
                self._break(describe_error(error))
            unsent = self._unsent
            if unsent is None:
                return
            try:
                taken = self._socket.send(unsent) if unsent else 0
            except BlockingIOError:
                continue
            except OSError as error:
                self._unsent = None
                self._break(f"the connection was lost: {describe_error(error)}")
                return
            self.sent += size
            size = 0
            self._unsent = unsent[taken:]
            if not self._unsent:
                self._unsent = None
                self.connection.pump()
                self.flush()
                return

    def _break(self, reason: str) -> None:
        """Sending is no longer possible.

        The reader reads the remaining data, which may have the server's reason, and cleans up.
        """
        self._broken = reason
        self.connection.accepting = False
        self.gone.set()
        self._shut_down()

    def cancel(self, stream: ClientStream) -> None:
        """Cancel the stream."""
        self.connection.cancel(stream)
        self.flush()
        if self.connection.finished:
            self._end("")

    # ---- keepalive

    def wake(self) -> None:
        """Make a caller that reads check whether its call is done."""
        if self._borrowed:
            self._reader.interrupt()

    @property
    def is_silent(self) -> bool:
        """Whether nothing has arrived for the keepalive interval, so that the connection may be dead."""
        return SYSTEM.boot_time() - self.received_at >= self._keepalive_interval_s

    async def responds(self, timeout_s: float) -> bool:
        """Whether anything arrives in time, after a PING. Only for a silent link, which keeps within etcd's limits."""
        if (reply := self._reply) is None:
            reply = self._reply = anyio.Event()
            self.connection.ping()
            self.flush()
        self.resume()
        with anyio.move_on_after(timeout_s):
            await reply.wait()
        return reply.is_set() and not self.lost

    def _stop_waiting_for_reply(self) -> None:
        if self._reply is not None:
            self._reply.set()
            self._reply = None

    def survive_ping_timeout(self, stream: ClientStream) -> None:
        """The stream's owner decides how long a response is worth waiting for."""
        self._surviving = [each for each in self._surviving if each.id in self.connection.streams] + [stream]

    async def _keep_alive(self) -> None:
        """Give up the link if it is silent during a call, and a PING gets no reply."""
        interval_s, timeout_s = self._keepalive_interval_s, self._keepalive_timeout_s
        while not (self.is_silent and self.connection.busy) or await self.responds(timeout_s):
            left_s = self.received_at + interval_s - SYSTEM.boot_time()
            await anyio.sleep(interval_s if self.is_silent else max(left_s, DELAY_S))
        self._give_up(f"the server did not acknowledge a PING within {timeout_s:g} s")

    def _give_up(self, reason: str) -> None:
        streams = list(self.connection.streams.values())
        others = [stream for stream in streams if stream not in self._surviving]
        if len(others) == len(streams):
            self._end(reason)
            return
        self.retire(reason)
        self.lose_streams(others, reason)

    def lose_streams(self, streams: Iterable[ClientStream], reason: str) -> None:
        """End those that are still open, as if the connection were lost."""
        for stream in streams:
            if self.connection.streams.get(stream.id) is stream:
                self.cancel(stream)
                stream.on_lost(Ending(reason))
        self.wake()


def _nothing() -> None:
    """Does nothing, because output is sent at the end of each step anyway."""
