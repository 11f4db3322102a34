"""Traces of calls with their stages in a member or cluster; the caller's own trace or a rate selects them; OTLP."""

from __future__ import annotations

import sys
import urllib.request
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from importlib.metadata import version
from pathlib import Path
from typing import Any

import grpc
import pytest
import trio

pytest.importorskip("opentelemetry.sdk", reason="OpenTelemetry is not installed (the extra otel)")

from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind

from tests.lib.server.metrics.collector import Collector
from tests.lib.server.metrics.scraping import DEADLINE_S
from trimaran.api.messages import (
    DeleteRangeRequest,
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    PutRequest,
    RangeRequest,
)
from trimaran.hooks.frontend import FrontendError
from trimaran.runtime.base.config import NodeConfig
from trimaran_etcd import tracing
from trimaran_server.lifecycle import open_node
from trimaran_server.node import Node
from trimaran_testing.cluster import QuietLog, open_cluster

PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"
DELETE = "/etcdserverpb.KV/DeleteRange"
TRACE = "0af7651916cd43dd8448eb211c80319c"
SPAN = "b7ad6b7169203331"
WRITE = ["propose", "persist", "commit", "apply"]
IS_OLDEST_SDK = version("opentelemetry-sdk").startswith("1.25.")
ALWAYS = {"enable": True, "sampling_rate": 1_000_000}
NEVER = {"enable": True}


@pytest.fixture
def exporter(monkeypatch: pytest.MonkeyPatch) -> InMemorySpanExporter:
    """Replaces the exporter that sends spans; it keeps its spans after the node has closed it."""
    memory = InMemorySpanExporter()
    monkeypatch.setattr(memory, "shutdown", lambda: None)
    monkeypatch.setattr(tracing, "make_exporter", lambda _: memory)
    return memory


def asked(url: str, path: str, message: Any, *metadata: tuple[str, str]) -> None:
    with grpc.insecure_channel(url.partition("://")[2]) as channel:
        call = channel.unary_unary(path, lambda message: message.SerializeToString(), lambda data: data)
        try:
            call(message, metadata=metadata, timeout=DEADLINE_S)
        except grpc.RpcError as error:
            assert error.code() is not grpc.StatusCode.DEADLINE_EXCEEDED


def run(folder: Path, options: Mapping[str, object], *calls: Callable[[str], None]) -> None:
    """Start a member, make calls, and stop it."""

    async def main() -> None:
        config = NodeConfig(
            data_dir=folder,
            storage="memory",
            listen_client_urls=("http://127.0.0.1:0",),
            pages=(),
            plugin_options={"frontend.etcd": {"tracing": options}},
        )
        async with open_node(config, log=QuietLog()) as node:
            for each in calls:
                await trio.to_thread.run_sync(each, node.frontends[0].urls[0])

    trio.run(main)


def calling(path: str, message: Any, *metadata: tuple[str, str]) -> Callable[[str], None]:
    return lambda url: asked(url, path, message, *metadata)


def calls(spans: Sequence[ReadableSpan]) -> list[ReadableSpan]:
    return [span for span in spans if span.kind is SpanKind.SERVER]


def stages(spans: Sequence[ReadableSpan], of: ReadableSpan) -> list[str]:
    """The names of a span's children, in order of their start; they must be inside it and not overlap."""
    assert of.context is not None
    inside = [span for span in spans if span.parent is not None and span.parent.span_id == of.context.span_id]
    at = of.start_time or 0
    for span in sorted(inside, key=lambda span: span.start_time or 0):
        assert at <= (span.start_time or 0) <= (span.end_time or 0) <= (of.end_time or 0)
        at = span.end_time or 0
    return [span.name for span in inside]


def test_a_write_is_traced_through_the_member(tmp_path: Path, exporter: InMemorySpanExporter) -> None:
    run(tmp_path, ALWAYS, calling(PUT, PutRequest(key=b"k", value=b"v")), calling(DELETE, DeleteRangeRequest()))
    spans = exporter.get_finished_spans()
    put, delete = calls(spans)
    assert put.name == "etcdserverpb.KV/Put"
    assert put.parent is None
    assert put.attributes is not None
    assert put.attributes["rpc.grpc.status_code"] == 0
    assert stages(spans, put) == WRITE
    # Refused before the log: an empty key.
    assert delete.attributes is not None
    assert delete.attributes["rpc.grpc.status_code"] == 3
    assert stages(spans, delete) == []
    assert put.resource.attributes["service.name"] == "trimaran"


def renewed_twice(url: str) -> None:
    """A stream with two messages in each direction."""
    with grpc.insecure_channel(url.partition("://")[2]) as channel:
        keep_alive = channel.stream_stream(
            "/etcdserverpb.Lease/LeaseKeepAlive",
            LeaseKeepAliveRequest.SerializeToString,
            LeaseKeepAliveResponse.FromString,
        )
        assert len(list(keep_alive(iter([LeaseKeepAliveRequest(ID=1)] * 2), timeout=DEADLINE_S))) == 2


def test_a_stream_is_one_span_with_an_event_for_each_message(tmp_path: Path, exporter: InMemorySpanExporter) -> None:
    run(tmp_path, ALWAYS, renewed_twice)
    (stream,) = calls(exporter.get_finished_spans())
    assert stream.name == "etcdserverpb.Lease/LeaseKeepAlive"
    directions = [(event.attributes or {})["rpc.message.type"] for event in stream.events]
    assert sorted(directions) == ["RECEIVED", "RECEIVED", "SENT", "SENT"]


