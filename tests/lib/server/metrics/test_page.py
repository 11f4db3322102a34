"""/metrics: with several nodes, without the metrics library, on separate ports; and limits on what clients can add."""

from __future__ import annotations

import socket
import sys
import urllib.error
import urllib.request
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

import trimaran
from tests.lib.server.metrics.scraping import DEADLINE_S, read, scrape
from tests.plugins.frontend.etcd.peer import HELLO, Bench
from trimaran.api.call import Method
from trimaran.hooks.frontend import FrontendError
from trimaran.metrics.family import Family, gauge
from trimaran.runtime.base.config import NodeConfig
from trimaran_etcd.metrics.calls import CODES, VERSIONS_MAX, CallMetrics
from trimaran_etcd.metrics.exposition import Exposition
from trimaran_etcd.options import EtcdOptions
from trimaran_h2.frames import ErrorCode, reset_frame
from trimaran_server.lifecycle import open_node
from trimaran_server.node import Node
from trimaran_testing.cluster import QuietLog


class Log(QuietLog):
    """Records the URLs of each listener."""

    def __init__(self) -> None:
        self.urls: dict[object, list[str]] = {}

    def info(self, event: str, **values: Any) -> None:
        if event == "listening":
            self.urls[values["serves"]] = values["urls"]


@asynccontextmanager
async def node(folder: Path, log: Log | None = None, **options: object) -> AsyncIterator[tuple[Node, str]]:
    config = NodeConfig(
        data_dir=folder,
        storage="memory",
        listen_client_urls=("http://127.0.0.1:0",),
        pages=(),
        plugin_options={"frontend.etcd": options},
    )
    async with open_node(config, log=log or QuietLog()) as opened:
        yield opened, opened.frontends[0].urls[0]


def post(url: str, path: str, body: str) -> int:
    try:
        with urllib.request.urlopen(urllib.request.Request(url + path, body.encode()), timeout=DEADLINE_S) as response:
            return int(response.status)
    except urllib.error.HTTPError as error:
        with error:
            return error.code


def get(url: str) -> tuple[int, str]:
    try:
        with urllib.request.urlopen(url, timeout=DEADLINE_S) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()


def refused(url: str, said: bytes) -> bool:
    """Whether the server closes the connection without a response."""
    host, _, port = url.partition("://")[2].rpartition(":")
    with socket.create_connection((host, int(port)), timeout=DEADLINE_S) as connection:
        connection.sendall(said)
        try:
            return connection.recv(1) == b""
        except ConnectionResetError:
            return True


def test_nodes_in_one_process_have_separate_metrics(tmp_path: Path) -> None:
    async def main() -> None:
        async with node(tmp_path / "one") as (_, one), node(tmp_path / "two") as (_, two):
            put = '{"key":"YQ==","value":"Yg=="}'
            for url in (one, one, two):
                assert await trio.to_thread.run_sync(post, url, "/v3/kv/put", put) == 200
            assert await trio.to_thread.run_sync(post, two, "/v3/lease/revoke", '{"ID":"7"}') == 404
            results = [await trio.to_thread.run_sync(scrape, url) for url in (one, two)]
            assert [each["etcd_mvcc_put_total"].value() for each in results] == [2, 1]
            # Calls by the gateway count as gRPC calls, as in etcd.
            handled = [each["grpc_server_handled_total"] for each in results]
            assert [each.value(grpc_method="Put", grpc_code="OK") for each in handled] == [2, 1]
            assert handled[1].value(grpc_method="LeaseRevoke", grpc_code="NotFound") == 1
            assert "grpc_server_handling_seconds" not in results[0]

    trio.run(main)


def test_an_embedded_node_exposes_metrics_without_a_port(tmp_path: Path) -> None:
    async def main() -> None:
        async with trimaran.open_node(data_dir=tmp_path, storage="memory") as embedded:
            await embedded.put("k", b"v")
            text = Exposition(embedded.node.figures).text()
            results = read(text.decode())
            assert results["etcd_mvcc_put_total"].value() == 1
            assert results["trimaran_loop_turn_seconds"].value() >= 1
            assert ("process_resident_memory_bytes" in results) == (sys.platform == "linux")  # it is read from /proc

    trio.run(main)


