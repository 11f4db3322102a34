"""Pytest fixtures that give your tests an empty store, or a server for any etcd client.

Put this line into the top conftest.py, or into a test module, and then name a fixture as a test's argument:

    pytest_plugins = ["trimaran_testing.fixtures"]

    def test_a_seat_is_reserved_once(trimaran_store):
        assert trimaran_store.put_if_missing("seats/1A", b"ada")
        assert not trimaran_store.put_if_missing("seats/1A", b"grace")

Nothing registers itself with pytest, so other test suites are not affected. The system chooses the
ports, and logs go to `logging` as "trimaran". The server runs in a thread of the test process: it
starts in a fraction of a second, and child processes can connect to it as to any other server.
`trimaran_store` is on disk, and has a process of its own; a cluster is on disk too, and the other
stores are in memory. While a fixture is in use, the timers of async clients keep running under freezegun.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from trimaran.api.errors import LeaseNotFound
from trimaran_client import BlockingClient
from trimaran_host.embedded.blocking import open_node_blocking
from trimaran_host.embedded.trio_node import NodeSettings
from trimaran_host.shared.blocking import open_store_blocking
from trimaran_testing.backends import chosen as chosen
from trimaran_testing.backends import chosen_settings
from trimaran_testing.failover import AsyncioTestCluster, BlockingTestCluster, open_cluster_blocking
from trimaran_testing.frozen_time import keep_timers_running

_ANY_PORT = "http://127.0.0.1:0"


@dataclass(frozen=True, slots=True)
class TrimaranServer:
    """A server for etcd clients at `url`. `client` uses the same store without a socket, from any thread."""

    url: str
    client: BlockingClient

    @property
    def endpoint(self) -> str:
        """host:port, the form for etcd's clients and ETCDCTL_ENDPOINTS."""
        return urlsplit(self.url).netloc

    @property
    def host(self) -> str:
        return urlsplit(self.url).hostname or ""

    @property
    def port(self) -> int:
        return urlsplit(self.url).port or 0

    def clear(self) -> None:
        """Revoke all leases and delete all keys. The revision is not reset."""
        for lease in self.client.leases():
            with suppress(LeaseNotFound):  # it has ended in the meantime
                self.client.lease_revoke(lease)
        self.client.delete_prefix("")


@pytest.fixture(scope="session")
def trimaran_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TrimaranServer]:
    """One server for the whole test run. Its keys are shared by all tests; see `trimaran_clean`.

    For example:

        def test_server(trimaran_server):
            with trimaran.connect_blocking(trimaran_server.url) as client:
                assert client.put("k", b"v").revision > 1
    """
    folder = tmp_path_factory.mktemp("trimaran")
    with (
        keep_timers_running(),
        open_node_blocking(data_dir=folder / "data", storage="memory", listen_client_urls=[_ANY_PORT]) as client,
    ):
        yield TrimaranServer(client.client_urls[0], client)


@pytest.fixture(scope="session")
def trimaran_endpoint(trimaran_server: TrimaranServer) -> str:
    """The address of `trimaran_server` as host:port, for any etcd client.

    For example:

        def test_endpoint(trimaran_endpoint):
            with trimaran.connect_blocking(trimaran_endpoint) as client:
                assert client.get("missing") is None
    """
    return trimaran_server.endpoint


@pytest.fixture
def trimaran_clean(trimaran_server: TrimaranServer) -> TrimaranServer:
    """`trimaran_server`, without the keys and leases of earlier tests.

    For example:

        def test_nothing_is_left(trimaran_clean):
            assert trimaran_clean.client.get_prefix("").count == 0
    """
    trimaran_server.clear()
    return trimaran_server


@pytest.fixture
def trimaran_settings(tmp_path: Path, pytestconfig: pytest.Config) -> Iterator[NodeSettings]:
    """Settings for a node that the test opens itself, for example with `async with trimaran.open_node(...)`.

    For example:

        def test_with_a_small_limit(trimaran_settings):
            with trimaran.open_node_blocking(**trimaran_settings, max_txn_ops=2) as node:
                assert node.increment("visits") == 1

    The store is in memory, unless `--trimaran-storage` selects another one (trimaran_testing.backends).
    """
    with keep_timers_running():
        yield {**chosen_settings(pytestconfig, "memory"), "data_dir": tmp_path / "trimaran"}


@pytest.fixture
def trimaran_node(trimaran_settings: NodeSettings) -> Iterator[BlockingClient]:
    """An empty blocking store in memory, inside the test's process. This is the quickest fixture.

    For example:

        def test_counter(trimaran_node):
            assert trimaran_node.increment("visits") == 1
    """
    with open_node_blocking(**trimaran_settings) as client:
        yield client


@pytest.fixture
def trimaran_store_dir(tmp_path: Path) -> Iterator[Path]:
    """The directory of the test's own shared store, for async tests, and for code that opens the store itself.

    For example:

        def test_async_code(trimaran_store_dir):
            async def count():
                async with trimaran.open_store(trimaran_store_dir) as store:
                    return await store.increment("visits")

            assert asyncio.run(count()) == 1
    """
    with keep_timers_running():
        yield tmp_path / "trimaran-store"


@pytest.fixture
def trimaran_store(trimaran_store_dir: Path) -> Iterator[BlockingClient]:
    """An empty blocking store, as from `open_store_blocking`. Other processes can open `trimaran_store_dir`.

    For example:

        def test_job_is_delivered(trimaran_store):
            emails = trimaran_store.work_queue("emails")
            emails.enqueue(b"ada@example.org")
            with emails.take(timeout_s=0) as job:
                assert job.value == b"ada@example.org"

    It has the default settings. Its host exits with the test, or with the last process that still has the store open.
    """
    with open_store_blocking(trimaran_store_dir) as store:
        yield store


@pytest.fixture
def trimaran_cluster(tmp_path: Path) -> Iterator[BlockingTestCluster]:
    """The test's own cluster of three members, which it can stop, isolate and restart.

    For example:

        def test_data_survives_a_failover(trimaran_cluster):
            with trimaran.connect_blocking(trimaran_cluster.endpoints) as client:
                client.put("k", b"v")
                trimaran_cluster.stop(trimaran_cluster.leader())
                assert client.get("k").value == b"v"
    """
    with keep_timers_running(), open_cluster_blocking(3, tmp_path / "trimaran-cluster") as cluster:
        yield cluster


@pytest.fixture
def trimaran_cluster_asyncio(trimaran_cluster: BlockingTestCluster) -> AsyncioTestCluster:
    """`trimaran_cluster` with methods to await. It belongs to no event loop, so it works with any async test plugin.

    For example:

        def test_there_is_a_leader(trimaran_cluster_asyncio):
            assert asyncio.run(trimaran_cluster_asyncio.leader())
    """
    return trimaran_cluster.for_asyncio()
