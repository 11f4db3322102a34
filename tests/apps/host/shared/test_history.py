"""What the processes of a shared store see when it drops history, or is full."""

import os
import signal

import anyio
import grpc
import pytest

import trimaran
from tests.apps.host.shared.hosts import replace_host, until
from tests.lib.client.embedded.programs import DEADLINE_S
from trimaran import errors
from trimaran.api import messages as pb
from trimaran_host.shared.differences import differences
from trimaran_host.shared.plan import make_plan
from trimaran_host.shared.terms import Terms
from trimaran_settings.protections import LIMITS

QUOTA = 2 << 20
VALUE = os.urandom(100_000)


def is_compacted(store, revision):
    try:
        store.get("k", revision=revision)
    except errors.Compacted:
        return True
    return False


@pytest.mark.anyio
async def test_quiet_watch_and_lock_waiter_outlast_dropped_history_and_a_killed_host(tmp_path):
    async def put_under_lock():
        async with store.lock("jobs", ttl_s=3600):
            await store.put("quiet", b"v")

    async with trimaran.open_store(tmp_path, quota_backend_bytes=QUOTA) as store, store.watch("quiet") as watch:
        async with anyio.create_task_group() as tasks, store.lock("jobs", ttl_s=3600):
            tasks.start_soon(put_under_lock)
            for _ in range(60):
                await store.put("k", VALUE)
            with pytest.raises(errors.Compacted):
                await store.get("k", revision=10)
            await anyio.to_thread.run_sync(replace_host, tmp_path)
        assert [event.kv.value for event in (await watch.next_batch()).events] == [b"v"]


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM])
def test_quiet_watch_outlasts_the_compaction_at_the_start_of_the_next_host(tmp_path, number):
    settings = {"auto_compaction_mode": "revision", "auto_compaction_retention": 1}
    with trimaran.open_store_blocking(tmp_path, **settings) as store, store.watch("quiet") as watch:
        for _ in range(10):
            store.put("k", b"v")
        replace_host(tmp_path, number)
        until(lambda: is_compacted(store, 5))
        store.put("quiet", b"v")
        assert watch.next(DEADLINE_S).kv.value == b"v"


def test_warnings_and_advice_reach_the_program_and_etcd_clients_get_the_exact_text(tmp_path, caplog, monkeypatch):
    def fill():
        for number in range(300):
            store.put(f"live/{number}", VALUE)

    monkeypatch.chdir(tmp_path)
    with trimaran.open_store_blocking(tmp_path, quota_backend_bytes=QUOTA) as store:
        for _ in range(60):
            store.put("k", VALUE)
        with pytest.raises(errors.NoSpace, match=r"current keys .* Delete keys"):
            fill()
        with grpc.insecure_channel("unix:trimaran.run/socket") as channel, pytest.raises(grpc.RpcError) as refused:
            channel.unary_unary("/etcdserverpb.KV/Put")(pb.PutRequest(key=b"k", value=VALUE * 5).SerializeToString())
        assert refused.value.details() == errors.NoSpace.text
        store.delete_prefix("live/")
        store.put("k", VALUE)
    assert (caplog.text.count("history_large"), caplog.text.count("history_dropped")) == (1, 1)


@pytest.mark.parametrize(
    ("name", "value", "spelling"), [("auto_compaction_retention", 0, "0"), ("auto_disarm_nospace", False, "false")]
)
def test_setting_that_keeps_history_or_an_alarm_differs_from_any_host_without_it(tmp_path, name, value, spelling):
    terms, unset = make_plan(tmp_path, {name: value}).terms, Terms(trimaran.__version__, {})
    assert differences(terms, unset, [name])
    assert bool(differences(unset, terms)) == (name not in LIMITS)  # an omitted limit stays as it is
    assert not differences(terms, make_plan(tmp_path, {name: spelling}).terms, [name])
    assert differences(terms, unset._replace(is_server=True), [name])
