"""Traces a program's own calls with OpenTelemetry: each call is a span, a child of the span that is current.

Needs OpenTelemetry, which the extra `otel` installs. A remote member receives the trace with the request
(`traceparent`). For an embedded node, the stages of the call inside the node become spans here.
Source: W3C Trace Context; OpenTelemetry's semantic conventions for RPC.
"""

from __future__ import annotations

from collections.abc import Coroutine, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Generic, TypeVar

import anyio

from trimaran.api.errors import ApiError
from trimaran.api.expiring_put import EXPIRING_PUT
from trimaran_client.calls.backend import CALL_METADATA, Backend, ResponseStream, Stage, View, WatchStream
from trimaran_client.client import Client
from trimaran_client.data import wire
from trimaran_client.data.kinds import check_async
from trimaran_client.data.requests import Get, Op, WatchFrom
from trimaran_client.data.values import KeyValue, OpResult, WatchBatch
from trimaran_client.keys.expiring_rpc import (
    ExpiringPut,
    ExpiringResult,
    put_expiring,
)

if TYPE_CHECKING:
    from opentelemetry.trace import Span, Tracer, TracerProvider


T = TypeVar("T")
Stream = TypeVar("Stream", bound=ResponseStream | WatchStream)


def traced(client: Client, provider: TracerProvider | None = None) -> Client:
    """Return a client that creates a span for each call. Without a `provider`, it uses the program's global one.

    A watch is one span until it ends, with an event for each batch. Renewals in the background are not traced.
    Raises ImportError if OpenTelemetry is not installed; the extra `otel` installs it.
    """
    check_async(client)
    from opentelemetry.trace import get_tracer

    return Client(TracedBackend(client.backend, get_tracer("trimaran", tracer_provider=provider)))


class TracedBackend(View):
    def __init__(self, inner: Backend, tracer: Tracer) -> None:
        super().__init__(inner)
        self._tracer = tracer

    def over(self, inner: Backend) -> TracedBackend:
        return TracedBackend(inner, self._tracer)

    def _begin(self, path: str) -> Span:
        from opentelemetry.trace import SpanKind

        service, _, method = path[1:].partition("/")
        kind = SpanKind.CLIENT if self.endpoints else SpanKind.INTERNAL
        attributes = {"rpc.system": "grpc", "rpc.service": service, "rpc.method": method}
        return self._tracer.start_span(path[1:], kind=kind, attributes=attributes)

    async def _traced(self, path: str, call: Coroutine[Any, Any, T]) -> T:
        """Await the call inside its own span."""
        span = self._begin(path)
        stages: list[Stage] = []
        try:
            response = await _within(span, self.inner.staged(call, stages))
        finally:
            self._add_stages(span, stages)
        _end(span)
        return response

    def _add_stages(self, span: Span, stages: list[Stage]) -> None:
        from opentelemetry.trace import set_span_in_context

        for name, began, ended in stages:
            self._tracer.start_span(name, set_span_in_context(span), start_time=began).end(ended)

    async def call(self, path: str, request: bytes, *, endpoint: str | None = None) -> bytes:
        return await self._traced(path, self.inner.call(path, request, endpoint=endpoint))

    async def get(self, key: bytes) -> KeyValue | None:
        return await self._traced(wire.path(Get(key)), self.inner.get(key))

    async def do(self, op: Op, *, endpoint: str | None = None) -> OpResult:
        return await self._traced(wire.path(op), self.inner.do(op, endpoint=endpoint))

    async def put_expiring(self, request: ExpiringPut) -> ExpiringResult:
        return await self._traced(EXPIRING_PUT, put_expiring(self.inner, request))

    async def stream(self, path: str, request: bytes, *, endpoint: str | None = None) -> ResponseStream:
        span = self._begin(path)
        return TracedResponses(span, await _within(span, self.inner.stream(path, request, endpoint=endpoint)))

    async def watch(self, request: WatchFrom) -> WatchStream:
        span = self._begin("/etcdserverpb.Watch/Watch")
        return TracedWatch(span, await _within(span, self.inner.watch(request)))


class _TracedStream(Generic[Stream]):
    """An open stream and its span, which ends with the stream."""

    def __init__(self, span: Span, stream: Stream) -> None:
        self._span = span
        self._stream = stream

    async def _received(self, message: Coroutine[Any, Any, T]) -> T:
        try:
            received = await message
        except anyio.EndOfStream:
            _end(self._span)
            raise
        except ApiError as error:
            _end(self._span, error)
            raise
        self._span.add_event("rpc.message", {"rpc.message.type": "RECEIVED"})
        return received

    async def close(self) -> None:
        _end(self._span)
        await self._stream.close()


class TracedResponses(_TracedStream[ResponseStream]):
    async def receive(self) -> bytes:
        return await self._received(self._stream.receive())


class TracedWatch(_TracedStream[WatchStream]):
    def __init__(self, span: Span, stream: WatchStream) -> None:
        super().__init__(span, stream)
        self.created_revision = stream.created_revision

    async def receive(self) -> WatchBatch:
        return await self._received(self._stream.receive())

    async def request_progress(self) -> None:
        await self._stream.request_progress()


@contextmanager
def _current(span: Span) -> Iterator[None]:
    """Send the span's context with the calls that this task makes during the block."""
    from opentelemetry.trace import set_span_in_context
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    headers: dict[str, str] = {}
    TraceContextTextMapPropagator().inject(headers, set_span_in_context(span))
    token = CALL_METADATA.set(tuple(headers.items()))
    try:
        yield
    finally:
        CALL_METADATA.reset(token)


async def _within(span: Span, call: Coroutine[Any, Any, T]) -> T:
    """Await the call as part of the span. An error ends the span."""
    try:
        with _current(span):
            return await call
    except BaseException as error:
        _end(span, error)
        raise


def _end(span: Span, error: BaseException | None = None) -> None:
    """End the span once, because the SDK logs a warning for a second end."""
    if not span.is_recording():
        return
    if isinstance(error, Exception):
        from opentelemetry.trace import StatusCode

        span.record_exception(error)
        span.set_status(StatusCode.ERROR, str(error))
    if error is None or isinstance(error, ApiError):
        span.set_attribute("rpc.grpc.status_code", 0 if error is None else int(error.code))
    span.end()
