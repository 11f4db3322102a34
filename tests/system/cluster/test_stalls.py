"""Real members whose disks hang."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import grpc
import pytest

from tests.lib.server.metrics.scraping import scrape
from tests.system.cluster import hanging_disk
from tests.system.cluster.harness import cluster_of, events, wait_for
from tests.system.cluster.history import eventually

pytestmark = [pytest.mark.long, pytest.mark.cluster]


@pytest.fixture
def cluster():
    with cluster_of(3, start=False) as made:
        for member in made.members.values():
            hanging_disk.prepare(made, member)
        made.start()
        yield made


@contextmanager
def renewed_through(cluster, name):
    """A lease of 3 s, which must survive the block."""
    client, done = cluster.client(name), threading.Event()
    lease = eventually("a lease", lambda: client.grant(3)).ID

    def renew():
        while not done.wait(0.3):
            with suppress(grpc.RpcError):
                client.keep_alive(lease)

    with ThreadPoolExecutor(1) as pool:
        pool.submit(renew)
        try:
            for each in cluster.names:  # a member whose disk hangs before it has written the grant would stall
                eventually("a read", lambda each=each: cluster.client(each).range(b"k"))
            yield
            assert eventually("a renewal", lambda: [client.keep_alive(lease)]) == [3]
        finally:
            done.set()


def refuses_reads(client):
    try:
        client.range(b"k", timeout_s=1.0)
    except grpc.RpcError as error:
        return error.details() == "etcdserver: no leader"
    return False


def stalled_gauge(cluster, name):
    return scrape(cluster.members[name].server.url)["trimaran_writes_stalled"].value()


def test_leader_with_a_hung_disk_hands_over_and_still_passes_renewals_on(cluster):
    name = cluster.wait_leader()
    other = cluster.client(cluster.followers()[0])
    with renewed_through(cluster, name), hanging_disk.hanging(cluster, name):
        other.put(b"k", b"1")
        wait_for("it hands over", lambda: events(cluster, name, "leadership_handed_over"))
        assert not cluster.members[name].server.healthy()
        assert stalled_gauge(cluster, name) == 1
        wait_for("it sends clients away", lambda: refuses_reads(cluster.client(name)))
        eventually("a write", lambda: other.put(b"k", b"2"))
    cluster.wait_healthy(name)
    assert stalled_gauge(cluster, name) == 0
    assert cluster.client(name).range(b"k").kvs[0].value == b"2"
