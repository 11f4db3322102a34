"""Runs the async handlers of services plugins, each call in a trio task with a client of its own.

To the member, such a handler is a generator that waits for the task, and cancels it when it is closed.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING, Any, TypeVar

import trio
from google.protobuf.message import Message

from trimaran.api.call import AsTask, InProcess
from trimaran.api.errors import ApiError, Stopped
from trimaran.api.policy import Action, Explanation, Principal
from trimaran.hooks.services import AsyncServiceCall, ServiceMethod, Waiting
from trimaran.member.base.steps import Future
from trimaran.runtime.base.waiting import run_steps
from trimaran_server.node import Node
from trimaran_server.pipeline.call import ServedCall
from trimaran_server.pipeline.pipeline import Pipeline
from trimaran_server.plugins.services.calls import HandlerCall, inherited_metadata

if TYPE_CHECKING:
    from trimaran_client.client import Client
    from trimaran_server.callers.calls import Caller

T = TypeVar("T")


class AsyncHandler:
    """A generator-style handler that runs the async one of `method`."""

    def __init__(self, node: Node, pipeline: Pipeline, method: ServiceMethod) -> None:
        self._node = node
        self._pipeline = pipeline
        self._method = method

    def __call__(self, call: Any, request: Any) -> Waiting[Any]:
        if call.stopping:
            raise Stopped
        scope, ended = trio.CancelScope(), Future()
        self._node.replica.start_soon(self._run, call, request, scope, ended)
        try:
            result = yield from call.wait(ended.wait)
        finally:
            scope.cancel()
        if isinstance(result, Exception):
            raise result
        return result

    async def _run(self, call: HandlerCall, request: Any, scope: trio.CancelScope, ended: Future) -> None:
        try:
            with scope:
                await trio.lowlevel.checkpoint_if_cancelled()
                ended.set(await self._handle(call, request))
        except* (Exception, SystemExit) as group:
            error = _single(group)
            if scope.cancel_called and not isinstance(error, ApiError):  # its call has ended, and cannot report it
                self._node.log.warning("service_failed", rpc=self._method.path, error=repr(error))
            ended.set(error)
        self._pipeline.member.host.wake()  # frontends send their responses at the end of a turn

    async def _handle(self, call: HandlerCall, request: Any) -> object:
        handle: Callable[..., Any] = self._method.handle
        clients = await _clients_module()
        caller = _caller_of(call.served)._replace(read_only=self._method.read_only)
        async with clients.open_client(self._node, self._pipeline, caller) as client:
            async_call: AsyncServiceCall = _AsyncCall(call, client)
            return await handle(async_call, request)


_imported: list[Any] = []


async def _clients_module() -> Any:
    """The client library is imported at the first call, because that would slow each start of a member."""
    if not _imported:
        _imported.append(await trio.to_thread.run_sync(import_module, "trimaran_server.callers.clients"))
    return _imported[0]


def _single(error: BaseException) -> Exception:
    """Unwrap an exception group, so that an ApiError keeps its status through the handler's nurseries."""
    while isinstance(error, BaseExceptionGroup) and (len(error.exceptions) == 1 or error.split(ApiError)[1] is None):
        error = error.exceptions[0]
    return error if isinstance(error, Exception) else RuntimeError(f"the handler raised {error!r}")


def _caller_of(call: ServedCall) -> Caller:
    from trimaran_server.callers.calls import Caller  # `_clients_module` has loaded it

    outer = call.outer
    return Caller(
        outer.peer,
        inherited_metadata(call),
        outer.common_name,
        task_user=outer.user if isinstance(outer, AsTask) else "",
        is_embedding_program=isinstance(outer, InProcess),
        origin=call,
    )


class _AsyncCall:
    def __init__(self, call: HandlerCall, client: Client) -> None:
        self.client = client
        self.metadata = call.metadata
        self._call = call
        self._sending = trio.StrictFIFOLock()  # only one sender can wait for space

    @property
    def principal(self) -> Principal:
        return self._call.principal

    async def identify(self) -> Principal:
        return await self._run(self._call.identify)

    async def authorize(self, action: Action, principal: Principal | None = None) -> Explanation:
        return await self._run(partial(self._call.authorize, action, principal))

    async def send(self, message: Message) -> None:
        async with self._sending:
            await self._run(partial(self._call.send, message))

    async def ask_members(self, name: str, request: bytes, timeout_s: float) -> Mapping[int, bytes | ApiError]:
        return await self._run(partial(self._call.ask_members, name, request, timeout_s))

    def _run(self, make: Callable[[], Waiting[T]]) -> Awaitable[T]:
        self._call.served.member.host.wake()
        return run_steps(self._call.drive(make()))
