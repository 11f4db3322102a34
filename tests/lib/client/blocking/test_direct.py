"""Calls over a Unix socket, whose I/O the calling thread does. test_signals.py interrupts them."""

import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

import trimaran
from tests.apps.host.shared.hosts import hosts
from tests.lib.client.blocking.ends import in_thread, until
from tests.lib.client.ends import SOON_S
from trimaran import errors
from trimaran_client.blocking.pool import CONNECTIONS_MAX
from trimaran_client.remote.visits import Visits


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    with trimaran.open_store_blocking(directory := tmp_path_factory.mktemp("direct")):
        yield directory


def pool_of(client):
    return client._binding.here.backend.route._pool


@contextmanager
def connected(directory, **options):
    with trimaran.connect_blocking(str(directory), **options) as client:
        until(lambda: client.get("missing") or ((route := pool_of(client).server) and route.idle))
        yield client


@contextmanager
def paused(directory):
    host = hosts(directory)[-1]
    os.kill(host, signal.SIGSTOP)
    try:
        until(lambda: subprocess.check_output(["ps", "-o", "stat=", "-p", str(host)]).startswith(b"T"))
        yield
    finally:
        os.kill(host, signal.SIGCONT)


def test_newer_socket_with_the_same_inode_is_not_used(directory):
    with connected(directory) as client:
        route = pool_of(client).server
        route.idle.clear()
        os.utime(route.channel.endpoint.path, ns=(0, route.file.st_mtime_ns + 10**9))
        assert client.get("missing") is None
        assert not route.idle


def test_socket_that_appears_just_after_the_check_of_a_dial_is_not_used(directory, monkeypatch):
    def add_and_replace_socket(visits, endpoint):
        add(visits, endpoint)
        os.utime(endpoint.path, ns=(0, os.stat(endpoint.path).st_mtime_ns + 10**9))

    add = Visits.add
    monkeypatch.setattr(Visits, "add", add_and_replace_socket)
    with trimaran.connect_blocking(str(directory)) as client:
        until(lambda: pool_of(client).server)
        assert client.get("missing") is None
        assert not pool_of(client).server.idle


def test_calls_of_any_size_and_their_errors_need_no_task(directory, monkeypatch):
    with connected(directory) as client:
        monkeypatch.setattr(client._portal, "begin", None)
        view = client.namespace("sizes/").using(timeout_s=SOON_S)
        for size in (0, 16_380, 70_000, *[1_400_000] * 15):  # more than any flow control window
            view.put(str(size), value := os.urandom(size))
            assert view.get(str(size)).value == value
        assert view.increment("n") == 1
        with pytest.raises(errors.LeaseNotFound):
            view.put("k", b"", lease=1)
        assert len(pool_of(client).server.idle) == 1


def test_more_threads_than_connections_lose_no_increment(directory):
    with connected(directory) as client, ThreadPoolExecutor(2 * CONNECTIONS_MAX) as pool:
        values = list(pool.map(lambda n: (n % 20, client.increment(f"n/{n % 20}")), range(400)))
    assert sorted(values) == [(key, value) for key in range(20) for value in range(1, 21)]


def test_late_response_does_not_reach_the_next_call(directory):
    with connected(directory) as client:
        client.put("late", b"v")
        with paused(directory), pytest.raises(errors.DeadlineExceeded):
            client.using(timeout_s=0.05).get("late")
        assert client.get("missing") is None


def test_silent_server_fails_a_write_that_has_no_timeout(directory):
    options = {"timeout_s": None, "keepalive_interval_s": 0.5, "keepalive_timeout_s": 0.5}
    with (
        connected(directory, **options) as client,
        paused(directory),
        pytest.raises(errors.ConnectionLost, match="PING"),
    ):
        client.put("k", b"")


def test_closing_wakes_a_waiting_thread(directory):
    with connected(directory, timeout_s=None, keepalive_interval_s=3600) as client, paused(directory):
        waiting = in_thread(client.put, "k", b"")
        until(lambda: not pool_of(client).server.idle)
        client.close()
        assert isinstance(waiting.exception(SOON_S), trimaran.client.ClientClosed)


def test_new_endpoint_is_used_immediately(directory, tmp_path):
    with trimaran.open_node_blocking(storage="memory", listen_client_urls=f"unix://{tmp_path}/s") as other:
        with connected(directory) as client:
            client.set_endpoints(other.client_urls)
            client.put("moved", b"")
        assert other.get("moved")


@pytest.mark.parametrize("change", ["working directory", "socket file"])
def test_calls_stay_with_the_server_that_the_client_is_connected_to(tmp_path, monkeypatch, change):
    (tmp_path / "other").mkdir()
    monkeypatch.chdir(tmp_path)
    with (
        trimaran.open_node_blocking(storage="memory", listen_client_urls=f"unix://{tmp_path}/s") as own,
        trimaran.open_node_blocking(storage="memory", listen_client_urls=f"unix://{tmp_path}/other/s"),
        trimaran.connect_blocking("unix://s") as client,
    ):
        client.cluster.members()
        monkeypatch.chdir("other") if change == "working directory" else os.rename("other/s", "s")
        client.put("k", b"")
        assert own.get("k")


def test_write_succeeds_if_the_server_accepts_no_further_connection(tmp_path):
    settings = {
        "listen_client_urls": f"unix://{tmp_path}/s",
        "plugin_options": {"frontend.etcd": {"connections_max": 1}},
    }
    with (
        trimaran.open_node_blocking(storage="memory", **settings) as node,
        trimaran.connect_blocking(node.client_urls) as client,
        client.watch("k"),
    ):
        assert [client.increment("k") for _ in range(5)] == [1, 2, 3, 4, 5]


def test_response_that_arrives_during_a_slow_signal_handler_counts(directory, monkeypatch):
    """After a handler that outlasts its timeout, `poll` returns no event."""

    def poll_with_handler(_timeout_ms):
        connection._poll = real
        real.poll()
        monkeypatch.setattr("trimaran_client.blocking.pool.monotonic", lambda: 1e12)
        return []

    with connected(directory) as client:
        [connection] = pool_of(client).server.idle
        real, connection._poll = connection._poll, SimpleNamespace(poll=poll_with_handler)
        assert client.put("k", b"").revision


def test_only_writer_of_a_counter_skips_its_read_and_notices_other_writes():
    def count():
        return [node.increment("n") for _ in range(4)]

    with trimaran.open_node_blocking(storage="memory", admission=[lambda _: None]) as node:  # no direct reads
        assert count() == [1, 2, 3, 4]
        before = node._inner.node.metrics.ranges
        assert count() == [5, 6, 7, 8]
        assert node._inner.node.metrics.ranges == before
        node.put("n", b"20", lease=(lease := node.lease_grant(60).id))
        assert (count(), node.get("n").lease) == ([21, 22, 23, 24], lease)
        node.delete("n")
        assert count() == [1, 2, 3, 4]
        node.put("n", b"text")
        with pytest.raises(ValueError, match="not a counter"):
            count()
