"""Reads that a thread answers itself are linearizable, and bypass no plugin."""

import itertools
import sys
import threading
from bisect import bisect_left
from concurrent.futures import ThreadPoolExecutor

import pytest
from click.testing import CliRunner

import trimaran
from tests.lib.client.blocking.ends import until
from tests.lib.client.embedded.programs import run
from trimaran import Delete, Get, Put, errors
from trimaran_cli.encryption import add_key

KEYS = [f"k/{number:02}" for number in range(40)]


def is_direct(node, key=b"k"):
    node.leases()
    node.leases()  # the turn of the earlier calls has ended
    return any(node._inner.backend.calls.read_directly(key) is not None for _ in range(2))


@pytest.fixture
def frequent_switches():
    before = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    yield
    sys.setswitchinterval(before)


def check_linearizable(history):
    """Of (began, ended, revision). Each write replaces all keys, so revisions must follow real time."""
    by_end = sorted(history, key=lambda call: call[1])
    ends, newest = [call[1] for call in by_end], [0, *itertools.accumulate((call[2] for call in by_end), max)]
    assert not [call for call in history if call[2] < newest[bisect_left(ends, call[0])]]


@pytest.mark.parametrize("build", ["any", pytest.param("interpreted", marks=pytest.mark.source)])
def test_threaded_history_is_linearizable_and_shows_whole_transactions(tmp_path, frequent_switches, build):
    """With the GIL, only interpreted code can be preempted inside a transaction."""
    clock, history, written, done = itertools.count(), [], {}, threading.Event()

    def write(value):
        began = next(clock)
        revision = node.txn(success=[Put(key, value) for key in KEYS]).revision
        history.append((began, next(clock), revision))
        written[revision] = value

    def read(keys):
        seen = set()
        for key in itertools.takewhile(lambda _: not done.is_set(), itertools.cycle(keys)):
            began = next(clock)
            kv = node.get(key)
            history.append((began, next(clock), kv.mod_revision))
            seen.add((kv.mod_revision, kv.value))
        return seen

    with trimaran.open_node_blocking(data_dir=tmp_path) as node, ThreadPoolExecutor(6) as pool:
        write(b"first")
        readers = [pool.submit(read, [KEYS[0], KEYS[-1]]) for _ in range(4)]
        try:
            list(pool.map(write, (b"%d" % number for number in range(150))))
        finally:
            done.set()
        assert all(reader.result() <= written.items() for reader in readers)
        assert is_direct(node)
    check_linearizable(history)


@pytest.mark.source
def test_read_during_a_transaction_is_declined(monkeypatch):
    from trimaran.mvcc.txn import WriteTxn

    def commit(txn, real=WriteTxn.commit):
        seen.extend(node._inner.backend.calls.read_directly(key) for key in (b"k", b"new"))
        real(txn)

    with trimaran.open_node_blocking(storage="memory") as node:
        node.put("k", b"v")
        assert is_direct(node)
        seen = []
        monkeypatch.setattr(WriteTxn, "commit", commit)
        node.txn(success=[Delete("k"), Put("new")])
    assert seen == [None, None]


def test_results_errors_and_metrics_are_those_of_an_ordinary_read():
    with trimaran.open_node_blocking(storage="memory") as node:
        node.put("k", b"", lease=node.lease_grant(60).id)
        assert is_direct(node)
        assert (node.get("k"), node.get("missing")) == (node.do(Get("k")).kvs[0], None)
        with pytest.raises(errors.EmptyKey):
            node.get("")
        metrics = node._inner.node.metrics
        before = metrics.ranges
        for _ in range(200):
            node.get("k")
        until(lambda: metrics.ranges >= before + 200)
    with pytest.raises(trimaran.client.ClientClosed):
        node.get("k")


@pytest.mark.parametrize("setting", ["observers", "admission", "authorization"])
def test_plugins_see_every_read(setting):
    def plugin(*_):
        pass

    plugins = [plugin, "rbac"] if setting == "authorization" else [plugin]
    with trimaran.open_node_blocking(storage="memory", **{setting: plugins}) as node:
        assert node._inner.backend.calls.read_directly(b"k") is None


def test_second_member_ends_direct_reads(tmp_path):
    with trimaran.open_node_blocking(data_dir=tmp_path, listen_peer_urls=f"unix://{tmp_path}/peer") as node:
        assert is_direct(node)
        node.cluster.add([f"unix://{tmp_path}/other"], learner=True)
        assert not is_direct(node)


def test_evicted_value_is_read_from_the_disk(tmp_path):
    with trimaran.open_node_blocking(data_dir=tmp_path, value_cache_bytes=1) as node:
        node.put("k", b"v" * 1000)
        until(lambda: not is_direct(node))
        assert node.get("k").value == b"v" * 1000


def test_reopened_encrypted_store_returns_plain_values(tmp_path):
    assert CliRunner().invoke(add_key, [str(tmp_path / "key")]).exit_code == 0
    settings = {"wrappers": "encrypted", "plugin_options": {"wrapper.encrypted": {"key_file": tmp_path / "key"}}}
    with trimaran.open_node_blocking(data_dir=tmp_path / "data", **settings) as node:
        node.put("k", b"secret")
    with trimaran.open_node_blocking(data_dir=tmp_path / "data", **settings) as node:
        until(lambda: node.get("k") and is_direct(node))
        assert node.get("k").value == b"secret"


@pytest.mark.long
def test_member_over_postgresql_never_reads_directly(tmp_path):
    """Another member can appear and write at any time."""
    from tests.plugins.order.server import one_postgres  # the other tests also run without psycopg

    with one_postgres() as server:
        options = {"order.postgresql": {"dsn": server.dsn()}}
        with trimaran.open_node_blocking(data_dir=tmp_path, order="postgresql", plugin_options=options) as node:
            node.put("k", b"v")
            assert not is_direct(node)


@pytest.mark.long
def test_write_that_the_disk_refuses_is_never_read(tmp_path):
    program = """
        import contextlib, logging, resource, trimaran
        logging.disable()
        with contextlib.suppress(trimaran.NodeError), trimaran.open_node_blocking(data_dir="data") as node:
            node.put("k", b"old")
            resource.setrlimit(resource.RLIMIT_FSIZE, (1, 1))
            for call in (lambda: node.put("k", b"new"), lambda: node.get("k")):
                try:
                    print(call())
                except trimaran.errors.ApiError:
                    print("failed")
    """
    assert run(program, tmp_path) == ["failed", "failed"]
