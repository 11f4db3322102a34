"""Calls to a node from other threads of its process, without a task for each.

A call crosses to the node's thread as data, together with all others that are made at the same time. They share a turn
of the member, and a sync of its log.
Invariant: every call ends, at the latest when the node's thread does.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Coroutine, Mapping
from functools import partial
from typing import Any, TypeVar

from trimaran.api import messages as pb
from trimaran.api.call import Method
from trimaran_client.calls.backend import LEASE_KEEP_ALIVE, Backend, CallOptions
from trimaran_client.data import wire
from trimaran_client.data.values import KeyValue
from trimaran_client.embedded.backend import EmbeddedBackend
from trimaran_client.embedded.calls import EmbeddedCalls
from trimaran_client.embedded.encoding import NodeBackend
from trimaran_client.embedded.task_calls import LocalUnaryCall
from trimaran_client.life.closed import ClientClosed
from trimaran_client.life.closing import Lives
from trimaran_client.threads.mailbox import Mailbox
from trimaran_client.threads.portal import Portal

T = TypeVar("T")


class PostedCall(LocalUnaryCall):
    """`done` is called once in the node's thread, when there is a `result`; None once the caller has stopped waiting."""

    __slots__ = ("_calls", "done", "method", "request")

    def __init__(
        self,
        calls: EmbeddedCalls,
        method: Method,
        request: bytes,
        metadata: Mapping[str, str],
        done: Callable[[], None],
    ) -> None:
        super().__init__(method.path, metadata)
        self._calls = calls
        self.method = method
        self.request = request
        self.done: Callable[[], None] | None = done

    def _wake(self) -> None:
        self._calls.open.discard(self)
        done, self.done = self.done, None
        if done is not None:
            done()

    def result(self) -> bytes:
        if self.error is not None and self.error is self._calls.closed:
            raise ClientClosed
        return super().result()


class PostedCalls:
    """Call `start` and `cancel` from any thread but the node's."""

    def __init__(self, portal: Portal[Any], calls: EmbeddedCalls) -> None:
        # Not the portal itself: its thread refers to this object, and a portal without other owners is closed.
        self._check_open, self._closed, self._post = portal.check_open, portal.closed, portal.post
        self._calls = calls
        self._mailbox: Mailbox[PostedCall] = Mailbox(self._post, self._begin)
        self._closed.on_done(self._mailbox.empty)

    def start(
        self, method: Method, request: bytes, metadata: Mapping[str, str], done: Callable[[], None]
    ) -> PostedCall:
        """Raises ForkedClient, or ClientClosed."""
        self._check_open()
        call = PostedCall(self._calls, method, request, metadata, done)
        try:
            self._mailbox.put(call)
        except BaseException:  # such as KeyboardInterrupt: the caller will not wait for the call
            call.done = None
            raise
        if self._closed.is_done:  # it has just ended, so its thread may not have seen the call
            self._mailbox.empty()
        return call

    def read_directly(self, key: bytes) -> bytes | None:
        """See `Node.direct_reader`. Raises as `start` does."""
        self._check_open()
        read = self._calls.read_directly
        return read(key) if read is not None and self._calls.closed is None and isinstance(key, bytes) else None

    def cancel(self, call: PostedCall) -> None:
        """The caller has stopped waiting. If the member has not begun it yet, it has no effect."""
        call.done = None
        self._post(partial(self._calls.end_call, call))

    # In the node's thread.

    def _begin(self, posted: list[PostedCall]) -> None:
        closed = self._calls.closed
        if closed is None:
            self._calls.arrive(partial(self._start, posted))
        else:
            for call in posted:
                call.abandon(closed)

    def _start(self, posted: list[PostedCall]) -> None:
        for call in posted:
            if call.done is not None:
                self._calls.open.add(call)
                try:
                    call.method.start(call, call.request)
                except Exception as error:  # affects only its caller
                    call.abandon(error)


class PostedBackend(NodeBackend):
    """Calls from another thread. Subclasses define how that thread waits.

    `tasks` is the backend for calls that need a task in the node's thread.
    """

    def __init__(self, inner: EmbeddedBackend, posted: PostedCalls, tasks: Backend) -> None:
        self._inner = inner
        self._posted = posted
        self._tasks = tasks

    @property
    def endpoints(self) -> tuple[str, ...]:
        return self._inner.endpoints

    @property
    def call_options(self) -> CallOptions:
        return self._tasks.call_options

    @property
    def lives(self) -> Lives:
        return self._inner.lives

    def start(self, path: str, request: bytes, done: Callable[[], None]) -> PostedCall:
        return self._posted.start(self._inner.unary_method(path), request, self._inner.metadata, done)

    @abstractmethod
    async def round_trip(self, path: str, request: bytes) -> bytes:
        """`start` a call, and wait for its result."""

    @abstractmethod
    async def in_task(self, call: Callable[..., Coroutine[Any, Any, T]], *args: Any, **kwargs: Any) -> T:
        """Run a method of `tasks` in the node's thread."""

    async def call(self, path: str, request: bytes, *, endpoint: str | None = None) -> bytes:
        if endpoint is not None or path == LEASE_KEEP_ALIVE:
            return await self.in_task(self._tasks.call, path, request, endpoint=endpoint)
        return await self.round_trip(path, request)

    async def get(self, key: bytes) -> KeyValue | None:
        if (found := self._posted.read_directly(key)) is not None:
            return wire.key_value(pb.KeyValue.FromString(found)) if found else None
        return await super().get(key)
