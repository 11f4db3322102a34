"""Fencing tokens increase across every kind of restore, and all of their readers agree."""

import json
import shutil
import urllib.request
from functools import partial
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

import trimaran
from tests.apps.cli.busy_app import listed
from tests.system.cluster.harness import wait_for
from trimaran.recipes import restore_snapshot, save_snapshot_blocking
from trimaran_cli import main

ANY_PORT = "http://127.0.0.1:0"


def tokens(store, count=3):
    found = []
    for _ in range(count):
        with store.lock("locks/a") as lock:
            found.append(lock.fencing_token)
    return found


def assert_increasing(seen):
    assert seen == sorted(set(seen))
    assert seen[-1] < 1 << 53, "JSON readers would round it"


@pytest.fixture
def saved(tmp_path):
    """A snapshot, and the tokens that its store has handed out afterwards."""
    with trimaran.open_node_blocking(data_dir=tmp_path / "data") as store:
        store.put("k", b"v")
        save_snapshot_blocking(store, tmp_path / "saved.db")
        with store.lock("locks/a") as lock:
            assert lock.fencing_token == store.get(lock.key).create_revision
        return tmp_path / "saved.db", tokens(store)


@pytest.fixture
def restored(saved, tmp_path):
    restore_snapshot(saved[0], data_dir=tmp_path / "restored")
    with trimaran.open_node_blocking(data_dir=tmp_path / "restored", listen_client_urls=ANY_PORT) as store:
        yield store


def test_tokens_increase_in_the_order_of_first_writes_however_close_those_are(saved, tmp_path):
    file, seen = saved
    for name in "abc":
        restore_snapshot(file, data_dir=tmp_path / name)
    a, b, c = (partial(trimaran.open_node_blocking, data_dir=tmp_path / name) for name in "abc")
    with a() as first, b() as second, c() as third:
        seen += [token for store in (third, first, second) for token in tokens(store)]
    with b() as restarted:
        seen += tokens(restarted)
        assert restarted.get("k", revision=2).value == b"v"
    assert_increasing(seen)
    assert seen[-1] - seen[-4] < 100, "a restart keeps the base"


def test_snapshot_of_a_restored_store_keeps_its_base(restored, tmp_path):
    seen = tokens(restored)
    save_snapshot_blocking(restored, tmp_path / "again.db")
    restore_snapshot(tmp_path / "again.db", data_dir=tmp_path / "again")
    with trimaran.open_node_blocking(data_dir=tmp_path / "again") as store:
        assert store.get_prefix("").token_base == restored.get_prefix("").token_base > 0
        assert_increasing(seen + tokens(store))


def test_forced_recovery_of_an_outdated_member_repeats_no_token(tmp_path):
    with trimaran.open_node_blocking(data_dir=tmp_path / "data") as store:
        store.put("k", b"v")
    shutil.copytree(tmp_path / "data", tmp_path / "outdated")
    with trimaran.open_node_blocking(data_dir=tmp_path / "data") as store:
        seen = tokens(store)
    with trimaran.open_node_blocking(data_dir=tmp_path / "outdated", force_new_cluster=True) as store:
        assert_increasing(seen + tokens(store))


@pytest.mark.long
def test_container_that_restores_an_outdated_backup_repeats_no_token(tmp_path):
    def container(name, backup):
        return trimaran.open_node_blocking(data_dir=tmp_path / name, backup_url=tmp_path / backup, backup_restore=True)

    (tmp_path / "backup").mkdir()
    with container("first", "backup") as store:
        seen = tokens(store)
    shutil.copytree(tmp_path / "backup", tmp_path / "outdated")
    for name, backup in (("second", "backup"), ("third", "outdated")):
        with container(name, backup) as store:
            seen += tokens(store)
    assert_increasing(seen)


def test_every_recipe_and_reader_has_the_same_token(restored):
    url, seen = restored.client_urls[0], []
    with trimaran.connect_blocking(url) as store:
        view = store.namespace("app/")
        with (lock := view.lock("lock")) as held:
            (row,) = listed(SimpleNamespace(url=url), "list", "locks")
            assert lock.holder().fencing_token == row["token"] == held.fencing_token > 1 << 50
            assert view.txn(compare=[held.held])
            seen.append(held.fencing_token)
        with view.session() as session, session.election("e").campaign(b"me") as leadership:
            seen.append(leadership.fencing_token)
            election = view.election("e")
            assert election.leader().fencing_token == next(iter(election.observe())).fencing_token == seen[-1]
            session.orphan()
        with view.session(lease_id=session.lease_id) as session, session.election("e").resume(seen[-1]) as resumed:
            assert resumed.fencing_token == seen[-1]
        with view.semaphore("permits", 1) as permit:
            seen.append(permit.fencing_token)
        view.work_queue("jobs").enqueue(b"")
        with view.work_queue("jobs").take() as job:
            seen.append(job.fencing_token)
    assert_increasing(seen)


def test_json_api_shows_the_base_only_in_trimarans_own_calls(restored):
    def header(path):
        request = urllib.request.Request(f"{restored.client_urls[0]}/v3/{path}", b'{"key": "aw=="}')
        with urllib.request.urlopen(request) as response:
            return json.load(response)["header"]

    restored.put("k", b"new")
    assert header("kv/range").keys() == {"cluster_id", "member_id", "revision", "raft_term"}
    assert int(header("history/times")["token_base"]) == restored.get_prefix("").token_base > 0


@pytest.mark.long
def test_migration_loses_no_revision_and_keeps_the_base(tmp_path):
    with trimaran.open_node_blocking(data_dir=tmp_path / "source", listen_client_urls=ANY_PORT) as source:
        seen = tokens(source)
        words = ["migrate", "--endpoints", source.client_urls[0], "--data-dir", str(tmp_path / "new"), "--fence"]
        result = CliRunner().invoke(main, words)
        assert result.exit_code == 0, result.output
    with trimaran.open_node_blocking(data_dir=tmp_path / "new") as store:
        assert seen[-1] < tokens(store)[0] < seen[-1] + 10


def test_tokens_are_bare_revisions_only_while_the_store_is_downgraded(restored):
    seen = tokens(restored)
    restored.maintenance.downgrade_enable("3.7.6")
    wait_for("the older version", lambda: restored.maintenance.status().storage_version == "3.7.6")
    with restored.lock("locks/a") as lock:
        assert lock.fencing_token == restored.get(lock.key).create_revision
    restored.maintenance.downgrade_cancel()
    wait_for("the newer version", lambda: restored.maintenance.status().storage_version != "3.7.6")
    assert_increasing(seen + tokens(restored))