def put_as_json(url: str) -> None:
    headers = {"traceparent": f"00-{TRACE}-{SPAN}-01"}
    request = urllib.request.Request(f"{url}/v3/kv/put", b'{"key": "aw==", "value": "dg=="}', headers)
    with urllib.request.urlopen(request, timeout=DEADLINE_S) as response:
        assert response.status == 200


def test_a_json_call_is_traced_like_a_grpc_call(tmp_path: Path, exporter: InMemorySpanExporter) -> None:
    run(tmp_path, NEVER, put_as_json)
    spans = exporter.get_finished_spans()
    (put,) = calls(spans)
    assert put.name == "etcdserverpb.KV/Put"
    assert put.parent is not None
    assert f"{put.parent.span_id:016x}" == SPAN
    assert stages(spans, put) == WRITE


@pytest.mark.parametrize(("flags", "traced"), [("01", True), ("00", False)])
def test_the_caller_s_sampling_decision_is_respected(
    flags: str, traced: bool, tmp_path: Path, exporter: InMemorySpanExporter
) -> None:
    """As with etcd's parent-based sampler, the rate does not matter then."""
    rate = {**ALWAYS, "sampling_rate": 0 if traced else 1_000_000}
    caller = ("traceparent", f"00-{TRACE}-{SPAN}-{flags}")
    run(tmp_path, rate, calling(PUT, PutRequest(key=b"k", value=b"v"), caller))
    found = calls(exporter.get_finished_spans())
    assert len(found) == traced
    for span in found:
        assert span.context is not None
        assert span.parent is not None
        assert f"{span.context.trace_id:032x}" == TRACE
        assert f"{span.parent.span_id:016x}" == SPAN


@pytest.mark.parametrize("written", ["", "00-zz-1-01", f"00-{'0' * 32}-{SPAN}-01"])
def test_an_invalid_parent_is_ignored(written: str, tmp_path: Path, exporter: InMemorySpanExporter) -> None:
    run(tmp_path, ALWAYS, calling(PUT, PutRequest(key=b"k", value=b"v"), ("traceparent", written)))
    (span,) = calls(exporter.get_finished_spans())
    assert span.parent is None


def test_nothing_is_traced_at_a_rate_of_zero(tmp_path: Path, exporter: InMemorySpanExporter) -> None:
    run(tmp_path, NEVER, calling(PUT, PutRequest(key=b"k", value=b"v")))
    assert exporter.get_finished_spans() == ()


def test_forwarded_writes_and_reads_are_traced_on_the_member_that_received_them(
    tmp_path: Path, exporter: InMemorySpanExporter
) -> None:
    async def main() -> None:
        settings: dict[str, Any] = {
            "heartbeat_interval_s": 0.05,
            "election_timeout_s": 0.5,
            "listen_client_urls": ("http://127.0.0.1:0",),
            "pages": (),
            "plugin_options": {"frontend.etcd": {"tracing": ALWAYS}},
        }
        async with open_cluster(3, tmp_path, **settings) as cluster:
            follower: Node = next(node for node in cluster.nodes.values() if not node.member.is_leader)
            url = follower.frontends[0].urls[0]
            for path, message in ((PUT, PutRequest(key=b"k", value=b"v")), (RANGE, RangeRequest(key=b"k"))):
                await trio.to_thread.run_sync(partial(asked, url, path, message))

    trio.run(main)
    spans = exporter.get_finished_spans()
    put, read = calls(spans)
    assert stages(spans, put) == WRITE
    assert stages(spans, read) == ["read_index"]


def test_spans_arrive_at_a_collector(tmp_path: Path) -> None:
    with Collector() as collector:
        sent = {"address": f"127.0.0.1:{collector.port}", "service_name": "stores", "instance_id": "one"}
        run(tmp_path, {**ALWAYS, **sent}, calling(PUT, PutRequest(key=b"k", value=b"v")))
        found = [each for request in collector.requests for each in request.resource_spans]
    reported = {pair.key: pair.value.string_value for each in found for pair in each.resource.attributes}
    assert (reported["service.name"], reported["service.instance.id"]) == ("stores", "one")
    names = [span.name for each in found for scope in each.scope_spans for span in scope.spans]
    assert sorted(names) == sorted(["etcdserverpb.KV/Put", *WRITE])


@pytest.mark.parametrize(
    "variable",
    [
        "OTEL_EXPORTER_OTLP_COMPRESSION=none",
        "OTEL_EXPORTER_OTLP_TRACES_COMPRESSION=gzip",
        "OTEL_EXPORTER_OTLP_TRACES_TIMEOUT=10000",
        pytest.param(
            "OTEL_EXPORTER_OTLP_TRACES_TIMEOUT=10s",
            marks=pytest.mark.skipif(IS_OLDEST_SDK, reason="its exporter rejects this even if it is given a timeout"),
        ),
        "OTEL_TRACES_SAMPLER=always_off",
    ],
)
def test_machine_wide_variables_do_not_stop_spans(variable, tmp_path, monkeypatch):
    monkeypatch.setenv(*variable.split("="))
    with Collector() as collector:
        run(tmp_path, {**ALWAYS, "address": f"127.0.0.1:{collector.port}"}, calling(PUT, PutRequest(key=b"k")))
        assert any(b"etcdserverpb.KV/Put" in request.SerializeToString() for request in collector.requests)


def test_an_invalid_variable_is_reported_at_startup(tmp_path, monkeypatch):
    monkeypatch.setenv("OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT", "many")
    with pytest.raises(FrontendError, match="OTEL_" if IS_OLDEST_SDK else "OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT"):
        run(tmp_path, NEVER)


def test_a_missing_library_names_the_extra_at_startup(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "opentelemetry.sdk.trace", None)
    with pytest.raises(FrontendError, match="install the extra otel"):
        run(tmp_path, NEVER)
