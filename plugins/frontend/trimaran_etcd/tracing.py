"""Traces: each call is a span, with its stages in the member as child spans, made with OpenTelemetry.

Owns sampling, and the import of OpenTelemetry (the `otel` extra). An untraced call costs a metadata lookup and a random
number, and nothing while tracing is off. Spans are exported when their call ends, by an SDK thread that drops spans if
it falls behind.
Source: etcd server/embed/config_tracing.go (a parent's sampling decides, then the rate); W3C Trace Context;
OpenTelemetry's semantic conventions for RPC.
"""

from __future__ import annotations

import os
import random
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

import trio

from trimaran.api.call import Method
from trimaran.hooks.frontend import FrontendError, RequestTrace, RequestTraces, Served
from trimaran_etcd.options import PER_MILLION, TracingOptions

if TYPE_CHECKING:
    from opentelemetry.context import Context
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import SpanExporter

#: How long shutdown waits for the last spans to be sent.
FLUSH_S: Final = 2.0
#: OpenTelemetry's default timeout for one export.
EXPORT_TIMEOUT_S: Final = 10.0
#: gRPC codes that indicate a server error rather than a client error.
_FAILURES: Final = frozenset({2, 4, 12, 13, 14, 15})
_PARENT: Final = "traceparent"


def open_tracing(options: TracingOptions, served: Served) -> Tracing:
    """Raises FrontendError if OpenTelemetry is not installed, or rejects one of its environment variables."""
    try:
        return Tracing(_make_provider(options), served.follow(), options.sampling_rate / PER_MILLION)
    except ImportError as error:
        raise FrontendError(
            f"--enable-distributed-tracing needs OpenTelemetry ({error}): install the extra otel; see docs/installing.md"
        ) from error
    except ValueError as error:
        raise FrontendError(f"cannot enable tracing: {error}; check the OTEL_* environment variables") from error


def _make_provider(options: TracingOptions) -> TracerProvider:
    from opentelemetry.sdk.resources import Resource
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import BatchSpanProcessor
    from opentelemetry.sdk.trace.sampling import ALWAYS_ON

    attributes = {"service.name": options.service_name}
    if options.instance_id:
        attributes["service.instance.id"] = options.instance_id
    # `Tracing.begin` does the sampling. Without a sampler here, OTEL_TRACES_SAMPLER would sample a second time.
    provider = TracerProvider(ALWAYS_ON, Resource.create(attributes), shutdown_on_exit=False)
    provider.add_span_processor(BatchSpanProcessor(make_exporter(options.address)))
    return provider


def make_exporter(address: str) -> SpanExporter:
    """Without TLS, as in etcd.

    Two variables are read here, as the specification defines them: Python's exporter rejects the compression `none`,
    and takes the timeout for seconds instead of milliseconds.
    """
    from grpc import Compression
    from opentelemetry.exporter.otlp.proto.grpc.trace_exporter import OTLPSpanExporter

    compression = Compression.Gzip if _exporter_variable("COMPRESSION") == "gzip" else Compression.NoCompression
    timeout_ms = _exporter_variable("TIMEOUT")
    timeout_s = (int(timeout_ms) / 1000 if timeout_ms.isdecimal() else 0) or EXPORT_TIMEOUT_S
    return OTLPSpanExporter(endpoint=address, insecure=True, compression=compression, timeout=timeout_s)


def _exporter_variable(name: str) -> str:
    value = os.environ.get(f"OTEL_EXPORTER_OTLP_TRACES_{name}") or os.environ.get(f"OTEL_EXPORTER_OTLP_{name}", "")
    return value.strip().lower()


class Tracing:
    """The tracing of one frontend."""

    def __init__(self, provider: TracerProvider, traces: RequestTraces, rate: float) -> None:
        """`rate` is the fraction of calls without a trace context that are traced."""
        from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

        self.traces = traces
        self.tracer = provider.get_tracer("trimaran")
        self._provider = provider
        self._random = random.Random()  # noqa: S311 - not the global one, which the program may have seeded
        self._rate = rate
        self._propagator = TraceContextTextMapPropagator()

    def begin(self, method: Method, metadata: Mapping[str, str], peer: str) -> CallSpan | None:
        """Start the span of a call. None if it is not traced."""
        parent: Context | None = None
        sampled: bool | None = None
        if _PARENT in metadata:
            parent, sampled = self._parent(metadata)
        if sampled is None:
            sampled = self._random.random() < self._rate
        return CallSpan(self, method, parent, peer) if sampled else None

    def _parent(self, metadata: Mapping[str, str]) -> tuple[Context, bool | None]:
        """The caller's span, and whether it is sampled.

        None for an invalid context, which W3C requires to be ignored.
        """
        from opentelemetry.trace import get_current_span

        context = self._propagator.extract(metadata)
        caller = get_current_span(context).get_span_context()
        return context, caller.trace_flags.sampled if caller.is_valid else None

    async def aclose(self) -> None:
        """Send the remaining spans, for at most FLUSH_S."""
        with trio.move_on_after(FLUSH_S) as scope:
            scope.shield = True
            await trio.to_thread.run_sync(self._provider.shutdown, abandon_on_cancel=True)


class CallSpan:
    """The span of a traced call. `end` ends it, once, and makes the spans of its stages."""

    __slots__ = ("_ended", "_span", "_streams", "_trace", "_tracing")

    def __init__(self, tracing: Tracing, method: Method, parent: Context | None, peer: str) -> None:
        from opentelemetry.context import Context
        from opentelemetry.trace import SpanKind

        service, _, name = method.path[1:].partition("/")
        attributes = {
            "rpc.system": "grpc",
            "rpc.service": service,
            "rpc.method": name,
            "network.peer.address": peer,
        }
        self._tracing = tracing
        self._streams = method.client_streaming or method.server_streaming
        self._trace: RequestTrace = tracing.traces.begin()
        self._ended = False
        # An empty context: the current span of this thread is not the parent of a client's call.
        self._span = tracing.tracer.start_span(
            method.path[1:], parent or Context(), SpanKind.SERVER, attributes, start_time=tracing.traces.clock()
        )

    @contextmanager
    def current(self) -> Iterator[None]:
        """Wraps the start of the member's method: its proposals and reads belong to this call."""
        traces = self._tracing.traces
        traces.current = self._trace
        try:
            yield
        finally:
            traces.current = None

    def message(self, direction: str) -> None:
        """An event for each message of a stream, "SENT" or "RECEIVED"; the SDK keeps the last 128."""
        if self._streams:
            self._span.add_event("rpc.message", {"rpc.message.type": direction}, self._tracing.traces.clock())

    def end(self, code: int) -> None:
        if self._ended:
            return
        self._ended = True
        from opentelemetry.context import Context
        from opentelemetry.trace import StatusCode, set_span_in_context

        span, tracer = self._span, self._tracing.tracer
        self._trace.leave()
        below = set_span_in_context(span, Context())
        for stage, began, ended in self._trace.stages:
            tracer.start_span(stage, below, start_time=began).end(ended)
        span.set_attribute("rpc.grpc.status_code", int(code))
        if code in _FAILURES:
            span.set_status(StatusCode.ERROR)
        span.end(self._tracing.traces.clock())
