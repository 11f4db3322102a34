"""Closing a client never gives a lock to a second holder while a block of the first still runs."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext

import anyio
import pytest

import trimaran
from tests.apps.host.shared.hosts import until
from tests.lib.client.ends import SOON_S
from tests.lib.client.recipes.several import HOLDS
from trimaran import recipes
from trimaran_client import ClientClosed
from trimaran_client.blocking import blocks as holding
from trimaran_client.life import closing
from trimaran_client.process.system import SYSTEM
from trimaran_client.queues.delivery import Delivery

pytestmark = pytest.mark.anyio


@pytest.fixture(autouse=True)
def _patient(monkeypatch):
    monkeypatch.setattr("trimaran_client.life.closing.DRAIN_S", 600.0)


@pytest.fixture
def _impatient(_patient, monkeypatch):
    monkeypatch.setattr("trimaran_client.life.closing.DRAIN_S", 0.0)
    for module in (closing, holding):
        monkeypatch.setattr(module, "GRACE_S", 0.0)


@pytest.fixture(scope="module")
def running():
    with trimaran.open_node_blocking(storage="memory", listen_client_urls="http://127.0.0.1:0") as node:
        yield node


@pytest.fixture
def server(running):
    yield running
    running.delete_prefix("")


@pytest.fixture
def client(server):
    with trimaran.connect_blocking(server.client_urls) as client:
        yield client


@pytest.fixture
def threads():
    with ThreadPoolExecutor() as pool:
        yield pool


def is_draining(client):
    return client._inner.backend.lives.at(client._portal.thread_id).holders.is_closed


def close_in_thread(client, threads):
    closing = threads.submit(client.close)
    until(lambda: is_draining(client))
    return closing


@pytest.mark.parametrize("kind", HOLDS)
def test_close_waits_for_the_block_of_another_thread(server, client, threads, kind):
    session = client.session().__enter__()
    with HOLDS[kind](session if kind == "write lock" else client) as held:
        closing = close_in_thread(client, threads)
        with client.lock("nested"):
            assert client.txn(compare=[held.held])
    closing.result(SOON_S)
    assert not server.get_prefix("")


def test_close_waits_for_a_lock_from_acquire(server, client, threads):
    lock = client.session().__enter__().lock("orders")
    lock.acquire()
    closing = close_in_thread(client, threads)
    assert client.txn(compare=[lock.held])
    lock.release()
    closing.result(SOON_S)


def test_closing_client_begins_no_new_block(server, client, threads):
    with client.lock("orders"):
        closing = close_in_thread(client, threads)
        with pytest.raises(ClientClosed):
            threads.submit(client.lock("other").__enter__).result(SOON_S)
    closing.result(SOON_S)
    assert not server.get_prefix("")


def test_job_still_takes_locks_while_the_client_closes(server, client, threads):
    (jobs := client.work_queue("jobs")).enqueue(b"")
    with jobs.take():
        closing = threads.submit(client.close)
        until(lambda: client._portal.is_closing)
        with client.lock("orders") as lock:
            assert client.txn(compare=[lock.held])
    closing.result(SOON_S)
    assert not server.get_prefix("")


@pytest.mark.parametrize("waited", [lambda held: held, lambda held: held.session], ids=["leadership", "session"])
def test_close_ends_a_wait_for_the_loss(server, client, threads, waited):
    def lead():
        with HOLDS["election"](client) as held:
            is_leading.set()
            waited(held).wait_lost()

    is_leading = threading.Event()
    leading = threads.submit(lead)
    assert is_leading.wait(SOON_S)
    client.close()
    assert isinstance(leading.exception(SOON_S), ClientClosed)
    assert not server.get_prefix("")


def test_close_ends_a_holders_wait_for_a_job(server, client, threads, monkeypatch):
    def lead():
        with HOLDS["election"](client), client.work_queue("jobs").take():
            pass

    def report_wait(delivery, revision):
        is_waiting.set()
        return until_changed(delivery, revision)

    is_waiting = threading.Event()
    until_changed = Delivery._until_changed
    monkeypatch.setattr(Delivery, "_until_changed", report_wait)
    leading = threads.submit(lead)
    assert is_waiting.wait(SOON_S)
    client.close()
    assert isinstance(leading.exception(SOON_S), ClientClosed)
    assert not server.get_prefix("")


@pytest.mark.parametrize("kind", HOLDS)
def test_close_releases_the_block_of_its_caller(server, client, kind):
    with client.session() as session, HOLDS[kind](session):
        client.close()
        assert not server.get_prefix("")


def test_close_releases_the_block_of_a_second_closer(server, client, threads):
    with client.lock("orders"):
        closing = close_in_thread(client, threads)
        client.close()
        assert not server.get_prefix("")
    closing.result(SOON_S)


@pytest.mark.usefixtures("_impatient")
@pytest.mark.parametrize("outlasts_ttl", [False, True])
def test_lock_that_is_still_in_use_stays_until_it_expires(server, client, threads, monkeypatch, caplog, outlasts_ttl):
    now = SYSTEM.boot_time
    with pytest.raises(recipes.LockLost) if outlasts_ttl else nullcontext(), client.lock("orders") as lock:
        threads.submit(client.close).result(SOON_S)
        assert server.get(lock.key)
        monkeypatch.setattr(SYSTEM, "boot_time", lambda: now() + 100 * outlasts_ttl)
    assert "lock orders is still in use" in caplog.text


@pytest.mark.usefixtures("_impatient")
def test_block_that_the_close_ends_is_released(server, client, threads, monkeypatch):
    monkeypatch.setattr(holding, "GRACE_S", 600.0)
    with client.lock("orders"), client.watch("quiet") as watch:
        closing = threads.submit(client.close)
        assert list(watch) == []
    closing.result(SOON_S)
    assert not server.get_prefix("")


@pytest.mark.usefixtures("_impatient")
def test_host_of_a_shared_store_ends_a_kept_lock_with_its_block(tmp_path, threads):
    with trimaran.open_store_blocking(tmp_path) as other:
        store = trimaran.open_store_blocking(tmp_path)
        with store.lock("orders", ttl_s=600) as lock:
            threads.submit(store.close).result(SOON_S)
            # Once the host has ended the lease of a client that has left later, it has looked at this one too.
            with trimaran.open_store_blocking(tmp_path) as third:
                holders = third._inner.backend.lives.at(third._portal.thread_id).holders
                holders.kept_leases.add(left := other.lease_grant(600).id)
            until(lambda: left not in other.leases())
            assert other.get(lock.key)
        until(lambda: not other.get_prefix("orders/"))


async def test_async_client_waits_for_the_block_of_another_task(end):
    async def work(task_status):
        async with client.lock(end.key("orders")) as lock:
            task_status.started()
            with pytest.raises(ClientClosed):
                await lock.wait_lost()
            done.append((await client.txn(compare=[lock.held])).succeeded)

    done = []
    async with anyio.create_task_group() as tasks, end.connect() as client:
        await tasks.start(work)
    assert done == [True]


async def test_async_client_releases_the_block_of_its_closer(server):
    client = await trimaran.connect(server.client_urls)
    async with client.lock("orders"):
        await client.aclose()
        assert not server.get_prefix("")


@pytest.mark.usefixtures("_impatient")
async def test_async_shared_store_keeps_a_lock_until_its_block_ends(tmp_path):
    async def work(task_status):
        async with store.lock("orders", ttl_s=600):
            task_status.started()
            await may_end.wait()

    may_end = anyio.Event()
    async with trimaran.open_store(tmp_path) as other:
        async with anyio.create_task_group() as tasks:
            async with trimaran.open_store(tmp_path) as store:
                await tasks.start(work)
            with pytest.raises(TimeoutError):
                await other.lock("orders", timeout_s=0.5).__aenter__()
            may_end.set()
        async with other.lock("orders", timeout_s=SOON_S):
            pass
