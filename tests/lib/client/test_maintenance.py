"""Alarms, status, hashes, defragmentation, snapshots and the rest of the `maintenance` API."""

from __future__ import annotations

import hashlib

import anyio
import pytest

import trimaran
from tests.lib.client.ends import SOON_S, End
from tests.lib.client.own_ends import OwnEnd
from tests.system.cluster.harness import cluster_of
from trimaran.api import messages as pb
from trimaran_client import Alarm, AlarmKind, Client, Snapshot, errors

pytestmark = pytest.mark.anyio

QUOTA_BYTES = 2 * 1024 * 1024
SHA256_BYTES = 32


# -- status and hashes


async def test_status_is_typed(end: End) -> None:
    async with end.connect() as client:
        put = await client.put(end.key("k"), b"v")
        (member,) = await client.cluster.members()
        status = await client.maintenance.status()
        assert status.is_leader
        assert status.leader == status.member_id == member.id
        assert status.cluster_id > 0
        assert status.revision >= put.revision
        assert int(status.version.split(".")[0]) == 3
        assert status.db_size_bytes >= status.db_size_in_use_bytes >= 0
        assert status.raft_index >= status.raft_applied_index > 0
        assert status.raft_term > 0
        assert not status.is_learner
        assert status.errors == ()
        assert status.downgrade_target == ""
        if end.is_etcd:  # 3.4 reports neither
            assert (status.storage_version, status.db_size_quota_bytes) == ("", 0)
        else:
            assert status.storage_version.startswith("3.")
            assert status.db_size_quota_bytes > 0


async def test_status_targets_the_given_endpoint(end: End) -> None:
    async with end.connect() as client:
        endpoint = end.url or "http://127.0.0.1:2379"
        if end.is_embedded:
            with pytest.raises(ValueError, match=endpoint):
                await client.maintenance.status(endpoint)
            with pytest.raises(ValueError, match=endpoint):
                await client.maintenance.defragment(endpoint)
            with pytest.raises(ValueError, match=endpoint):
                await client.maintenance.hash_kv(endpoint=endpoint)
            with pytest.raises(ValueError, match=endpoint):
                await client.maintenance.move_leader(1, endpoint)
            with pytest.raises(ValueError, match=endpoint):
                async with client.maintenance.snapshot(endpoint):
                    raise AssertionError("opened")
        else:
            assert (await client.maintenance.status(endpoint)).is_leader
            await client.maintenance.defragment(endpoint)
            assert (await client.maintenance.hash_kv(endpoint=endpoint)).hash
            async with client.maintenance.snapshot(endpoint) as snapshot:
                assert await anext(snapshot)


async def test_hashes_distinguish_states(own_end: OwnEnd) -> None:
    async with own_end.open() as client:
        first = await client.put("k", b"1")
        at_first = await client.maintenance.hash_kv()
        second = await client.put("k", b"2")
        at_second = await client.maintenance.hash_kv()
        assert at_first.hash != at_second.hash
        assert (await client.maintenance.hash_kv(first.revision)).hash == at_first.hash
        assert at_second.member_id == (await client.maintenance.status()).member_id
        # etcd 3.4 does not report the revision that it hashed.
        assert at_second.hash_revision == (0 if own_end.is_etcd else second.revision)
        with pytest.raises(errors.FutureRev):
            await client.maintenance.hash_kv(second.revision + 1)
        await client.compact(second.revision)
        assert (await client.maintenance.hash_kv()).compact_revision == second.revision
        with pytest.raises(errors.Compacted):
            await client.maintenance.hash_kv(first.revision)


# -- alarms


async def fill(client: Client) -> None:
    """Put until the quota is used up."""
    for n in range(100):
        await client.put(f"full/{n}", bytes(256 * 1024))


async def test_full_store_raises_an_alarm_and_accepts_writes_once_disarmed(own_end: OwnEnd) -> None:
    async with own_end.open(quota_bytes=QUOTA_BYTES) as client:
        assert await client.maintenance.alarms() == ()
        with pytest.raises(errors.NoSpace) as refused:
            await fill(client)
        assert not refused.value.retry_safe  # etcd may have applied the write
        member_id = (await client.maintenance.status()).member_id
        alarm = Alarm(member_id, AlarmKind.NOSPACE)
        # trimaran rejects the write first, and has the alarm in its log a moment later; etcd raises the alarm first.
        with anyio.fail_after(SOON_S):
            while await client.maintenance.alarms() != (alarm,):
                assert not own_end.is_etcd
                await anyio.sleep(0.01)
        status = await client.maintenance.status()
        assert any("NOSPACE" in complaint for complaint in status.errors)

        gone = await client.delete_prefix("full/")
        await client.compact(gone.revision, physical=True)
        await client.maintenance.defragment()
        assert await client.maintenance.disarm(alarm) is True
        assert await client.maintenance.disarm(alarm) is False
        assert await client.maintenance.alarms() == ()
        await client.put("k", b"v")


async def test_disarm_all_includes_unknown_alarm_types(own_end: OwnEnd) -> None:
    async with own_end.open() as client:
        member_id = (await client.maintenance.status()).member_id
        for kind in (AlarmKind.NOSPACE, 7):
            raised = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=member_id, alarm=int(kind))
            await client.backend.call("/etcdserverpb.Maintenance/Alarm", raised.SerializeToString())
        alarms = await client.maintenance.alarms()
        assert set(alarms) == {Alarm(member_id, AlarmKind.NOSPACE), Alarm(member_id, 7)}
        with pytest.raises(errors.NoSpace):
            await client.put("k", b"v")
        assert set(await client.maintenance.disarm_all()) == set(alarms)
        assert await client.maintenance.disarm_all() == ()
        await client.put("k", b"v")


