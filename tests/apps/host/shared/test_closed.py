"""Commands on a store that no program has open."""

import errno
import os
import subprocess
import sys
from contextlib import nullcontext
from unittest.mock import Mock

import pytest
import trio

import trimaran
from tests.apps.host.shared.hosts import guest, has_host, holding, hosts, refusal, until
from tests.compatibility.released.released_build import previous_release
from tests.lib.client.embedded.programs import DEADLINE_S
from tests.plugins.tasks.backup.live import archived, archiving, metrics
from tests.servers import child_environment
from trimaran import errors, open_node_blocking, open_store_blocking
from trimaran_host.shared.guest import Guest
from trimaran_settings import record


def command(data, words):
    arguments = [sys.executable, "-m", "trimaran", *words.split()]
    environment = child_environment() | {"ETCDCTL_ENDPOINTS": str(data), "ETCDCTL_COMMAND_TIMEOUT": "60s"}
    return subprocess.check_output(arguments, cwd=data.parent, env=environment, text=True, timeout=DEADLINE_S)


@pytest.mark.long
@pytest.mark.parametrize("opening", [open_node_blocking, open_store_blocking])
def test_commands_use_a_closed_store_without_its_tasks_and_leave_its_settings(tmp_path, monkeypatch, opening):
    def others():
        files = [*tmp_path.glob("backup/*/*"), *data.glob("trimaran.[sh]*"), *data.glob("*/terms")]
        return {path: path.read_bytes() for path in files}

    monkeypatch.chdir(tmp_path)
    command(data := tmp_path / "data", "encryption add-key data.key")
    encrypted = {"wrappers": "encrypted", "plugin_options": {"wrapper.encrypted": {"key_file": "data.key"}}}
    retention = {"auto_compaction_mode": "revision", "auto_compaction_retention": 1}
    with opening(data_dir="data", storage="lmdb", backup_url="backup", **encrypted, **retention) as store:
        revision = store.put("k", b"1").revision
    record.forget(data, ["backup_url"])
    before = others()
    monkeypatch.chdir("/")
    with guest(data) as client:
        assert [client.increment("k") for _ in range(3)] == [2, 3, 4]
    assert command(data, f"get k --rev {revision}") == "k\n1\n"
    command(data, "snapshot save saved.db --plaintext")
    assert (others(), has_host(data)) == (before, False)


@pytest.mark.parametrize("retention", ["1h", 0])
def test_command_drops_history_for_its_write_unless_all_is_kept(tmp_path, retention):
    open_node_blocking(data_dir=tmp_path, quota_backend_bytes=1_000_000, auto_compaction_retention=retention).close()
    with guest(tmp_path) as client, nullcontext() if retention else pytest.raises(errors.NoSpace):
        for _ in range(20):
            client.put("k", os.urandom(100_000))


@pytest.mark.parametrize("name", [".", "missing"])
def test_command_creates_no_store(tmp_path, name):
    assert "contains no store" in refusal(tmp_path / name)
    assert not os.listdir(tmp_path)


@pytest.mark.long
def test_commands_host_makes_way_for_the_program_and_returns_after_it(tmp_path):
    open_node_blocking(data_dir=tmp_path).close()
    with guest(tmp_path) as client, client.watch("k") as watch:
        with open_store_blocking(tmp_path, max_txn_ops=1) as store:
            with pytest.raises(errors.TooManyOps):
                store.txn(success=[trimaran.Put("a"), trimaran.Put("b")])
            store.put("k", b"1")
        client.put("k", b"2")
        assert [watch.next(DEADLINE_S).kv.value for _ in range(2)] == [b"1", b"2"]
    assert (len(hosts(tmp_path)), has_host(tmp_path)) == (3, False)


@pytest.mark.long
def test_checks_of_a_closed_store_apply_or_fail_closed(tmp_path):
    data, policy = tmp_path / "data", tmp_path / "policy.toml"
    policy.write_text('[roles.app]\nembedded = true\nallow = [{prefix = "app/", access = "readwrite"}]')
    open_node_blocking(data_dir=data, authorization="policy", policy_file=policy, admission=[lambda _: None]).close()
    with guest(data) as client:
        assert client.get("app/k") is None
        with pytest.raises(errors.PermissionDenied):
            client.get("other")
        with pytest.raises(errors.ApiError, match="only its program can check this write"):
            client.put("app/k", b"")
    with open_node_blocking(data_dir=data, authorization=[lambda *_: None], admission=[lambda _: None]):
        assert "does not share it" in refusal(data)
    assert "only its program has the setting authorization" in refusal(data)
    (data / "trimaran.settings").unlink()
    with guest(data) as client, pytest.raises(errors.ApiError, match="only its program can check this write"):
        client.put("app/k", b"")


