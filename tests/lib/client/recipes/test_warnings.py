"""Failures of locks and periodic jobs that raise no error are logged."""

import anyio
import pytest

import trimaran
from tests.apps.host.shared.hosts import until
from tests.lib.client.ends import SOON_S
from tests.lib.client.recipes.several import HOLDS, client_of
from trimaran import recipes
from trimaran_client.locks.session import inner_session
from trimaran_client.process.system import SYSTEM

pytestmark = pytest.mark.anyio


@pytest.fixture
def logged(caplog):
    return lambda: [record.getMessage() for record in caplog.records if record.name == "trimaran.client"]


@pytest.fixture
def outlast_ttl(monkeypatch):
    now = SYSTEM.boot_time
    return lambda: monkeypatch.setattr(SYSTEM, "boot_time", lambda: now() + 100)


async def test_loss_is_logged_at_a_release(end, logged, outlast_ttl):
    async with client_of(end) as client, client.lock("orders") as lock:
        outlast_ttl()
        await lock.release()
    [text] = logged()
    assert text.startswith("lock orders is lost")


async def test_loss_is_logged_if_another_error_ends_the_block(end, logged, outlast_ttl):
    async def work():
        async with client.lock("orders"):
            outlast_ttl()
            raise KeyError

    async with client_of(end) as client:
        with pytest.raises(KeyError):
            await work()
    [text] = logged()
    assert text.startswith("lock orders is lost")


async def test_loss_that_cancels_the_block_is_not_logged(end, logged):
    async def work(session):
        async with session.lock("orders"):
            inner_session(session).lose()
            await anyio.sleep(SOON_S)

    async with client_of(end) as client, client.session() as session:
        with pytest.raises(recipes.SessionLost, match="restart"), session.cancel_on_loss():
            await work(session)
    assert logged() == []


async def test_expired_job_mentions_the_event_loop_and_no_restart(end, outlast_ttl):
    async def work():
        async with client.work_queue("jobs").take() as job:
            outlast_ttl()
            job.check()

    async with client_of(end) as client:
        await client.work_queue("jobs").enqueue(b"")
        with pytest.raises(recipes.JobLost, match=r"blocked event loop\)$"):
            await work()


@pytest.mark.parametrize("kind", HOLDS)
async def test_wait_for_ordinary_keys_is_logged_once(end, kind, logged):
    async def delete():
        with anyio.fail_after(SOON_S):
            while not logged():
                await anyio.sleep(0.002)
        for key in ("orders/2", "orders/1"):
            await client.delete(key)
            await anyio.sleep(0.05)

    async with client_of(end) as client, client.session() as session, anyio.create_task_group() as tasks:
        await client.put("orders/1", b"secret")
        await client.put("orders/2", b"secret", lease=session.lease_id)
        tasks.start_soon(delete)
        async with HOLDS[kind](session):
            [text] = logged()
    assert ("orders/2" in text, "secret" in text) == (True, False)


async def test_timeout_names_an_ordinary_key_without_its_value(end, logged):
    async with client_of(end) as client, client.lock("taken"):
        await client.put("orders/1", b"secret")
        with pytest.raises(TimeoutError, match=r"0 s: it is blocked by b'orders/1', which is not a lock's key$"):
            await client.lock("orders", timeout_s=0).__aenter__()
        with pytest.raises(TimeoutError):
            await client.lock("taken", timeout_s=0.2).__aenter__()
    assert logged() == []


def test_hung_run_is_logged_after_its_period_and_at_closing(logged, monkeypatch):
    monkeypatch.setattr("trimaran_client.life.closing.DRAIN_S", 0.1)
    with trimaran.open_node_blocking(storage="memory") as node:
        node.periodic("job", 0.01, lambda run: until(lambda: run.lost))
        until(logged)
    late, closing = logged()
    assert "'job' is still running after 0.01 s" in late
    assert "interrupted, and will not be repeated" in closing


async def test_wait_for_a_lock_with_a_nested_name_is_logged(end, logged):
    async def wait():
        async with client.lock("user"):
            pass

    async with client_of(end) as client, anyio.create_task_group() as tasks, client.lock("user/cart"):
        tasks.start_soon(wait)
        await anyio.to_thread.run_sync(until, logged)
    assert "belongs to another lock" in logged()[0]


async def test_blocking_lock_that_another_task_holds_is_refused_instead_of_freezing_the_loop():
    async def hold(task_status):
        with node.lock("l"):
            task_status.started()
            await anyio.sleep_forever()

    with trimaran.open_node_blocking(storage="memory") as node:
        async with anyio.create_task_group() as tasks:
            await tasks.start(hold)
            with pytest.raises(RuntimeError, match="use an async client"), node.lock("l"):
                pass
            tasks.cancel_scope.cancel()
        with node.lock("l") as lock:
            assert not lock.lost
