"""Leases of the client: kept alive without a task, revoked at the end of the block, and known to be lost."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from tests.lib.client.embedded.nodes import run, settings
from trimaran.api import errors
from trimaran.client import EmbeddedNode, open_node
from trimaran_client import EventKind, LeaseLost


def test_lease_is_granted_looked_up_and_revoked(tmp_path: Path) -> None:
    async def body(node: EmbeddedNode) -> None:
        lease = await node.lease_grant(60, lease_id=77)
        assert (lease.id, lease.ttl_s) == (77, 60)
        await node.put("k", b"v", lease=77)
        info = await node.lease_time_to_live(77, keys=True)
        assert (info.exists, info.granted_ttl_s, info.keys) == (True, 60, (b"k",))
        assert await node.leases() == (77,)
        assert await node.lease_renew(77) == 60
        await node.lease_revoke(77)
        assert await node.get("k") is None
        assert not (await node.lease_time_to_live(77)).exists
        with pytest.raises(errors.LeaseNotFound):
            await node.lease_renew(77)
        with pytest.raises(errors.LeaseNotFound):
            await node.lease_revoke(77)

    run(tmp_path, body)


def test_lease_lives_as_long_as_its_block(tmp_path: Path) -> None:
    async def body(node: EmbeddedNode) -> None:
        async with node.lease(10) as lease:
            await node.put("k", b"v", lease=lease.id)
            lease.check()
        assert await node.get("k") is None
        async with node.lease(10, revoke=False) as lease:
            pass
        assert await node.leases() == (lease.id,)

    run(tmp_path, body)


def test_cancelled_block_still_revokes_the_lease(tmp_path: Path) -> None:
    async def body(node: EmbeddedNode) -> None:
        async with node.watch("k") as watch:
            with trio.CancelScope() as scope:
                async with node.lease(10) as lease:
                    await node.put("k", b"v", lease=lease.id)
                    scope.cancel()
                    await trio.lowlevel.checkpoint()
            assert [(await anext(watch)).kind for _ in range(2)] == [EventKind.PUT, EventKind.DELETE]

    run(tmp_path, body)


def test_kept_alive_lease_outlives_its_ttl_and_a_plain_one_expires(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The test moves the clock by hand, so that a slow machine cannot make a lease expire."""

    async def main() -> None:
        async with open_node(**settings(tmp_path)) as node, node.lease(5) as held, node.watch("gone") as watch:
            forgotten = await node.lease_grant(5)
            await node.put("held", b"", lease=held.id)
            await node.put("gone", b"", lease=forgotten.id)
            assert (await anext(watch)).kind is EventKind.PUT
            for _ in range(300):
                clock.jump(0.1)
                await node.lease_time_to_live(held.id)
                await wait_all_tasks_blocked()
            assert (await anext(watch)).kind is EventKind.DELETE
            assert not held.lost
            assert await node.get("held") is not None
            assert await node.leases() == (held.id,)
            clock.rate = 1.0  # a stopping node polls until its threads have ended, so the clock has to run

    clock = MockClock(rate=0.0)
    monkeypatch.setattr("trimaran_client.leases.lease_expiry.now", clock.current_time)
    trio.run(main, clock=clock)


def test_lease_revoked_by_another_client_is_reported_lost(tmp_path: Path) -> None:
    async def body(node: EmbeddedNode) -> None:
        async with node.lease(2) as lease:
            await node.lease_revoke(lease.id)
            await lease.wait_lost()
            assert lease.lost
            with pytest.raises(LeaseLost, match=f"lease {lease.id:x} is lost: .* its TTL of 2 s"):
                lease.check()

    run(tmp_path, body)


def test_lease_must_be_entered_before_use(tmp_path: Path) -> None:
    async def body(node: EmbeddedNode) -> None:
        lease = node.lease(10)
        with pytest.raises(RuntimeError, match="enter the lease first"):
            _ = lease.id
        async with lease:
            with pytest.raises(RuntimeError, match="entered only once"):
                await lease.__aenter__()

    run(tmp_path, body)


@pytest.mark.parametrize("ttl_s", ["60", None])
def test_ttl_must_be_a_number(tmp_path: Path, ttl_s) -> None:
    async def body(node: EmbeddedNode) -> None:
        with pytest.raises(TypeError, match="ttl_s must be a number"):
            await node.lease_grant(ttl_s)
        for block in (node.lease(ttl_s), node.session(ttl_s=ttl_s), node.lock("lock", ttl_s=ttl_s)):
            with pytest.raises(TypeError, match="ttl_s must be a number"):
                await block.__aenter__()
        assert await node.leases() == ()
        assert (await node.lease_grant(60.0)).ttl_s == 60

    run(tmp_path, body)
