"""The blocking client over every kind of server: calls, iterators and `with` blocks, without `await`."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import trimaran
from tests.lib.client.blocking.ends import BlockingEnd
from tests.lib.client.ends import SOON_S
from trimaran.api import errors
from trimaran_client import JSON, Delete, EventKind, Get, Key, Permission, Put, Txn, WatchCompacted, connect_blocking
from trimaran_client.data.values import DeleteResult, PutResult, RangePage, TxnResult


def test_every_operation_works(threads_end: BlockingEnd) -> None:
    client, key = threads_end.client, threads_end.key
    for n in range(20):
        client.put(key(f"k/{n:02}"), b"%d" % n)
    kv = client.get(key("k/07"))
    assert kv is not None
    assert kv.value == b"7"
    assert client.get(key("missing")) is None
    assert client.get_prefix(key("k/"), limit=3).more
    assert client.get_range(key("k/05"), key("k/08")).count == 3
    assert client.request(Get.prefix(key("k/"), count_only=True)).count == 20
    assert [kv.value for kv in client.scan(key("k/"), page_size=7)] == [b"%d" % n for n in range(20)]
    assert client.txn(compare=[Key(key("k/07")).exists], success=[Put(key("k/07"), b"new")])
    assert client.delete(key("k/00"), prev_kv=True).prev_kvs[0].value == b"0"
    assert client.delete_range(key("k/01"), key("k/03")).deleted == 2
    assert client.delete_prefix(key("k/1")).deleted == 10
    with pytest.raises(errors.EmptyKey):
        client.put("", b"")


def test_request_objects_return_their_own_result_types(threads_end: BlockingEnd) -> None:
    client, key = threads_end.client, threads_end.key("k")
    assert isinstance(client.do(Put(key, b"v")), PutResult)
    assert isinstance(client.do(Get(key)), RangePage)
    assert isinstance(client.do(Txn(success=(Get(key),))), TxnResult)
    assert isinstance(client.do(Delete(key)), DeleteResult)


def test_views_are_clients(threads_end: BlockingEnd) -> None:
    client, key = threads_end.client, threads_end.key
    inside = client.namespace(key("in/"))
    inside.put("k", b"v")
    assert client.get_prefix(key("in/")).kvs[0].name == key("in/k")
    assert [kv.name for kv in inside.scan("")] == ["k"]
    typed = client.typed(JSON)
    typed.put(key("typed"), {"a": [1, 2]})
    assert typed.get(key("typed")) == {"a": [1, 2]}
    assert typed.get_prefix(key("typed")) == {key("typed").encode(): {"a": [1, 2]}}
    assert client.using(timeout_s=SOON_S, require_leader=True).get(key("in/k")) is not None
    with pytest.raises(ValueError, match="timeout_s"):
        client.using(timeout_s=0)


def test_watch_delivers_events(threads_end: BlockingEnd) -> None:
    client, key = threads_end.client, threads_end.key
    with client.watch(key("k")) as one, client.watch_prefix(key(), deletes=False) as all_puts:
        with client.watch_range(key("k"), key("l"), prev_kv=True) as some:
            client.put(key("k"), b"1")
            client.put(key("other"), b"2")
            client.delete(key("k"))
            assert [some.next(SOON_S).kind for _ in range(2)] == [EventKind.PUT, EventKind.DELETE]
        assert [event.kv.value for _, event in zip(range(2), all_puts, strict=False)] == [b"1", b"2"]
        batch = one.next_batch(SOON_S)
        assert [event.kv.value for event in batch.events] == [b"1"]
        assert next(one.batches()).events[0].kind is EventKind.DELETE
        revision = client.put(key("k"), b"3").revision
        assert next(iter(one)).revision == revision
        assert one.next_revision == revision + 1


def test_watch_of_a_compacted_revision_raises(threads_end: BlockingEnd) -> None:
    client, key = threads_end.client, threads_end.key("k")
    revision = [client.put(key, b"v").revision for _ in range(3)][-1]
    client.compact(revision)
    with pytest.raises(WatchCompacted), client.watch(key, start_revision=revision - 1) as watch:
        watch.next(SOON_S)


def test_wait_that_times_out_loses_nothing(threads_end: BlockingEnd) -> None:
    client, key = threads_end.client, threads_end.key("k")
    with client.watch(key) as watch:
        for _ in range(3):
            with pytest.raises(TimeoutError, match=r"^no event within [\d.]+ s$"):
                watch.next(timeout_s=0)
        got: list[bytes] = []
        for n in range(50):
            client.put(key, b"%d" % n)
            try:
                got.append(watch.next(timeout_s=0).kv.value)
            except TimeoutError:
                continue
        while len(got) < 50:
            got.append(watch.next(SOON_S).kv.value)
        assert got == [b"%d" % n for n in range(50)]


def test_threads_share_a_client_and_an_iterator(threads_end: BlockingEnd) -> None:
    """Exactly one thread gets each event, and no event is lost."""
    client, key = threads_end.client, threads_end.key
    with client.watch_prefix(key("n/")) as watch, ThreadPoolExecutor(8) as threads:
        taking = [threads.submit(lambda: [watch.next(SOON_S).kv.value for _ in range(25)]) for _ in range(4)]
        list(threads.map(lambda n: client.put(key(f"n/{n}"), b"%d" % n), range(100)))
        taken = [value for thread in taking for value in thread.result()]
    assert sorted(taken, key=int) == [b"%d" % n for n in range(100)]


def test_leases_are_held_for_a_block(threads_end: BlockingEnd) -> None:
    client, key = threads_end.client, threads_end.key("k")
    with client.lease(30) as lease:
        client.put(key, b"v", lease=lease.id)
        assert client.lease_time_to_live(lease.id, keys=True).keys == (key.encode(),)
        assert lease.id in client.leases()
        assert client.lease_renew(lease.id) == lease.ttl_s == 30
        assert not lease.lost
        lease.check()
    assert client.get(key) is None
    with pytest.raises(errors.LeaseNotFound):
        client.lease_renew(lease.id)
    other = client.lease_grant(60)
    client.lease_revoke(other.id)


def test_cluster_maintenance_and_auth_apis_work(threads_end: BlockingEnd) -> None:
    client, name = threads_end.client, threads_end.key("role")
    status = client.maintenance.status()
    assert status.member_id in [member.id for member in client.cluster.members()]
    assert client.maintenance.hash_kv().member_id == status.member_id
    assert client.maintenance.alarms() == ()
    with client.maintenance.snapshot() as snapshot:
        size = sum(map(len, snapshot))
        assert size == snapshot.received_bytes > 32
    client.auth.role_add(name)
    assert name in client.auth.role_list()
    client.auth.role_delete(name)
    with pytest.raises(errors.RoleNotFound):
        client.auth.role_get(name)


def test_auth_is_enabled_inspected_and_disabled(tmp_path: Path) -> None:
    with trimaran.open_node_blocking(data_dir=tmp_path) as node:
        node.auth.user_add("root", "secret")
        node.auth.role_add("root")
        node.auth.role_grant_permission("root", Permission.readwrite("app/", prefix=True))
        node.auth.user_grant_role("root", "root")
        node.auth.enable()
        assert node.auth.status().enabled
        assert node.auth.user_get("root") == ("root",)
        assert node.auth.role_get("root")[0].kind.name == "READWRITE"
        node.auth.disable()
        assert not node.auth.status().enabled


def test_remote_client_can_change_endpoints(trimaran_url: str) -> None:
    with connect_blocking(trimaran_url) as client:
        assert client.endpoints == (trimaran_url,)
        assert client.passed_over == {}
        client.set_endpoints([trimaran_url])
        assert client.sync() == client.endpoints


def test_unreachable_endpoint_fails_the_call() -> None:
    with connect_blocking("http://127.0.0.1:1", dial_timeout_s=0.2) as client, pytest.raises(errors.ApiError):
        client.get("k")


def test_invalid_arguments_are_rejected_on_entering() -> None:
    with pytest.raises(ValueError, match="dial_timeout_s"), trimaran.connect_blocking(dial_timeout_s=0):
        raise AssertionError("opened")
