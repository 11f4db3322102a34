"""Data is freed as soon as it is no longer needed, without the cyclic garbage collector.

A server collects rarely, and never what it had loaded at its start. Compiled code has cycles that the source does not
show, so these tests matter most on the compiled build.
"""

import gc
import tracemalloc
from contextlib import contextmanager

import pytest
import trio

from tests.kernel.member.plain import PlainMember
from tests.system.durability.nodes import put
from trimaran.api import messages as pb
from trimaran_sqlite.state import SqliteState
from trimaran_testing.cluster import open_cluster

KV = "/etcdserverpb.KV/"
KEYS, VALUE_BYTES = 200, 50_000
ALL_BYTES = KEYS * VALUE_BYTES


@contextmanager
def traced():
    """Yields a function that returns the bytes allocated since, and not yet freed."""
    gc.collect()
    gc.disable()
    tracemalloc.start()
    try:
        yield lambda: tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
        gc.enable()


@pytest.fixture(scope="module")
def plain(tmp_path_factory):
    """Its old values are only on disk, so a read of them allocates."""
    store = SqliteState(tmp_path_factory.mktemp("state") / "state.db")
    plain = PlainMember(store=store)
    for filler in (b"o", b"n"):
        for n in range(KEYS):
            plain.call(KV + "Put", pb.PutRequest(key=b"k%d" % n, value=filler * VALUE_BYTES))
    plain.commit()
    yield plain
    store.close()


def old(**fields):
    return pb.RangeRequest(key=b"k", range_end=b"l", revision=KEYS + 1, **fields)


READS = {
    "list": ("Range", old()),
    "sorted list": ("Range", old(limit=1, sort_order="DESCEND", sort_target="MOD")),
    "transaction": ("Txn", pb.TxnRequest(success=[pb.RequestOp(request_range=old())])),
    "stream": ("RangeStream", old()),
    "sorted stream": ("RangeStream", old(sort_target="MOD")),
}


@pytest.mark.parametrize("cancelled", [False, True])
@pytest.mark.parametrize("read", READS)
def test_long_read_frees_what_it_has_read(plain, read, cancelled):
    method, request = READS[read]
    with traced() as allocated:
        call = plain.start(KV + method, request)
        for _ in range(8):
            plain.member.background()
        assert call.status is None
        assert allocated() > ALL_BYTES // 5
        if cancelled:
            call.cancel()
        plain.settle()
        call.sent.clear()
        assert allocated() < ALL_BYTES // 20


def test_cancelled_watch_frees_its_events(plain):
    with traced() as allocated:
        call, stream = plain.stream("/etcdserverpb.Watch/Watch")
        create = pb.WatchCreateRequest(key=b"k", range_end=b"l", start_revision=1, prev_kv=True)
        stream.on_message(pb.WatchRequest(create_request=create).SerializeToString())
        for _ in range(25):
            plain.member.background()
        assert allocated() > ALL_BYTES
        call.cancel()
        plain.settle()
        call.sent.clear()
        assert allocated() < ALL_BYTES // 20


def test_installed_snapshot_frees_the_old_state(tmp_path):
    async def main():
        settings = {"heartbeat_interval_s": 0.05, "election_timeout_s": 2.0}
        async with open_cluster(
            3, tmp_path, storage="sqlite", snapshot_count=5, snapshot_catchup_entries=0, **settings
        ) as cluster:
            leader = cluster.leader
            behind = next(node for node in cluster.nodes.values() if node is not leader)
            name = behind.config.name
            for n in range(KEYS):
                assert await put(leader, b"k%d" % n, bytes(VALUE_BYTES))
            await cluster.until(lambda: behind.member.store.revision == leader.member.store.revision)
            await cluster.stop(name)
            with traced() as allocated:
                behind = await cluster.start(name)
                for _ in range(2):  # the state that it has loaded, and one that it has installed
                    before = id(behind.member.machine)
                    cluster.net.isolate(name, [each for each in cluster.nodes if each != name])
                    needed = behind.member.consensus.last_index + 1
                    while leader.member.consensus.first_index <= needed + 20:
                        assert await put(leader, b"small")
                    cluster.net.heal()
                    await cluster.until(lambda: behind.member.store.revision == leader.member.store.revision)
                    assert id(behind.member.machine) != before
                    assert allocated() < 1.5 * ALL_BYTES

    trio.run(main)
