"""A block that ends normally after its lock was lost raises, unless the program has seen the loss."""

import threading
from contextlib import suppress

import pytest

import trimaran
from tests.apps.host.shared.hosts import until
from tests.lib.client.recipes.several import HOLDS, client_of
from trimaran import recipes
from trimaran_client.blocking.waiting import losses
from trimaran_client.locks import block, inner_claim
from trimaran_client.process.system import SYSTEM

pytestmark = pytest.mark.anyio


def error_of(kind):
    return recipes.LeadershipLost if kind == "election" else recipes.LockLost


@pytest.fixture
def outlast_ttl(monkeypatch):
    now = SYSTEM.boot_time
    return lambda: monkeypatch.setattr(SYSTEM, "boot_time", lambda: now() + 100)


@pytest.fixture
def _unwatched(monkeypatch):
    """Only the release can notice that the key is gone."""
    for module in (block, inner_claim):
        monkeypatch.setattr(module, "UNWATCHED_S", 600)


@pytest.fixture
def node():
    with trimaran.open_node_blocking(storage="memory") as node:
        yield node


@pytest.mark.parametrize("kind", HOLDS)
async def test_block_that_has_outlasted_its_lease_raises_and_leaves_no_key(end, kind, outlast_ttl):
    async with client_of(end) as client:
        async with client.session() as session:
            async with HOLDS[kind](session):
                pass
            with pytest.raises(error_of(kind), match=f"{kind} orders is lost.*overlapped"):
                async with HOLDS[kind](session):
                    outlast_ttl()
        assert not await client.get_prefix("orders/")


@pytest.mark.usefixtures("_unwatched")
@pytest.mark.parametrize("kind", HOLDS)
async def test_release_notices_a_deleted_key(end, kind):
    async with client_of(end) as client, client.session() as session:
        with pytest.raises(error_of(kind), match="its key was deleted"):
            async with HOLDS[kind](session) as held:
                await client.delete(held.key)


@pytest.mark.usefixtures("_unwatched")
@pytest.mark.parametrize("kind", HOLDS)
def test_release_in_a_thread_notices_a_deleted_key(node, kind):
    with node.session() as session, pytest.raises(error_of(kind)), HOLDS[kind](session) as held:
        node.delete(held.key)


@pytest.mark.usefixtures("_unwatched")
@pytest.mark.parametrize("earlier_uses", [0, 3], ids=["on a new lease", "on a spare lease"])
def test_short_block_notices_a_revoked_lease_and_the_next_one_works(node, earlier_uses):
    lock = node.lock("orders")
    for _ in range(earlier_uses):
        with lock:
            pass
    with pytest.raises(recipes.LockLost), lock:
        node.lease_revoke(lock.holder().lease_id)
    with lock as held:
        assert node.txn(compare=[held.held])


@pytest.mark.parametrize(
    "notice",
    [lambda lock: lock.lost, recipes.Mutex.check, lambda lock: lock.session.check(), lambda lock: lock.session.lost],
)
async def test_seen_loss_is_neither_raised_nor_logged(end, notice, caplog, outlast_ttl):
    async with client_of(end) as client, client.lock("orders") as lock:
        outlast_ttl()
        with suppress(recipes.LockLost, recipes.SessionLost):
            assert notice(lock)
    assert "is lost" not in caplog.text


async def test_giving_it_up_inside_the_block_is_no_loss(end):
    async with client_of(end) as client, client.session() as session:
        async with session.election("resigned").campaign(b"") as leadership:
            await leadership.resign()
        async with session.lock("released") as lock:
            await lock.release()
        async with session.lock("orphaned") as lock:
            await session.orphan()
        assert [kv.key for kv in await client.get_prefix("")] == [lock.key]
        await client.lease_revoke(session.lease_id)


def test_loss_that_cannot_interrupt_the_thread_is_raised_once_at_the_end(node):
    with node.lock("orders") as lock, pytest.raises(recipes.LockLost), lock.cancel_on_loss():  # noqa: PT012
        threading.Thread(target=node.delete, args=[lock.key]).start()
        until(lambda: losses().outcomes[-1].is_done)


def test_loss_that_has_interrupted_the_thread_is_not_raised_again(node):
    with node.lock("orders") as lock, lock.cancel_on_loss():
        threading.Thread(target=node.delete, args=[lock.key]).start()
        until(lambda: losses().outcomes[-1].is_done)
        with pytest.raises(recipes.LockLost):
            node.get("key")