def test_metrics_and_http_can_have_dedicated_ports(tmp_path: Path) -> None:
    """etcd's --listen-metrics-urls and --listen-client-http-urls."""

    async def main() -> None:
        log = Log()
        ports = {"listen_metrics_urls": "http://127.0.0.1:0", "listen_client_http_urls": ["http://127.0.0.1:0"]}
        async with node(tmp_path, log, **ports) as (opened, client):
            (metrics,), (http,) = log.urls["metrics"], log.urls["http"]
            assert list(opened.frontends[0].urls) == [client]
            read = trio.to_thread.run_sync
            for url in (metrics, http):
                assert "etcd_server_has_leader" in await read(scrape, url)
                assert (await read(get, f"{url}/readyz"))[0] == 200
                assert (await read(get, f"{url}/health"))[1].startswith('{"health":"true"')
                assert await read(refused, url, HELLO)
            assert await read(post, http, "/v3/kv/put", '{"key":"YQ=="}') == 200
            assert await read(post, metrics, "/v3/kv/put", '{"key":"YQ=="}') == 404
            assert (await read(get, f"{http}/version"))[0] == 200
            assert (await read(get, f"{metrics}/version"))[0] == 404
            assert await read(refused, client, b"GET /metrics HTTP/1.1\r\nhost: a\r\n\r\n")
            assert not await read(refused, client, HELLO)

    trio.run(main)


def test_an_unusable_address_closes_the_other_listeners(tmp_path: Path) -> None:
    async def main() -> None:
        with socket.create_server(("127.0.0.1", 0)) as taken:
            url = f"http://127.0.0.1:{taken.getsockname()[1]}"
            with pytest.raises(FrontendError, match=url):
                async with node(tmp_path, listen_metrics_urls=url):
                    raise AssertionError("it is open")

    trio.run(main)  # an unclosed listener would be a ResourceWarning, which is an error here


def test_an_invalid_metrics_level_is_refused() -> None:
    with pytest.raises(ValueError, match="metrics is 'all'; expected basic or extensive"):
        EtcdOptions(metrics="all")


def test_every_call_outcome_is_counted_once() -> None:
    """Calls with one response, with a stream, with an error, and cancelled by the client; sent as HTTP/2 frames."""
    bench = Bench()
    metrics = bench.metrics
    methods = bench.member.methods
    asked = (("Unary", b"hello"), ("Count", b"3"), ("Broken", b""), ("Open", b""))
    for at, (method, reported) in enumerate(asked):
        bench.send(bench.peer.request(2 * at + 1, reported, f"/test.Echo/{method}"))
    bench.send(reset_frame(7, ErrorCode.CANCEL))
    results = {family.name: family for family in metrics.families(methods)}
    assert ended(results, "Unary") == {"OK": 1}
    assert ended(results, "Count") == {"OK": 1}
    assert ended(results, "Broken") == {"Internal": 1}
    assert ended(results, "Open") == {"Canceled": 1}
    assert of(results, "grpc_server_msg_sent_total", "Count") == 3
    assert of(results, "grpc_server_msg_received_total", "Unary") == 1
    assert of(results, "grpc_server_started_total", "Chat") == 0
    assert results["etcd_network_client_grpc_received_bytes_total"].samples[0].value == len(b"hello") + 1


def ended(figures: dict[str, Family], method: str) -> dict[str, float]:
    samples = figures["grpc_server_handled_total"].samples
    assert {sample.labels[3] for sample in samples if sample.labels[2] == method} == set(CODES)
    return {each.labels[3]: each.value for each in samples if each.labels[2] == method and each.value}  # type: ignore[misc]


def of(figures: dict[str, Family], name: str, method: str) -> object:
    return next(each.value for each in figures[name].samples if each.labels[2] == method)


def test_client_version_labels_are_bounded() -> None:
    metrics = CallMetrics()
    method = Method("/a.B/C", False, False, lambda *_: None)
    for version in range(1000):
        metrics.of(method, {"client-api-version": str(version)}).started += 1
    results = {family.name: family for family in metrics.families({method.path: method})}
    samples = results["etcd_server_client_requests_total"].samples
    assert len(samples) == VERSIONS_MAX + 1
    assert {sample.labels: sample.value for sample in samples}["unary", "other"] == 1000 - VERSIONS_MAX


def test_a_client_cannot_inject_lines() -> None:
    """The client's own version text is a label's value, and is escaped."""
    metrics = CallMetrics()
    method = Method("/a.B/C", False, False, lambda *_: None)
    metrics.of(method, {"client-api-version": '3"} 1\nup 0\n#'}).started += 1
    text = Exposition(lambda: metrics.families({method.path: method})).text()
    assert text is not None
    assert b"\nup 0" not in text
    assert b'client_api_version="3\\"} 1\\nup 0\\n#"' in text


def test_numbers_are_written_as_etcd_writes_them() -> None:
    values = {"one": 1, "ten": 10.0, "part": 0.05, "large": 8e9}
    text = Exposition(lambda: [gauge(name, "Since 1.0", value) for name, value in values.items()]).text().decode()
    assert {"one 1", "ten 10", "part 0.05", "large 8e+09", "# HELP one Since 1.0"} <= set(text.splitlines())