# -- defragmentation


async def test_defragment_ignores_the_client_timeout(end: End) -> None:
    async with end.connect() as client:
        await client.put(end.key("k"), b"v")
        await client.using(timeout_s=1e-6).maintenance.defragment()
        assert await client.get(end.key("k")) is not None


async def test_defragment_reclaims_space(own_end: OwnEnd) -> None:
    async with own_end.open() as client:
        for n in range(20):
            await client.put(f"k{n}", bytes(256 * 1024))
        gone = await client.delete_prefix("k")
        await client.compact(gone.revision, physical=True)
        before = await client.maintenance.status()
        await client.maintenance.defragment()
        after = await client.maintenance.status()
        # A store in memory never has free pages.
        assert after.db_size_bytes < before.db_size_bytes or own_end.is_embedded
        assert after.db_size_bytes < 1024 * 1024


# -- snapshots


async def test_snapshot_is_the_database_and_its_hash(end: End) -> None:
    async with end.connect() as client:
        await client.put(end.key("k"), b"v" * 300_000)
        async with client.maintenance.snapshot() as snapshot:
            size_bytes = snapshot.size_bytes
            assert size_bytes > 300_000
            # etcd 3.4 does not report the snapshot's version.
            assert snapshot.version.startswith("" if end.is_etcd else "3.")
            assert bool(snapshot.version) is not end.is_etcd
            assert snapshot.received_bytes == 0
            chunks = []
            async for chunk in snapshot:
                chunks.append(chunk)
                assert snapshot.received_bytes == sum(map(len, chunks))
        whole = b"".join(chunks)
        assert len(chunks) > 2
        assert len(whole) == size_bytes + SHA256_BYTES == snapshot.size_bytes
        assert hashlib.sha256(whole[:-SHA256_BYTES]).digest() == whole[-SHA256_BYTES:]
        assert snapshot.remaining_bytes == 0
        assert b"v" * 1000 in whole


async def test_snapshot_ignores_the_client_timeout(end: End) -> None:
    async with end.connect() as client:
        await client.put(end.key("k"), b"v")
        async with client.using(timeout_s=1e-6).maintenance.snapshot() as snapshot:
            assert [chunk async for chunk in snapshot]


async def test_snapshot_closed_early_frees_its_slot(end: End) -> None:
    """A trimaran member allows four snapshots at a time: if they were left open, the fifth would be rejected."""
    async with end.connect() as client:
        await client.put(end.key("k"), b"v" * 300_000)
        for _ in range(8):
            async with client.maintenance.snapshot() as snapshot:
                assert await anext(snapshot)


async def test_snapshot_must_be_entered_once_before_reading(end: End) -> None:
    async with end.connect() as client:
        snapshot: Snapshot = client.maintenance.snapshot()
        with pytest.raises(RuntimeError, match="enter the snapshot first"):
            await anext(snapshot)
        async with snapshot:
            with pytest.raises(RuntimeError, match="entered only once"):
                await snapshot.__aenter__()


# -- leaders and versions


async def test_leadership_moves_only_to_an_eligible_member(end: End) -> None:
    async with end.connect() as client:
        member_id = (await client.maintenance.status()).member_id
        await client.maintenance.move_leader(member_id)
        assert (await client.maintenance.status()).is_leader
        with pytest.raises(errors.BadLeaderTransferee):
            await client.maintenance.move_leader(77)


async def test_leader_is_found_among_the_endpoints() -> None:
    with cluster_of(3, memory=True) as cluster:
        leader = cluster.wait_leader()
        urls = {name: f"http://{cluster.members[name].address}" for name in cluster.names}
        followers = [name for name in cluster.names if name != leader]
        async with trimaran.connect(list(urls.values())) as client:
            assert {(await client.maintenance.status(url)).leader for url in urls.values()} == {
                cluster.members[leader].id
            }
            assert len(await client.cluster.members()) == 3
            hashes = {(await client.maintenance.hash_kv(1, url)).hash for url in urls.values()}
            assert len(hashes) == 1
            with pytest.raises(errors.NotLeader):
                await client.maintenance.move_leader(cluster.members[leader].id, urls[followers[0]])
            for follower in (*followers, leader):
                target = cluster.members[follower].id
                await client.maintenance.move_leader(target)
                assert (await client.maintenance.status(urls[follower])).is_leader


async def test_unsupported_downgrade_is_reported(end: End) -> None:
    async with end.connect() as client:
        maintenance = client.maintenance
        if end.is_etcd:  # 3.4 has no downgrades
            for attempt in (
                maintenance.downgrade_validate("3.3"),
                maintenance.downgrade_enable("3.3"),
                maintenance.downgrade_cancel(),
            ):
                with pytest.raises(errors.StatusError, match="unknown method Downgrade") as unknown:
                    await attempt
                assert unknown.value.code is errors.StatusCode.UNIMPLEMENTED
            return
        version = (await maintenance.status()).version
        assert await maintenance.downgrade_cancel() == version  # no downgrade was running, as wanted
        with pytest.raises(errors.WrongDowngradeVersionFormat):
            await maintenance.downgrade_validate("three")
        for attempt in (maintenance.downgrade_validate(version), maintenance.downgrade_enable("3.6")):
            with pytest.raises(errors.InvalidDowngradeTargetVersion):
                await attempt