@pytest.mark.long
@pytest.mark.parametrize("is_killed", [False, True])
def test_command_keeps_the_members_name_and_urls(tmp_path, is_killed):
    opening = "node = trimaran.open_node_blocking(data_dir='.', name='shop', advertise_client_urls='http://shop:1')"
    with holding(opening + ("" if is_killed else "; node.close()"), tmp_path):
        (tmp_path / "trimaran.settings").unlink()
    with guest(tmp_path) as client:
        assert [(each.name, *each.client_urls) for each in client.cluster.members()] == [("shop", "http://shop:1")]


@pytest.mark.long
def test_command_is_refused_if_the_last_settings_were_not_recorded(tmp_path, monkeypatch):
    open_node_blocking(data_dir=tmp_path).close()
    with monkeypatch.context() as full:
        full.setattr(record, "replace_file", Mock(side_effect=OSError(errno.ENOSPC, "full")))
        open_node_blocking(data_dir=tmp_path, admission=[lambda _: "denied"]).close()
        assert "start the store's program once" in refusal(tmp_path)
        full.setattr(record, "fsync_file", Mock(side_effect=OSError(errno.EIO, "broken")))
        with pytest.raises(trimaran.StorageError, match="cannot be replaced"):
            open_node_blocking(data_dir=tmp_path)
    open_node_blocking(data_dir=tmp_path).close()
    assert record.read_record(tmp_path).incomplete == []


@pytest.mark.long
def test_hung_host_of_a_cancelled_command_exits(tmp_path):
    async def cancel_command():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(Guest([str(data)]).__aenter__)
            with trio.fail_after(DEADLINE_S):  # it waits for the host to open the file
                writers.append(
                    await trio.to_thread.run_sync(open, data / "trimaran.settings", "w", abandon_on_cancel=True)
                )
            nursery.cancel_scope.cancel()

    open_node_blocking(data_dir=(data := tmp_path / "data")).close()
    (data / "trimaran.settings").unlink()
    os.mkfifo(data / "trimaran.settings")  # reading it blocks
    writers = []
    trio.run(cancel_command)
    with writers[0]:
        until(lambda: not has_host(data))


def test_record_has_no_secret():
    options = {"wrapper.vault": {"pin": "hunter2"}, "observer.hook": {"urls": ["https://host/hunter2"]}}
    options["admission.limits"] = {"rules": [{"max_keys": 3}]}
    made = record.make_record(
        {"wrappers": ["vault"], "observers": ["hook"], "admission": ["limits"]}, options, has_network=False
    )
    assert (made.incomplete, "hunter2" in str(made)) == (["wrappers", "observers"], False)


@pytest.mark.long
def test_previous_release_can_open_the_store_after_a_command_or_a_programs_downgrade(tmp_path):
    data, older = tmp_path / "data", previous_release(tmp_path)

    def run_older(expected):
        program = "with trimaran.open_store_blocking('data', storage='lmdb', max_txn_ops=4, open_timeout_s=120) as s:"
        with holding(f"{program} assert s.increment('n') == {expected}", tmp_path, older):
            pass

    run_older(1)
    with guest(data) as client:
        client.put("n", b"5", ttl_s=3600)
        with pytest.raises(errors.TooManyOps):
            client.txn(success=[trimaran.Get("n")] * 5)
    run_older(6)
    with open_node_blocking(data_dir=data, storage="lmdb") as node:
        node.put("n", b"7", ttl_s=3600)
    with open_store_blocking(data, storage="lmdb") as store:  # as docs/upgrading.md says
        store.maintenance.downgrade_enable("3.7.6")
    run_older(8)


@pytest.mark.long
def test_closed_store_with_a_backup_allows_only_reads_and_locks(tmp_path):
    with open_store_blocking(data := tmp_path / "data", backup_url=str(tmp_path / "backup")) as store:
        command(data, "put k 1")
        store.put("leased", b"", lease=(lease := store.lease_grant(3600).id))
    for words in ("get k", "list queues", "alarm list", "history k", "snapshot save saved.db", "user list"):
        command(data, words)
    for _ in range(2):
        command(data, "lock nightly --ttl 1h --timeout 0 -- true")
    with guest(data) as client:
        for write in (
            lambda: client.put("k", b"2"),
            lambda: client.put("k", b"2", ttl_s=60),
            lambda: client.put("k", b"2", lease=lease),
            lambda: client.delete("k"),
            lambda: client.lease_revoke(lease),
            lambda: client.auth.role_add("role"),
        ):
            with pytest.raises(errors.ApiError, match="its backup would lack this write"):
                write()
        assert [kv.key for kv in client.get_prefix("")] == [b"k", b"leased"]


@pytest.mark.long
def test_command_on_a_closed_store_leaves_no_gap_in_its_backup(tmp_path):
    data, url = tmp_path / "data", tmp_path / "backup"
    with archiving(data, url) as store:
        archived(url)
        for _ in range(3):  # enough for a start to truncate the log
            store.put("k", bytes(900_000), lease=store.lease_grant(3600).id)
    command(data, "lock nightly -- true")
    with archiving(data, url) as store:
        store.put("k", b"last")
        assert len(archived(url).ranges) == 1
        assert metrics(store)["gaps_total"] == 0
