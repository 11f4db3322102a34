"""An embedded store drops its history before that can stop it, and recovers when it was full."""

import os
import pickle
from contextlib import nullcontext, suppress
from dataclasses import replace

import pytest
import trio

import trimaran
from tests.servers import free_port
from trimaran import errors
from trimaran.hooks.storage import StoreSize
from trimaran.runtime.base.waiting import wait_for
from trimaran_host.embedded.trio_node import client_of, make_config
from trimaran_server import node as server
from trimaran_server.lifecycle import open_node as open_server
from trimaran_server.upkeep import history_policy, history_stage, space_keeper
from trimaran_server.upkeep.space_usage import droppable_bytes
from trimaran_settings.protections import RETENTION
from trimaran_settings.record import forget

pytestmark = pytest.mark.anyio

QUOTA = 2 << 20
VALUE = os.urandom(QUOTA // 50)


@pytest.fixture
def anyio_backend():
    return "trio"


@pytest.fixture(autouse=True)
def scaled(monkeypatch):
    for name, value in {"VERSIONS_WARNED": 200, "VERSIONS_KEPT": 200, "VERSIONS_MAX": 1_000}.items():
        monkeypatch.setattr(history_policy, name, value)
    for name in ("_COMPACT_AT_OPEN_S", "_COMPACT_AT_CLOSE_S"):  # so that a slow machine gets the same results
        monkeypatch.setattr(server, name, 100)


@pytest.fixture
def opened(tmp_path):
    return lambda **settings: trimaran.open_node(**{"data_dir": tmp_path, "quota_backend_bytes": QUOTA, **settings})


async def idle(client):
    """The member, once the work that is due has been done."""
    client.node.space.make_space()
    await wait_for(client.node.space.when_idle)
    return client.node.member


async def write_versions(client, count):
    for _ in range(count // 20):
        await client.txn(success=[trimaran.Put(f"k{number}", b"v") for number in range(20)])


async def fill(client, key="k"):
    """The error of the first put that is refused."""
    for number in range(300):
        try:
            await client.put(key.format(number), VALUE)
        except errors.NoSpace as error:
            await client.delete("missing")  # follows the alarm in the log
            return error
        await wait_for(client.node.space._work.measure)
    raise AssertionError("the store has not filled up")


def stored_records(client):
    return len(client.node.member.store.view.revisions((0, 0), 100_000))


async def test_history_is_kept_with_a_warning_and_then_stays_bounded_in_short_runs(opened, caplog):
    async with opened() as client:
        await write_versions(client, 200)
    assert "history_large" not in caplog.text
    async with opened() as client:
        await write_versions(client, 800)
    assert caplog.text.count("history_large") == 1
    assert "auto_compaction_retention" in caplog.text
    async with opened() as client:
        assert stored_records(client) == 1_000
        await write_versions(client, 20)
    for _ in range(3):
        async with opened() as client:
            assert 220 <= stored_records(client) <= 240
            await write_versions(client, 100)
    assert caplog.text.count("history_dropped") == 1


async def test_history_is_dropped_at_three_quarters_of_the_quota_and_then_stays_within_half(opened):
    async with opened() as client:
        before, after = [], []
        for _ in range(70):
            await client.put("k", VALUE)
            member = await idle(client)
            (before if member.store.compact_revision < 0 else after).append(member.used_bytes / QUOTA)
    assert 0.7 < max(before) < 0.75
    assert 0.35 < min(after) <= max(after) <= 0.5


@pytest.mark.parametrize(
    "settings",
    [
        {},
        {"storage": "lmdb"},
        {"storage": "memory"},
        {"value_cache_bytes": 1},
        {"auto_compaction_mode": "revision", "auto_compaction_retention": 5},
    ],
    ids=str,
)
async def test_no_write_of_a_burst_is_refused(opened, settings):
    async def write(name):
        for number in range(8):
            await client.put("shared", VALUE * 4)
            async with client.lock("lock"):
                await client.put(f"{name}/{number}", VALUE)
                await client.delete(f"{name}/{number}")

    async with opened(**settings) as client, trio.open_nursery() as nursery:
        for name in range(16):  # more than the quota is in flight
            nursery.start_soon(write, name)


async def test_recent_history_is_kept_if_current_keys_take_most_of_the_quota(opened):
    async with opened() as client:
        while (member := await idle(client)).used_bytes < 0.75 * QUOTA:
            await client.put(f"live/{member.store.revision}", VALUE)
        for _ in range(40):
            revision = (await client.put("k", VALUE[:4_000])).revision
            member = await idle(client)
            assert member.store.compact_revision < revision - 3
        assert member.store.compact_revision > 0


@pytest.mark.parametrize("content", [None, b"", b"bounded 1\n"])
async def test_directory_without_its_own_stage_drops_history_only_for_a_write(opened, tmp_path, content):
    async with opened(auto_compaction_retention=0) as client:
        await write_versions(client, 1_200)
        await fill(client)
    forget(tmp_path, [RETENTION])
    file = tmp_path / history_stage.FILE
    file.unlink() if content is None else file.write_bytes(content)
    async with opened() as client:
        assert (await idle(client)).store.compact_revision < 0
        assert client.node.member.machine.alarms.no_space
        await client.put("k", VALUE)
        dropped = (await idle(client)).store.compact_revision
        await write_versions(client, 1_200)
        assert (await idle(client)).store.compact_revision == dropped > 0


@pytest.mark.parametrize("retention", [None, "24h", "1h", "0"])
async def test_server_drops_history_only_when_it_is_nearly_full(tmp_path, retention):
    settings = {"auto_compaction_retention": retention}
    async with open_server(make_config({"data_dir": tmp_path, "quota_backend_bytes": QUOTA, **settings})) as node:
        with client_of(node) as client:
            await write_versions(client, 1_200)
            assert (await idle(client)).store.compact_revision < 0
            with pytest.raises(errors.NoSpace) if retention == "0" else nullcontext():
                for _ in range(150):
                    await client.put("k", VALUE)
            assert (node.member.store.compact_revision > 0) == (retention != "0")


async def test_server_without_the_setting_stays_full_and_its_directory_loses_nothing_under_a_larger_quota(
    opened, tmp_path
):
    config = make_config({"data_dir": tmp_path, "quota_backend_bytes": QUOTA, "auto_compact_when_full": False})
    async with open_server(config) as node:
        with client_of(node) as client:
            await write_versions(client, 1_200)
            assert str(await fill(client)) == errors.NoSpace.text
    async with open_server(replace(config, quota_backend_bytes=2 * QUOTA)) as node:
        with client_of(node) as client, pytest.raises(errors.NoSpace):
            await client.put("k", VALUE)
    async with opened(quota_backend_bytes=QUOTA * 11 // 10) as client:
        await client.put("k", VALUE)
        assert (await idle(client)).store.compact_revision < 0


@pytest.mark.parametrize("retention", ["1h", 20, 100_000])
async def test_retention_is_cut_short_only_if_it_does_not_fit(opened, caplog, retention):
    mode = "periodic" if retention == "1h" else "revision"
    async with opened(auto_compaction_mode=mode, auto_compaction_retention=retention) as client:
        for _ in range(150):
            await client.put("k", VALUE)
    assert ("history_dropped" in caplog.text) == (retention != 20)


@pytest.mark.parametrize(
    "settings",
    [
        "auto-compaction-retention = 0",
        'auto-compaction-retention = "0"',
        "auto-compact-when-full = false",
        'auto-compaction-retention = "1h"\nauto-compact-when-full = false',
    ],
)
async def test_history_that_is_asked_for_stays_until_the_program_compacts(opened, tmp_path, caplog, settings):
    (tmp_path / "member.toml").write_text(settings)
    async with opened(config_file=tmp_path / "member.toml") as client:
        await write_versions(client, 1_200)
        assert "Drop history with compact()" in str(await fill(client))
        assert client.node.member.store.compact_revision < 0
        await client.compact(client.node.status().revision)
        await client.put("k", VALUE)
    assert "history_large" not in caplog.text


async def test_history_of_a_run_with_retention_0_survives_a_run_without_it(opened, tmp_path):
    async with opened() as client:
        await write_versions(client, 1_100)
        dropped = (await idle(client)).store.compact_revision
    async with opened(auto_compaction_retention=0) as client:
        await write_versions(client, 400)
    forget(tmp_path, [RETENTION])
    async with opened() as client:
        assert (await idle(client)).store.compact_revision == dropped > 0


async def test_explicit_retention_applies_in_runs_without_a_tick(opened):
    settings = {"auto_compaction_mode": "revision", "auto_compaction_retention": 2}
    for _ in range(3):
        async with opened(heartbeat_interval=10_000, election_timeout=50_000, **settings) as client:
            await write_versions(client, 200)
    async with opened(auto_compaction_retention=0) as client:
        assert stored_records(client) == 260


async def test_full_store_says_what_fills_it_and_recovers_after_a_delete(opened):
    async with opened() as client:
        error = await fill(client, "live/{}")
        assert error.text == errors.NoSpace.text
        assert f"current keys ({client.node.status().keys})" in str(error)
        assert "Delete keys" in str(pickle.loads(pickle.dumps(error)))
        await client.delete("live/0")
        await client.delete("live/1")
        await client.put("k", VALUE)
        assert not client.node.member.machine.alarms.no_space


async def test_full_store_recovers_after_deletes_that_empty_no_page(opened):
    async with opened(quota_backend_bytes=QUOTA // 2) as client:
        with suppress(errors.NoSpace):
            for batch in range(100):
                await client.txn(success=[trimaran.Put(f"{n % 3}/{batch}/{n}", VALUE[:500]) for n in range(90)])
                await idle(client)
        await client.delete_prefix("0/")
        await client.put("k", VALUE * 3)


async def test_write_larger_than_the_quota_costs_no_history_and_stops_no_other_write(opened):
    async def refused():
        with pytest.raises(errors.NoSpace):
            await client.put("k", VALUE * 26)

    async with opened(quota_backend_bytes=QUOTA // 2) as client:
        await write_versions(client, 400)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(refused)
            nursery.start_soon(write_versions, client, 100)
        assert (await idle(client)).store.compact_revision < 0


async def test_write_that_cannot_fit_beside_the_current_keys_costs_no_history(opened):
    async with opened() as client:
        await client.put("live", VALUE * 26)
        await write_versions(client, 400)
        with pytest.raises(errors.NoSpace):
            await client.put("k", VALUE * 26)
        assert (await idle(client)).store.compact_revision < 0


async def test_write_that_a_kept_alarm_refuses_costs_no_history(opened, tmp_path):
    async with opened(auto_compaction_retention=0) as client:
        await fill(client)
    forget(tmp_path, [RETENTION])
    (tmp_path / history_stage.FILE).unlink()
    async with opened(auto_disarm_nospace=False) as client:
        with pytest.raises(errors.NoSpace):
            await client.put("k", VALUE)
        assert (await idle(client)).store.compact_revision < 0


@pytest.mark.parametrize("storage", ["sqlite", "lmdb"])
async def test_store_recovers_although_the_tombstones_of_its_last_delete_fill_it(opened, storage):
    async with opened(quota_backend_bytes=QUOTA // 2, storage=storage) as client:
        with suppress(errors.NoSpace):
            for batch in range(200):
                await client.txn(success=[trimaran.Put(f"seen/{batch}/{n:0200}", b"") for n in range(50)])
        await client.delete_prefix("seen/")
        async with client.lock("lock"):
            await client.put("k", VALUE * 15)
        assert (await idle(client)).used_bytes < QUOTA // 2


async def test_alarm_stays_if_the_setting_says_so(opened):
    async with opened() as client:
        await fill(client, "live/{}")
    async with opened(quota_backend_bytes=2 * QUOTA, auto_disarm_nospace=False) as client:
        with pytest.raises(errors.NoSpace, match="alarm disarm"):
            await client.put("k", b"v")


async def test_member_with_a_learner_drops_history_only_when_it_is_nearly_full(opened, caplog):
    async with opened(listen_peer_urls=f"http://127.0.0.1:{free_port()}") as client:
        await client.cluster.add([f"http://127.0.0.1:{free_port()}"], learner=True)
        await write_versions(client, 1_200)
        assert (await idle(client)).store.compact_revision < 0
        assert "history_large" in caplog.text
        for _ in range(2 * QUOTA // len(VALUE)):
            await client.put("k", VALUE)
            await wait_for(client.node.space._work.measure)
        assert (await idle(client)).store.compact_revision > 0
    assert "history_dropped" in caplog.text


async def test_opening_finishes_a_compaction_that_the_last_run_has_left(opened):
    with trio.CancelScope() as scope:
        async with opened(auto_compaction_retention=0) as client:
            await write_versions(client, 400)
            store = client.node.member.store
            store.schedule_compaction(store.revision)  # without the work of it, as after a kill
            await wait_for(client.node.space._work.measure)
            scope.cancel()
            await trio.lowlevel.checkpoint()
    async with opened(auto_compaction_retention=0) as client:
        assert stored_records(client) == 20


@pytest.mark.parametrize(("live_key", "share"), [("live{}", (0, 0.2)), ("live", (0.8, 1))])
async def test_values_that_were_never_read_do_not_count_as_droppable_history(opened, live_key, share):
    settings = {"value_cache_bytes": 1000, "max_request_bytes": 2 * len(VALUE), "auto_compaction_retention": "1h"}
    async with opened(**settings) as client:
        for number in range(40):
            await client.put(live_key.format(number), VALUE)
        for _ in range(400):
            await client.put("hot", b"v")
    async with opened(**settings) as client:
        member = await idle(client)
        assert share[0] < droppable_bytes(member) / member.used_bytes < share[1]


@pytest.mark.parametrize("is_early", [False, True])
async def test_full_store_keeps_most_of_a_history_of_small_values(opened, monkeypatch, is_early):
    if not is_early:
        monkeypatch.setattr(space_keeper, "history_to_keep_early", lambda *_: None)
    async with opened(auto_compaction_retention="24h", quota_backend_bytes=QUOTA // 2) as client:
        while (member := await idle(client)).store.compact_revision < 0:
            await write_versions(client, 100)
        assert 0.1 < member.store.compact_revision / member.store.revision < 0.35


async def test_compaction_that_frees_nothing_is_not_repeated_without_writes(opened, monkeypatch):
    async with opened(auto_compaction_retention="24h") as client:
        while (member := await idle(client)).used_bytes < 0.85 * QUOTA:
            await client.put("k", VALUE)
        monkeypatch.setattr(client.node.replica.stores.state, "size", lambda: StoreSize(QUOTA, QUOTA * 92 // 100))
        compacted = (await idle(client)).store.compact_revision
        assert 0 < compacted < member.store.revision / 3
        assert (await idle(client)).store.compact_revision == compacted


@pytest.mark.parametrize("quota", [QUOTA // 5, QUOTA // 2, QUOTA * 2 // 3])
async def test_start_with_a_lower_quota_costs_no_history(opened, quota):
    async with opened(auto_compaction_retention="24h") as client:
        for number in range(30):
            await client.put(f"k{number % 10}", VALUE)
    async with opened(auto_compaction_retention="24h", quota_backend_bytes=quota) as client:
        assert (await idle(client)).store.compact_revision < 0
