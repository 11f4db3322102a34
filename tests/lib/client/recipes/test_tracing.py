"""Spans of the client's calls: they are children of the program's own spans, and contain the member's stages.

The member is an embedded node or a remote one.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path

import anyio
import pytest

pytest.importorskip("opentelemetry.sdk", reason="OpenTelemetry is not installed (the extra otel)")

from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind

import trimaran
from tests.lib.client.ends import End
from trimaran_client.errors import ApiError
from trimaran_client.recipes import traced, traced_blocking

WRITE = ["propose", "persist", "commit", "apply"]


class Spans:
    """A program's tracer provider, and the spans that have ended."""

    def __init__(self) -> None:
        self.provider = TracerProvider()
        self._memory = InMemorySpanExporter()
        self.provider.add_span_processor(SimpleSpanProcessor(self._memory))

    @property
    def all(self) -> Sequence[ReadableSpan]:
        return self._memory.get_finished_spans()

    def below(self, parent: ReadableSpan) -> list[ReadableSpan]:
        assert parent.context is not None
        return [span for span in self.all if span.parent is not None and span.parent.span_id == parent.context.span_id]

    def named(self, name: str) -> ReadableSpan:
        (found,) = [span for span in self.all if span.name == name]
        return found


@pytest.fixture
def spans() -> Iterator[Spans]:
    found = Spans()
    yield found
    found.provider.shutdown()


@pytest.mark.anyio
async def test_call_is_a_child_of_the_current_span(end: End, spans: Spans) -> None:
    async with end.connect() as plain:
        client = traced(plain, spans.provider)
        with spans.provider.get_tracer("program").start_as_current_span("checkout"):
            await client.put(end.key("k"), b"v")
            assert await client.get(end.key("k")) is not None
        with pytest.raises(ApiError):
            await client.put("", b"v")
    put, get, refused = (span for span in spans.all if span.name.startswith("etcdserverpb.KV/"))
    assert [span.name for span in spans.below(spans.named("checkout"))] == [put.name, get.name]
    assert (put.name, get.name) == ("etcdserverpb.KV/Put", "etcdserverpb.KV/Range")
    assert [span.name for span in spans.below(put)] == (WRITE if end.is_embedded else [])
    assert put.kind is (SpanKind.INTERNAL if end.is_embedded else SpanKind.CLIENT)
    codes = [(span.attributes or {})["rpc.grpc.status_code"] for span in (put, get, refused)]
    assert codes == [0, 0, 3]
    assert refused.parent is None
    assert not refused.status.is_ok


@pytest.mark.anyio
async def test_invalid_operation_is_rejected_as_without_tracing(end: End, spans: Spans) -> None:
    async with end.connect() as plain:
        for client in (plain, traced(plain, spans.provider)):
            with pytest.raises(TypeError, match="is not an operation"):
                await client.backend.do("k")  # type: ignore[arg-type]


@pytest.mark.anyio
async def test_watch_is_one_span_with_an_event_for_each_batch(end: End, spans: Spans) -> None:
    async with end.connect() as plain:
        client = traced(plain, spans.provider)
        async with client.watch(end.key("k")) as watch:
            for value in (b"1", b"2"):
                await plain.put(end.key("k"), value)
                assert (await anext(watch)).kv.value == value
            assert spans.all == ()
    span = spans.named("etcdserverpb.Watch/Watch")
    assert [event.name for event in span.events] == ["rpc.message"] * 2


@pytest.mark.anyio
async def test_error_of_a_second_reader_does_not_end_the_watch_span(end: End, spans: Spans) -> None:
    if end.is_embedded:
        pytest.skip("an embedded node rejects a second reader with its own error")
    async with end.connect() as plain, traced(plain, spans.provider).watch(end.key("k")) as watch:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(anext, watch)
            await anyio.wait_all_tasks_blocked()
            with pytest.raises(anyio.BusyResourceError):
                await anext(watch)
            await plain.put(end.key("k"), b"v")
        assert spans.all == ()
    assert len(spans.named("etcdserverpb.Watch/Watch").events) == 1


def test_threads_use_their_own_current_span(tmp_path: Path, spans: Spans) -> None:
    with trimaran.open_node_blocking(data_dir=tmp_path, storage="memory") as node:
        client = traced_blocking(node, spans.provider)
        with spans.provider.get_tracer("program").start_as_current_span("job"):
            client.put("k", b"v")
    (put,) = spans.below(spans.named("job"))
    assert [span.name for span in spans.below(put)] == WRITE


def test_member_continues_the_callers_trace(tmp_path: Path, spans: Spans, monkeypatch: pytest.MonkeyPatch) -> None:
    """The member has a sampling rate of 0, so it traces only requests that arrive with a trace."""
    served = InMemorySpanExporter()
    monkeypatch.setattr("trimaran_etcd.tracing.make_exporter", lambda _: served)
    monkeypatch.setattr(served, "shutdown", lambda: None)
    options = {"frontend.etcd": {"tracing": {"enable": True}}}
    with (
        trimaran.open_node_blocking(
            data_dir=tmp_path,
            storage="memory",
            listen_client_urls="http://127.0.0.1:0",
            pages=(),
            plugin_options=options,
        ) as node,
        trimaran.connect_blocking(node.client_urls[0]) as plain,
    ):
        plain.put("k", b"untraced")
        traced_blocking(plain, spans.provider).put("k", b"v")
    (put,) = spans.all
    (call,) = [span for span in served.get_finished_spans() if span.kind is SpanKind.SERVER]
    assert call.parent is not None
    assert put.context is not None
    assert (call.parent.trace_id, call.parent.span_id) == (put.context.trace_id, put.context.span_id)
