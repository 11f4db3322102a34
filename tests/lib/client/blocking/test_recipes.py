"""The blocking recipes, over every kind of server. The async recipes have their own, more detailed tests."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

from tests.lib.client.blocking.ends import BlockingEnd, in_thread, until
from tests.lib.client.ends import SOON_S, End
from trimaran.client import open_node_blocking
from trimaran.recipes import snapshot_status
from trimaran_client import Key, Put
from trimaran_client.blocking.prefix_recipes import (
    BlockingCache,
    BlockingCopy,
    BlockingEndpointManager,
    BlockingMirror,
    leasing_blocking,
)
from trimaran_client.blocking.queues import BlockingPriorityQueue, BlockingQueue
from trimaran_client.blocking.recipes import (
    BlockingBarrier,
    BlockingDoubleBarrier,
    BlockingTransaction,
    ordered_blocking,
    save_snapshot_blocking,
    stm_blocking,
)
from trimaran_client.blocking.sessions import BlockingRWMutex
from trimaran_client.locks.inner_session import SessionLost
from trimaran_client.locks.mutex import LockLost
from trimaran_client.recipes import SnapshotProgress
from trimaran_client.recipes.barrier import BarrierHeld
from trimaran_client.recipes.naming import Added, Deleted, Endpoint
from trimaran_client.recipes.transactional import TooManyConflicts


def test_lock_is_held_by_one_thread_at_a_time(threads_end: BlockingEnd) -> None:
    client, name = threads_end.client, threads_end.key("lock")
    inside: list[int] = []
    tokens: list[int] = []

    def work(_: int) -> None:
        with client.lock(name) as lock:
            inside.append(1)
            assert len(inside) == 1
            assert not lock.lost
            lock.check()
            assert client.txn(compare=[lock.held], success=[Put(threads_end.key("n"), b"v")])
            tokens.append(lock.fencing_token)
            inside.pop()

    with ThreadPoolExecutor(6) as threads:
        list(threads.map(work, range(12)))
    assert tokens == sorted(set(tokens))
    assert client.get_prefix(name).count == 0


def test_lock_that_is_released_in_its_block_can_be_entered_there_again(threads_end: BlockingEnd) -> None:
    client, name = threads_end.client, threads_end.key("lock")
    with client.session() as session:
        with session.lock(name) as lock:
            lock.release()
            with lock:
                assert client.get_prefix(name).count == 1
        assert client.get_prefix(name).count == 0


def test_session_locks_are_acquired_and_released(threads_end: BlockingEnd) -> None:
    client, name = threads_end.client, threads_end.key("lock")
    with client.session(ttl_s=20) as session, client.session(ttl_s=20) as other:
        assert session.ttl_s == 20
        lock, theirs = session.lock(name), other.lock(name)
        assert lock.try_acquire()
        assert lock.acquired
        assert not theirs.try_acquire()
        with pytest.raises(TimeoutError):
            theirs.acquire(timeout_s=0.05)
        lock.release()
        with theirs as held:
            assert held is theirs
            assert held.key.endswith(b"%x" % other.lease_id)
            assert held.session.lease_id == other.lease_id
        assert not theirs.acquired
    assert session.lease_id not in client.leases()


def test_election_has_one_leader_that_others_observe(threads_end: BlockingEnd) -> None:
    client, name = threads_end.client, threads_end.key("election")
    election = client.election(name)
    observed = election.observe()
    with election.campaign(b"first") as leadership:
        assert election.leader().value == b"first"
        second = in_thread(lambda: _lead(threads_end, name))
        leadership.proclaim(b"still first")
        assert observed.next(SOON_S).value in (b"first", b"still first")
        until(lambda: client.get_prefix(name).count == 2)
    assert second.result(SOON_S) == b"second"
    while True:  # earlier proclamations come first, then the second leader's
        leader = observed.next(SOON_S)
        if leader.value == b"second":
            break
        assert leader.value in (b"first", b"still first")


def _lead(end: BlockingEnd, name: str) -> bytes:
    with end.client.session() as session, session.election(name).campaign(b"second") as leadership:
        assert leadership.session.lease_id == session.lease_id
        return end.client.election(name).leader().value


def test_shared_lock_has_many_readers_or_one_writer(threads_end: BlockingEnd) -> None:
    with threads_end.client.session() as session:
        rwmutex = BlockingRWMutex(session, threads_end.key("rw"))
        with rwmutex.read() as share, rwmutex.read():
            assert not share.lost
            with pytest.raises(TimeoutError), rwmutex.write(timeout_s=0.05):
                raise AssertionError("write lock acquired during a read")
        with rwmutex.write() as lock:
            lock.check()
        assert threads_end.client.get_prefix(threads_end.key("rw")).count == 0


def test_barriers_block_threads(threads_end: BlockingEnd) -> None:
    client, key = threads_end.client, threads_end.key
    barrier = BlockingBarrier(client, key("barrier"))
    barrier.hold()
    with pytest.raises(BarrierHeld):
        barrier.hold()
    waiting = [in_thread(barrier.wait) for _ in range(3)]
    assert not any(each.done() for each in waiting)
    barrier.release()
    for each in waiting:
        each.result(SOON_S)

    entered: list[int] = []

    def phase() -> int:
        with client.session() as session, BlockingDoubleBarrier(session, key("double"), 3):
            entered.append(1)
            return len(entered)

    phases = [in_thread(phase) for _ in range(2)]
    assert not any(each.done() for each in phases)
    phases.append(in_thread(phase))
    assert max(each.result(SOON_S) for each in phases) == 3


def test_queues_deliver_each_value_once(threads_end: BlockingEnd) -> None:
    client, key = threads_end.client, threads_end.key
    queue, urgent = BlockingQueue(client, key("queue")), BlockingPriorityQueue(client, key("urgent"))
    taking = [in_thread(queue.dequeue) for _ in range(4)]
    for n in range(4):
        queue.enqueue(b"%d" % n)
    assert sorted(each.result(SOON_S) for each in taking) == [b"0", b"1", b"2", b"3"]
    urgent.enqueue(b"later", 9)
    urgent.enqueue(b"now", 1)
    assert [urgent.dequeue(), urgent.dequeue()] == [b"now", b"later"]


def test_stm_function_runs_in_the_calling_thread_until_it_commits(threads_end: BlockingEnd) -> None:
    client, key = threads_end.client, threads_end.key
    client.put(key("n"), b"0")

    def count(_: int) -> None:
        thread = threading.get_ident()

        def add(txn: BlockingTransaction) -> int:
            assert threading.get_ident() == thread
            number = int(txn.get(key("n")) or b"0") + 1
            txn.put(key("n"), b"%d" % number)
            txn.delete(key("never there"))
            return number

        assert stm_blocking(client, add, prefetch=[key("n")], attempts_max=1000) > 0

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(count, range(20)))
    kv = client.get(key("n"))
    assert kv is not None
    assert kv.value == b"20"


def test_stm_function_error_propagates_and_nothing_is_written(threads_end: BlockingEnd) -> None:
    client, key = threads_end.client, threads_end.key("k")

    def fail(txn: BlockingTransaction) -> None:
        txn.put(key, b"v")
        raise LookupError("no")

    def conflict(txn: BlockingTransaction) -> None:
        revision = txn.rev(key)
        client.put(key, b"%d" % revision)
        txn.put(key, b"mine")

    with pytest.raises(LookupError):
        stm_blocking(client, fail)
    assert client.get(key) is None
    with pytest.raises(TooManyConflicts):
        stm_blocking(client, conflict, attempts_max=2)


def test_mirror_reads_the_base_and_then_updates(threads_end: BlockingEnd) -> None:
    client, key = threads_end.client, threads_end.key
    client.put(key("p/1"), b"v")
    mirror = BlockingMirror(client, key("p/"))
    assert [kv.name for kv in mirror.base()] == [key("p/1")]
    assert mirror.revision > 0
    with mirror.updates() as updates:
        client.put(key("p/2"), b"v")
        assert updates.next(SOON_S).kv.name == key("p/2")


def test_copy_goes_from_one_client_to_another(threads_end: BlockingEnd, tmp_path: Path) -> None:
    client, key = threads_end.client, threads_end.key
    for n in range(5):
        client.put(key(f"p/{n}"), b"%d" % n)
    with open_node_blocking(data_dir=tmp_path / "copy", storage="memory") as other:
        with BlockingCopy(client, other, key("p/"), "copied/", txn_ops_max=2) as copying:
            while not copying.next(SOON_S).revision:
                pass
            client.put(key("p/5"), b"5")
            while other.get("copied/5") is None:
                copying.next(SOON_S)
        assert [kv.value for kv in other.get_prefix("copied/")] == [b"%d" % n for n in range(6)]


def test_endpoints_are_added_watched_and_resolved(threads_end: BlockingEnd) -> None:
    manager = BlockingEndpointManager(threads_end.client, threads_end.key("service"))
    key = manager.target + "/1"
    with manager.watch() as watch, manager.resolver() as resolver:
        assert watch.next(SOON_S) == ()
        manager.add(key, Endpoint("host:1"))
        assert watch.next(SOON_S) == (Added(key.encode(), Endpoint("host:1")),)
        assert watch.endpoints == manager.list() == {key.encode(): Endpoint("host:1")}
        while resolver.addresses != ("host:1",):
            resolver.next(SOON_S)
        manager.delete(key)
        assert watch.next(SOON_S) == (Deleted(key.encode()),)


def test_cache_is_read_without_a_server(threads_end: BlockingEnd) -> None:
    client, key = threads_end.client, threads_end.key
    client.put(key("c/1"), b"v")
    with BlockingCache(client, key("c/")) as cache:
        assert cache.peek(key("c/1")).kv is not None
        changes = cache.changes()
        revision = client.put(key("c/2"), b"w").revision
        kv = cache.get(key("c/2"))
        assert kv is not None
        cache.wait_revision(revision)
        assert cache.revision >= revision
        assert [kv.value for kv in cache.peek_prefix()] == [b"v", b"w"]
        assert changes.next(SOON_S).kv.name == key("c/2")
        assert (len(cache), cache.error) == (2, None)


def test_leasing_client_owns_the_keys_it_reads(threads_end: BlockingEnd) -> None:
    client, key = threads_end.client, threads_end.key
    with leasing_blocking(client, key("leasing/")) as owner:
        owner.put(key("k"), b"v")
        assert owner.get(key("k")) is not None
        assert owner.owns(key("k"))
        assert owner.lease_id in client.leases()
    assert client.get_prefix(key("leasing/")).count == 0


def test_ordered_reads_and_snapshots(threads_end: BlockingEnd, tmp_path: Path) -> None:
    client, key = threads_end.client, threads_end.key("k")
    ordered = ordered_blocking(client)
    revision = ordered.put(key, b"v").revision
    assert ordered.get(key, serializable=True) is not None
    progress = SnapshotProgress()
    saved = save_snapshot_blocking(client, tmp_path / "saved", progress=progress)
    assert progress.bytes_done == progress.bytes_total == saved.bytes_total
    assert snapshot_status(saved.path).revision >= revision


# -- loss of a lock, a leadership or a session


def test_cancel_on_loss_interrupts_a_wait(threads_end: BlockingEnd) -> None:
    client, key = threads_end.client, threads_end.key
    entered = threading.Event()

    def work() -> str:
        with client.session() as session, session.lock(key("lock")) as lock:
            try:
                with lock.cancel_on_loss(), client.watch(key("never")) as watch:
                    entered.set()
                    watch.next(SOON_S)
            except Exception as error:
                assert lock.lost
                return type(error).__name__
        return "nothing"

    working = in_thread(work)
    assert entered.wait(SOON_S)
    assert client.delete_prefix(key("lock")).deleted == 1
    assert working.result(SOON_S) == "LockLost"


def test_cancel_on_loss_prevents_later_writes(threads_end: BlockingEnd) -> None:
    client, key = threads_end.client, threads_end.key
    for _ in range(5):
        with client.session() as session, session.lock(key("lock")) as lock:
            with pytest.raises(LockLost), lock.cancel_on_loss():  # noqa: PT012 - the test is about which call raises
                client.delete_prefix(key("lock"))
                in_thread(lock.wait_lost).result(SOON_S)
                client.put(key("late"), b"v")
            assert client.get(key("late")) is None


def test_cancel_on_loss_prevents_a_write_that_begins_before_the_loss_has_reached_the_thread(threads_end):
    client, key = threads_end.client, threads_end.key

    def lose_and_stall_until_the_next_call(claim, is_lost):
        calls = client._portal.calls
        claim.lose("the test says so")
        is_lost.set()
        until(lambda: client._portal.calls > calls)

    for _ in range(5):  # trio runs the tasks of one turn in a random order
        is_lost = threading.Event()
        with client.session() as session, session.lock(key("lock")) as lock:
            with pytest.raises(LockLost), lock.cancel_on_loss():  # noqa: PT012 - the test is about which call raises
                client._portal.post(partial(lose_and_stall_until_the_next_call, lock._inner._held(), is_lost))
                assert is_lost.wait(SOON_S)
                client.put(key("late"), b"v")
            assert client.get(key("late")) is None


def test_cancel_on_loss_prevents_the_commit_of_a_transaction_that_outlasts_its_lock(threads_end):
    client, key = threads_end.client, threads_end.key

    def write_and_lose_the_lock(txn):
        txn.put(key("late"), b"v")
        in_thread(lambda: (client.delete_prefix(key("lock")), lock.wait_lost())).result(SOON_S)

    for _ in range(5):
        with client.lock(key("lock")) as lock, pytest.raises(LockLost), lock.cancel_on_loss():
            stm_blocking(client, write_and_lose_the_lock)
        assert client.get(key("late")) is None


def test_cancel_on_loss_raises_at_the_end_of_a_block_without_calls(threads_end: BlockingEnd) -> None:
    client = threads_end.client
    with client.session() as session:
        with pytest.raises(SessionLost), session.cancel_on_loss():
            session.orphan()
        session.wait_lost()
        assert session.lost
        with pytest.raises(SessionLost):
            session.check()
        with pytest.raises(SessionLost), session.cancel_on_loss():
            raise AssertionError("entered after the loss")


def test_block_that_fails_to_enter_leaves_no_key(end: End, tmp_path: Path) -> None:
    with BlockingEnd.open(end) as opened, opened.client.lock(opened.key("lock")):
        waiting = opened.client.lock(opened.key("lock"), timeout_s=0.05)
        for _ in range(2):
            with pytest.raises(TimeoutError), waiting:
                raise AssertionError("two holders")
        until(lambda: opened.client.get_prefix(opened.key("lock")).count == 1)


def test_body_exception_propagates_unchanged(threads_end: BlockingEnd) -> None:
    client, name = threads_end.client, threads_end.key("lock")
    with pytest.raises(LookupError, match="mine") as raised, client.lock(name):
        raise LookupError("mine")
    assert raised.value.__cause__ is None
    assert client.get_prefix(name).count == 0
    with client.lock(name):
        assert not client.txn(compare=[Key(name).exists])
