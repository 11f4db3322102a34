"""A network between members that the test controls: each ordered pair is a link to cut, silence, slow down or break.

Owns a listener in front of each member's peer port, and decides what happens to the bytes. Members advertise the
proxy's address. The proxy reads the sender's name from the greeting, which is not encrypted on plain TCP. Messages
travel only from the dialing side, so the link from A to B is the connections that A dials to B: cutting it stops only
A's messages.
Runs asyncio on a thread of its own, so that the test itself never delays a packet.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import Future
from dataclasses import dataclass, field
from enum import Enum
from typing import TypeVar

from trimaran.runtime.links.greeting import Purpose, decode_greeting
from trimaran_support.framing import PREFACE

T = TypeVar("T")

_LENGTH_BYTES = 4
_READ_BYTES = 64 * 1024
_DRAIN_BYTES = 256 * 1024


class Rule(Enum):
    OPEN = "open"
    REFUSED = "refused"  # connections are reset, new ones too: as if the process were gone
    SILENT = "silent"  # no bytes pass, without an error: as if a cable were cut


@dataclass
class Policy:
    """What happens to the bytes of one link."""

    rule: Rule = Rule.OPEN
    delay_s: float = 0.0
    #: Break one stream with a snapshot after this many bytes. Happens once.
    snapshot_bytes_max: int | None = None


@dataclass(eq=False)
class _Connection:
    sender: str
    target: str
    purpose: Purpose
    writers: list[asyncio.StreamWriter]
    carried_bytes: int = 0

    def abort(self) -> None:
        for writer in self.writers:
            writer.transport.abort()


@dataclass
class _Gate:
    """One member's proxy: its own port, and the member's port behind it."""

    name: str
    port: int
    target_port: int
    server: asyncio.Server | None = field(default=None, repr=False)


class Network:
    """A context manager. Methods may be called from any thread, and have taken effect when they return."""

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="proxy", daemon=True)
        self._gates: dict[str, _Gate] = {}
        self._names: dict[int, str] = {}
        self._policies: dict[tuple[str, str], Policy] = {}
        self._connections: set[_Connection] = set()
        self._tasks: set[asyncio.Task[None]] = set()
        self._changed = asyncio.Event()
        #: Number of snapshot streams that a policy has broken, so that a test can wait for it.
        self.snapshots_broken = 0

    def __enter__(self) -> Network:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._run(self._close)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def add(self, name: str, target_port: int) -> int:
        """Put a proxy in front of a member's peer port; returns the port to advertise."""

        async def listen() -> int:
            gate = _Gate(name, 0, target_port)
            server = await asyncio.start_server(lambda r, w: self._accepted(gate, r, w), "127.0.0.1", 0)
            gate.server, gate.port = server, server.sockets[0].getsockname()[1]
            self._gates[name] = gate
            return gate.port

        return self._run(listen)

    def know(self, member_id: int, name: str) -> None:
        """Tell the proxy that `member_id` in a greeting is the member `name`. Links of unknown members are open."""
        self._names[member_id] = name

    def set(self, senders: Iterable[str], targets: Iterable[str], policy: Policy) -> None:
        """Set the policy of the links from each sender to each target."""
        pairs = [(sender, target) for sender in senders for target in targets if sender != target]

        async def change() -> None:
            for pair in pairs:
                self._policies[pair] = policy
            if policy.rule is Rule.REFUSED:
                self._abort(lambda each: (each.sender, each.target) in pairs)
            self._wake()

        self._run(change)

    def heal(self) -> None:
        """Open every link. Bytes that were held back are sent on, unless a member has closed the connection."""

        async def change() -> None:
            self._policies.clear()
            self._wake()

        self._run(change)

    def break_connections(self, names: Iterable[str]) -> None:
        """Reset the open connections from and to these members; they may connect again at once."""
        chosen = set(names)

        async def change() -> None:
            self._abort(lambda each: each.sender in chosen or each.target in chosen)

        self._run(change)

    # On the event loop.

    def _run(self, job: Callable[[], Awaitable[T]]) -> T:
        async def call() -> T:
            return await job()

        future: Future[T] = asyncio.run_coroutine_threadsafe(call(), self._loop)
        return future.result(30)

    async def _close(self) -> None:
        for gate in self._gates.values():
            assert gate.server is not None
            gate.server.close()
        self._abort(lambda _: True)
        # A connection accepted a moment ago may start a task that is not in our set yet; the next round cancels it.
        while others := asyncio.all_tasks() - {asyncio.current_task()}:
            for task in self._tasks:
                task.cancel()
            await asyncio.gather(*others, return_exceptions=True)

    def _abort(self, chosen: Callable[[_Connection], bool]) -> None:
        for connection in [each for each in self._connections if chosen(each)]:
            connection.abort()

    def _wake(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    def _policy(self, sender: str, target: str) -> Policy:
        return self._policies.get((sender, target)) or Policy()

    def _accepted(self, gate: _Gate, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.ensure_future(self._serve(gate, reader, writer))
        self._tasks.add(task)
        # Here and not in the task: the task may be cancelled before it has started.
        task.add_done_callback(lambda _: writer.transport.abort())
        task.add_done_callback(self._tasks.discard)

    async def _serve(self, gate: _Gate, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connection = None
        try:
            head, purpose, sender_id = await _read_greeting(reader)
            sender = self._names.get(sender_id, "")
            connection = _Connection(sender, gate.name, purpose, [writer])
            self._connections.add(connection)
            if not await self._passes(connection):
                return
            back_reader, out = await asyncio.open_connection("127.0.0.1", gate.target_port)
            connection.writers.append(out)
            out.write(head)
            await _first_done(self._pump(reader, out, connection), self._pump(back_reader, writer, connection))
        except (OSError, ValueError, asyncio.IncompleteReadError):
            pass  # a member is down or a link was cut, as tests want it
        finally:
            writer.transport.abort()
            if connection is not None:
                connection.abort()
                self._connections.discard(connection)

    async def _passes(self, connection: _Connection) -> bool:
        """Wait while the link is silent. Returns True once it is open, and False if it is refused."""
        while True:
            rule = self._policy(connection.sender, connection.target).rule
            if rule is Rule.OPEN:
                return True
            if rule is Rule.REFUSED:
                return False
            changed = self._changed
            await changed.wait()

    async def _pump(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, connection: _Connection) -> None:
        while data := await reader.read(_READ_BYTES):
            policy = self._policy(connection.sender, connection.target)
            if policy.delay_s:
                await asyncio.sleep(policy.delay_s)
            if not await self._passes(connection):
                return
            connection.carried_bytes += len(data)
            limit = policy.snapshot_bytes_max
            if connection.purpose is Purpose.SNAPSHOT and limit is not None and connection.carried_bytes > limit:
                policy.snapshot_bytes_max = None
                self.snapshots_broken += 1
                return
            writer.write(data)
            if writer.transport.get_write_buffer_size() > _DRAIN_BYTES:
                await writer.drain()


async def _first_done(*jobs: Awaitable[None]) -> None:
    """When one direction ends, end the other one, too: a link is one connection."""
    tasks = [asyncio.ensure_future(job) for job in jobs]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError, OSError):
                await task


async def _read_greeting(reader: asyncio.StreamReader) -> tuple[bytes, Purpose, int]:
    """Read the greeting of the dialing side: its bytes to pass on, the purpose, and the sender's id."""
    head = await reader.readexactly(len(PREFACE) + _LENGTH_BYTES)
    greeting = await reader.readexactly(int.from_bytes(head[len(PREFACE) :], "big"))
    decoded = decode_greeting(greeting)
    return head + greeting, decoded.purpose, decoded.sender
