"""The running calls at an embedded node, from all views of its client.

Owns the waiting calls and the kept-alive leases. Everything runs in the node's trio thread.
Invariant: after `close`, no task waits, and all new calls are rejected.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from trimaran.api import errors
from trimaran.api.call import Method
from trimaran.api.errors import ApiError, DeadlineExceeded
from trimaran_client.embedded.task_calls import NO_METADATA, LocalCall, LocalUnaryCall
from trimaran_client.leases.renewals import Renewals
from trimaran_client.life.closing import Lives
from trimaran_client.process.system import SYSTEM

if TYPE_CHECKING:
    from trimaran.runtime.interface import Node

#: The number of reads without a wait before other tasks run: at about 5 us each, well below a millisecond.
READS_PER_YIELD: Final = 64
#: A task that is the only writer may continue for this long before others run.
_ALONE_S: Final = 0.002


class EmbeddedCalls:
    """Starts calls, waits for them, and ends them all when the node stops.

    Attributes:
        reads: the number of reads so far; every READS_PER_YIELDth lets other tasks run.
    """

    def __init__(
        self, node: Node, adapt: Callable[[Method], Method] | None = None, *, takes_turns: bool = True
    ) -> None:
        """`adapt` wraps each method. Without `takes_turns`, the member's turn never runs inside a caller's task."""
        self.node = node
        self.closed: ApiError | None = None
        self.open: set[LocalCall] = set()
        #: Set with the first lease that is kept alive.
        self.renewals: Renewals | None = None
        self.lives = Lives()
        self.reads = 0
        #: Set only for the embedding program's own client, if it is used from other threads.
        self.read_directly: Callable[[bytes], bytes | None] | None = None
        self._methods = node.methods
        self._adapt = adapt
        self._takes_turns = takes_turns
        self.with_turn = node.with_turn
        self.arrive = node.arrive
        self.follow = node.follow
        self._writer: trio.lowlevel.Task | None = None
        self._alone_until = 0.0
        #: The number of tasks that wait for the response of a unary call.
        self._waiting = 0

    def timed_out(self) -> ApiError:
        """The error for a call that has reached its deadline."""
        gate = self.node.config.write_gate
        return DeadlineExceeded() if gate is None or gate.is_open else DeadlineExceeded(gate.error().text)

    def close(self, error: ApiError) -> None:
        """The node has stopped: fail all running calls with `error`, and reject new ones."""
        if self.closed is None:
            self.closed = error
            calls, self.open = self.open, set()
            for call in calls:
                call.abandon(error)
            if self.renewals is not None:
                self.renewals.close()

    def check_open(self) -> None:
        if self.closed is not None:
            raise self.closed

    async def maybe_yield(self) -> None:
        """Raise if cancelled, and let other tasks run periodically."""
        self.check_open()
        self.reads += 1
        if self.reads % READS_PER_YIELD:
            await trio.lowlevel.checkpoint_if_cancelled()
        else:
            await trio.lowlevel.checkpoint()

    async def write(self, path: str, request: bytes, metadata: Mapping[str, str]) -> bytes:
        """Like `unary`. The write of a task that is the only writer gets a turn of the member immediately."""
        self.check_open()
        if self._writer is None or SYSTEM.monotonic() < self._alone_until:
            await trio.lowlevel.checkpoint_if_cancelled()
        else:  # it has been the only writer for too long
            await trio.lowlevel.checkpoint()
            self._alone_until = SYSTEM.monotonic() + _ALONE_S
        return await self.start_unary(path, request, metadata, with_turn=self._is_alone())

    def _is_alone(self) -> bool:
        """Whether no other task could share a turn of the member, and a sync of its log, with this task's write.

        True if this task also made the last write, and no other task waits.
        """
        if self._waiting or not self._takes_turns:
            self._writer = None
            return False
        before, self._writer = self._writer, trio.lowlevel.current_task()
        return before is self._writer

    def method(self, path: str) -> Method:
        """Look up an RPC. Raises StatusError (UNIMPLEMENTED) for an unknown path, as a gRPC server does."""
        found = self._methods.get(path)
        if found is not None:
            return found if self._adapt is None else self._adapt(found)
        service, slash, method = path.removeprefix("/").rpartition("/")
        if not slash:
            raise errors.malformed_method(path)
        if any(known.startswith(f"/{service}/") for known in self._methods):
            raise errors.unknown_method(method, service)
        raise errors.unknown_service(service)

    async def unary(self, path: str, request: bytes, metadata: Mapping[str, str] = NO_METADATA) -> bytes:
        await self.maybe_yield()
        return await self.start_unary(path, request, metadata)

    async def start_unary(
        self, path: str, request: bytes, metadata: Mapping[str, str] = NO_METADATA, *, with_turn: bool = False
    ) -> bytes:
        """Start the call before the first checkpoint, even if the task is already cancelled."""
        self.check_open()
        method = self.method(path)
        call = LocalUnaryCall(path, metadata)
        if with_turn:
            self.with_turn(partial(method.start, call, request))
        else:
            method.start(call, request)
        if call.has_ended:
            return call.result()
        self.open.add(call)
        self._waiting += 1
        try:
            return await call.response()
        finally:
            self._waiting -= 1
            self.open.discard(call)

    def end_call(self, call: LocalCall) -> None:
        self.open.discard(call)
        call.cancel()
