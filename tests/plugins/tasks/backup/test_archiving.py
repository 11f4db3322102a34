"""The task in a running member, and `snapshot restore` and `backup status` on what it writes."""

import json
import shutil
import threading
import time

import grpc
import pytest
import trio

from tests.kernel.disk.cleaning import is_spared
from tests.plugins.tasks.backup.live import (
    archived,
    archiving,
    cli,
    logged,
    metrics,
    newest_catalog,
    observed,
    restored,
    slow_first_listing,
    snapshots,
)
from tests.system.cluster.harness import wait_for
from trimaran import StartupError, connect, errors
from trimaran.api import messages as pb
from trimaran.client import open_node_blocking
from trimaran.hooks.tasks import TaskPlugin
from trimaran_backup import cleaners, directory
from trimaran_backup.changes import Changes
from trimaran_backup.errors import ArchiveError
from trimaran_backup.files import read_note
from trimaran_backup.names import AGES
from trimaran_backup.run import request
from trimaran_client import Permission
from trimaran_server.services.maintenance import journal, recent_entries
from trimaran_support.journal import READ_PATH, SNAPSHOT_PATH, Point, Query
from trimaran_support.times import format_time


@pytest.fixture
def url(tmp_path):
    (path := tmp_path / "back ups" / "of m1").mkdir(parents=True)
    return path


def test_restore_gives_the_keys_hash_leases_users_and_times_of_a_point(tmp_path, url):
    with archiving(tmp_path / "data", url) as node:
        archived(url)
        node.put("a", b"1")
        node.put("held", b"2", lease=node.lease_grant(600).id)
        node.auth.role_add("team")
        node.auth.user_add("ann", "secret")
        node.auth.user_grant_role("ann", "team")
        node.compact(node.put("a", b"3").revision)
        early, early_time = observed(node), node.time_of(4)
        before_mistake = archived(url).tip.second
        node.delete_prefix("")
        node.auth.user_delete("ann")
        node.put("expires", b"4", lease=node.lease_grant(1).id)
        wait_for("the expiry", lambda: node.get("expires") is None)
        archived(url)
        late = observed(node)
    assert restored(url, tmp_path / "latest") == late
    assert restored(url, tmp_path / "by-revision", "--to-rev", early[0]) == early
    assert restored(url, tmp_path / "by-time", "--to", format_time(before_mistake)) == early
    with open_node_blocking(data_dir=tmp_path / "by-time") as node:
        assert node.time_of(4) == early_time
    bumped = restored(url, tmp_path / "bumped", "--to-rev", 4, "--bump-revision", 1000, "--mark-compacted")
    assert bumped[:2] == (1004, early[1])
    cli("check", tmp_path / "bumped")


def test_stop_archives_the_last_changes_and_restart_continues_without_a_snapshot(tmp_path, url):
    for round_ in range(2):
        with archiving(tmp_path / "data", url, backup_interval="1h") as node:
            wait_for("the first snapshot", lambda: metrics(node).get("newest_revision"))
            node.put("k", b"v", lease=node.lease_grant(600).id)  # the stop logs a checkpoint after the last upload
            state = observed(node)
        assert restored(url, tmp_path / f"restored-{round_}") == state
    assert len(snapshots(newest_catalog(url))) == 1


def test_gap_is_reported_and_starts_a_full_snapshot(tmp_path, url, caplog, monkeypatch):
    monkeypatch.setattr(recent_entries, "BYTES_MAX", 500_000)
    with archiving(tmp_path / "data", url):
        archived(url)
    cli("forget", tmp_path / "data", "backup_url")
    with open_node_blocking(data_dir=tmp_path / "data") as node:
        for _ in range(10):
            node.put("k", bytes(100_000))
    with archiving(tmp_path / "data", url) as node:
        assert len(archived(url).ranges) == 2
        wait_for("the metrics", lambda: metrics(node)["newest_revision"] == 11)
        assert (metrics(node)["gaps_total"], metrics(node)["oldest_revision"]) == (1, 1)
        state = observed(node)
    assert len(logged(caplog, "backup_gap")) == 1
    assert "\n  gap\n  restores revisions 11 to 11" in cli("backup", "status", url).stdout
    assert restored(url, tmp_path / "restored") == state
    refused = cli("snapshot", "restore", url, "--to-rev", 5, "--data-dir", tmp_path / "no", exit_code=1)
    assert "cannot restore revision 5" in refused.output
    assert not (tmp_path / "no").exists()


def test_destination_that_hangs_or_fails_delays_no_write_and_loses_no_change(tmp_path, url, caplog, monkeypatch):
    monkeypatch.setattr(journal, "READ_BYTES", 300_000)
    hanging, released = threading.Event(), threading.Event()

    def hang(*_):
        hanging.set()
        released.wait()
        raise ArchiveError("the server has gone")

    with archiving(tmp_path / "data", url) as node:
        archived(url)
        wait_for("the end of the first review", lambda: metrics(node).get("newest_revision"))
        with monkeypatch.context() as patch:
            patch.setattr(directory.Directory, "create", hang)
            try:
                assert hanging.wait(30)
                for number in range(20):
                    node.put(f"k{number}", bytes(100_000))
                assert metrics(node)["newest_revision"] == 1
            finally:
                released.set()
            wait_for("a failure", lambda: metrics(node)["failures_total"])
        catalog, state = archived(url), observed(node)
    assert len(catalog.ranges) == len(snapshots(catalog)) == 1
    assert len(catalog.files) > 5, "the backlog is split"
    assert "the server has gone" in logged(caplog, "backup_failed")[0]
    assert restored(url, tmp_path / "restored") == state


def test_snapshot_after_an_outage_does_not_wait_for_the_backoff(tmp_path, url, caplog, monkeypatch):
    monkeypatch.setattr("trimaran_backup.reviews._REVIEW_INTERVALS", 1)
    monkeypatch.setattr("trimaran_backup.reviews._retry_delay_s", lambda *_: 3600)  # as after a long outage
    monkeypatch.setattr(recent_entries, "BYTES_MAX", 500_000)

    def fail(*_):
        raise ArchiveError("the server has gone")

    def has_failed(activity):
        return any(f"activity={activity}" in line for line in logged(caplog, "backup_failed"))

    with archiving(tmp_path / "data", url) as node:
        wait_for("the first snapshot", lambda: metrics(node).get("newest_revision"))
        with monkeypatch.context() as patch:
            patch.setattr(directory.Directory, "pages", fail)
            patch.setattr(directory.Directory, "create", fail)
            wait_for("both failures", lambda: has_failed("review") and has_failed("changes"))
            for _ in range(10):
                node.put("k", bytes(100_000))
        wait_for("a snapshot after the gap", lambda: metrics(node)["newest_revision"] == 11)
        assert metrics(node)["gaps_total"] == 1


def continues_without_a_gap(tmp_path, url, data_dir):
    with archiving(data_dir, url) as node:
        node.put("last", b"v")
        assert len(archived(url).ranges) == 1
        assert metrics(node)["gaps_total"] == 0
        state = observed(node)
    assert restored(url, tmp_path / "restored") == state


@pytest.mark.parametrize(
    ("value_bytes", "settings"),
    [(900_000, {}), (1, {"snapshot_count": 1, "snapshot_catchup_entries": 0})],
    ids=["truncation at the start", "truncation at the stop"],
)
def test_clean_restart_leaves_no_gap_although_the_stop_logs_a_checkpoint(tmp_path, url, value_bytes, settings):
    with archiving(tmp_path / "data", url, **settings) as node:
        archived(url)
        lease = node.lease_grant(3600)
        for _ in range(3):
            node.put("k", bytes(value_bytes), lease=lease.id)
        archived(url)
    continues_without_a_gap(tmp_path, url, tmp_path / "data")


def test_restarts_leave_no_gap_while_the_destination_fails(tmp_path, url, monkeypatch):
    with archiving(tmp_path / "data", url):
        archived(url)
    with monkeypatch.context() as patch:
        patch.setattr(directory, "RESERVE_BYTES", 2**60)
        for _ in range(2):
            with archiving(tmp_path / "data", url) as node:
                for _ in range(6):  # more than a lone member keeps without a backup
                    node.put("k", bytes(900_000))
    continues_without_a_gap(tmp_path, url, tmp_path / "data")


def test_failed_snapshot_is_not_repeated_whenever_the_changes_resume(tmp_path, url, caplog, monkeypatch):
    monkeypatch.setattr("trimaran_backup.reviews._retry_delay_s", lambda *_: 3600)
    caplog.set_level("INFO", "trimaran")
    attempts = []

    async def fail_to_save(*_):
        attempts.append(1)
        raise ArchiveError("the disk is full")

    monkeypatch.setattr("trimaran_backup.reviews.save_snapshot", fail_to_save)
    with archiving(tmp_path / "data", url) as node:
        wait_for("an attempt", lambda: attempts)
        with monkeypatch.context() as patch:
            patch.setattr(directory, "RESERVE_BYTES", 2**60)
            wait_for("a failed upload", lambda: metrics(node)["failures_total"] > 1)
        wait_for("the changes to resume", lambda: logged(caplog, "backup_resumed"))
        revision = node.put("k", b"v").revision
        wait_for("the next upload", lambda: newest_catalog(url).tip.revision == revision)
        assert len(attempts) == 1


def test_by_default_changes_are_uploaded_in_time_to_be_at_most_ten_seconds_behind(tmp_path, url, monkeypatch):
    waits_s, read = [], Changes._read
    monkeypatch.setattr(Changes, "_read", lambda self, query: waits_s.append(query.wait_s) or read(self, query))
    with open_node_blocking(data_dir=tmp_path / "data", backup_url=str(url)):
        wait_for("a read that waits for changes", lambda: any(waits_s))
    assert max(waits_s) <= 8, "a fifth of the interval is left for the upload"


def test_member_stops_while_the_destination_hangs(tmp_path, url, monkeypatch):
    archiving(tmp_path / "data", url).close()  # only a store that has data starts without a listing
    hanging, released = threading.Event(), threading.Event()
    monkeypatch.setattr(directory.Directory, "pages", lambda _: hanging.set() or (released.wait() and iter(())))
    monkeypatch.setattr("trimaran_backup.archiver.STOP_S", 0.1)
    try:
        with slow_first_listing(), archiving(tmp_path / "data", url) as node:
            assert hanging.wait(30)
            assert (metrics(node)["active"], metrics(node)["newest_timestamp_seconds"]) == (1, 0)
    finally:
        released.set()


@pytest.mark.parametrize("is_temporary", [True, False])
def test_cleaner_of_temporary_files_skips_the_archive_of_a_running_store(tmp_path, url, monkeypatch, is_temporary):
    monkeypatch.setattr(cleaners, "CLEANED", (f"{tmp_path.resolve()}/" if is_temporary else "/nowhere/",))
    with archiving(tmp_path / "data", url):
        archived(url)
        wait_for("the guard", lambda: is_spared(url) == is_temporary)
    wait_for("its release", lambda: not is_spared(url))


def test_full_destination_is_reported_and_leaves_no_partial_file(tmp_path, url, caplog, monkeypatch):
    with archiving(tmp_path / "data", url) as node:
        archived(url)
        with monkeypatch.context() as patch:
            patch.setattr(directory, "RESERVE_BYTES", 2**60)
            node.put("k", b"v")
            wait_for("a failure", lambda: logged(caplog, "backup_failed"))
        assert archived(url).tip.revision == 2
    assert "nearly full" in logged(caplog, "backup_failed")[0]
    assert not list(url.glob("*/.part*"))


def test_deleted_file_is_reported_and_followed_by_a_full_snapshot(tmp_path, url, caplog):
    with archiving(tmp_path / "data", url, backup_interval="0.1s") as node:
        archived(url)
        node.put("k", b"v")
        archived(url)
        [changes] = url.glob("*/*-changes-*")
        changes.unlink()
        assert len(archived(url).ranges) == 2
        assert metrics(node)["gaps_total"] == 1
    assert "are missing" in logged(caplog, "backup_gap")[0]


def test_missing_folder_that_may_be_on_another_disk_is_not_recreated(tmp_path, url):
    with archiving(tmp_path / "data", url) as node:
        archived(url)
        url.rename(tmp_path / "moved")
        node.put("k", b"v")
        wait_for("a failure", lambda: metrics(node)["failures_total"])
    assert not url.exists()


def test_deleted_archive_beside_the_store_is_recreated(tmp_path):
    url = tmp_path / "backup"
    with archiving(tmp_path / "data", url) as node:
        node.put("k", b"v")
        archived(url)
        url.rename(tmp_path / "moved")
        archived(url)
        state = observed(node)
    assert restored(url, tmp_path / "restored") == state


@pytest.mark.parametrize("method", ["restore", "copy"])
def test_cluster_with_the_same_id_and_another_history_gets_its_own_folder(tmp_path, url, caplog, method):
    data, other = tmp_path / "data", tmp_path / "other"
    with archiving(data, url) as node:
        archived(url)
        node.put("k", b"common")
    if method == "copy":
        shutil.copytree(data, other)
        cli("forget", other, "backup_url")
    with archiving(data, url) as node:
        node.put("k", b"first")
        archived(url)
        first = observed(node)
    if method == "restore":
        cli("snapshot", "restore", url, "--to-rev", 2, "--data-dir", other)
    cli("backup", "adopt", other)
    with open_node_blocking(data_dir=other) as node:
        for _ in range(20):  # beyond the end of the archive
            node.put("k", b"second")
    with slow_first_listing(), archiving(other, url, force_new_cluster=method == "copy") as node:
        archived(url)
        second = observed(node)
    assert len(logged(caplog, "backup_new_history")) == 1
    assert "several folders" in cli("snapshot", "restore", url, "--data-dir", tmp_path / "no", exit_code=1).output
    folders = sorted(url.glob("0*"))
    assert [restored(each, tmp_path / each.name) for each in folders] == [first, second]


def test_short_run_counts_towards_the_retention(tmp_path, url):
    def recorded_s():
        return max(age_s for age_s, _ in json.loads(read_note(catalog.folder, AGES) or '{"": [0, ""]}').values())

    with archiving(tmp_path / "data", url, backup_interval="10s"):
        catalog = wait_for("an archive", lambda: newest_catalog(url))
        wait_for("a recorded age", lambda: recorded_s() > 1.5)


def test_retention_deletes_old_files_and_keeps_the_rest_restorable(tmp_path, url):
    with archiving(tmp_path / "data", url, backup_retention="1s", backup_snapshot_interval="1s") as node:
        first = snapshots(archived(url))[0]
        wait_for("an expiry", lambda: node.put("k", b"v") and first not in newest_catalog(url).files)
        wait_for("the metrics", lambda: metrics(node)["oldest_revision"] > 1)
        archived(url)
        state = observed(node)
    assert restored(url, tmp_path / "restored") == state


@pytest.mark.parametrize("own_key", [False, True])
def test_archive_of_an_encrypted_store_is_encrypted_and_follows_a_rotation(tmp_path, url, own_key):
    store_key, backup_key = tmp_path / "store.key", tmp_path / ("backup.key" if own_key else "store.key")
    for key_file in {store_key, backup_key}:
        cli("encryption", "add-key", key_file)
    settings = {"wrappers": "encrypted", "plugin_options": {"wrapper.encrypted": {"key_file": str(store_key)}}}
    with archiving(
        tmp_path / "data", url, **settings, **{"backup_key_file": str(backup_key)} if own_key else {}
    ) as node:
        node.put("k", b"plaintext")
        old = archived(url).files[0].key_id
        node.put("k", b"plaintext")
        new = cli("encryption", "add-key", backup_key).stdout.strip()
        cli("encryption", "activate-key", backup_key, new)
        wait_for("a new snapshot", lambda: snapshots(newest_catalog(url))[-1].key_id == new)
        node.put("k", b"plaintext")
        archived(url)
        state = observed(node)
    assert not [path for path in url.glob("*/*") if b"plaintext" in path.read_bytes()]
    assert json.loads(cli("backup", "status", url, "-w", "json").stdout)[0]["keys"] == sorted([old, new])
    cli("backup", "status", url, "--verify", "--encryption-key-file", backup_key)
    cli("encryption", "remove-key", backup_key, old)
    unverified = cli("backup", "status", url, "--verify", "--encryption-key-file", backup_key, exit_code=1)
    assert unverified.stderr.count(old) == 1
    assert restored(url, tmp_path / "restored", "--encryption-key-file", backup_key, "--plaintext") == state


def test_archive_continues_when_auth_is_enabled(tmp_path, url):
    with archiving(tmp_path / "data", url, backup_snapshot_interval="1s") as node:
        archived(url)
        node.auth.role_add("root")
        node.auth.user_add("root", no_password=True)
        node.auth.user_grant_role("root", "root")
        node.auth.enable()
        node.put("k", b"v")
        wait_for("a snapshot", lambda: snapshots(newest_catalog(url))[-1].end.revision == 2)
        assert [(each.start.revision, each.end.revision) for each in archived(url).ranges] == [(1, 2)]
        assert metrics(node)["failures_total"] == 0


def test_other_tasks_and_a_client_with_the_name_of_the_task_cannot_read_the_log(tmp_path, url):
    query, outcomes = request(Query(Point(0, 0, 0, 0))), []

    async def curious(client):
        outcomes.extend(await attempts(client, READ_PATH))

    async def reader(client):
        outcomes.extend(await attempts(client, "/etcdserverpb.Auth/UserList"))

    async def attempts(client, path):
        with pytest.raises((errors.PermissionDenied, errors.UserNotFound)):
            await client.backend.call(path, query if path == READ_PATH else b"")
        return [path]

    with open_node_blocking(data_dir=tmp_path / "data") as node:
        node.auth.role_add("root")
        for user in ("root", "task:backup"):
            node.auth.user_add(user, "secret")
        node.auth.user_grant_role("root", "root")
        node.auth.enable()
    tasks = [curious, TaskPlugin("reader", "", lambda _: reader, reads_log=True)]
    with archiving(tmp_path / "data", url, tasks=tasks) as node:
        wait_for("both denials", lambda: len(outcomes) == 2)

        async def impersonate():
            async with connect(node.client_urls[0], user="task:backup", password="secret") as client:
                await attempts(client, READ_PATH)

        trio.run(impersonate)


def test_only_an_administrator_can_read_the_log_over_the_network(tmp_path, url):
    query = request(Query(Point(0, 0, 0, 0)))
    with archiving(tmp_path / "data", url) as node:
        for name in ("root", "reader"):
            node.auth.role_add(name)
            node.auth.user_add(name, "secret")
            node.auth.user_grant_role(name, name)
        node.auth.role_grant_permission("reader", Permission.read("", prefix=True))
        node.auth.enable()
        with grpc.insecure_channel(node.client_urls[0].removeprefix("http://")) as channel:
            log_in = channel.unary_unary("/etcdserverpb.Auth/Authenticate")

            def call(path, name):
                response = log_in(pb.AuthenticateRequest(name=name, password="secret").SerializeToString())
                token = pb.AuthenticateResponse.FromString(response).token
                return list(channel.unary_stream(path)(query, metadata=[("token", token)]))

            for path in (READ_PATH, SNAPSHOT_PATH):
                assert call(path, "root")
                with pytest.raises(grpc.RpcError, match="permission denied"):
                    call(path, "reader")


def test_policy_that_hides_keys_denies_the_log_too(tmp_path, url, caplog):
    policy = tmp_path / "policy.toml"
    policy.write_text(
        '[roles.backup]\nusers = ["task:backup"]\nadmin = true\ndeny = [{ prefix = "secret/", access = "read" }]\n'
    )
    with archiving(tmp_path / "data", url, authorization="policy", policy_file=str(policy)) as node:
        wait_for("a denial", lambda: metrics(node)["failures_total"])
    assert errors.PermissionDenied.text in logged(caplog, "task_failed")[0]
    assert not list(url.iterdir())


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"backup_url": "gs://bucket/x"}, "must be the path of a directory, or s3://"),
        ({"backup_url": "s3:/bucket/x"}, "must be the path of a directory, or s3://"),
        ({"backup_url": "data/backup"}, "inside the data directory"),
        ({"backup_url": "s3://user:password@host/x"}, "expected s3://BUCKET"),
        ({"backup_url": "x", "backup_key_file": "missing.key"}, "missing.key"),
    ],
)
def test_invalid_settings_stop_the_start(tmp_path, settings, message, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(StartupError, match=message), open_node_blocking(data_dir=tmp_path / "data", **settings):
        pass
    assert not (tmp_path / "data").exists()


def test_status_shows_the_range_and_finds_damage(tmp_path, url):
    began = int(time.time())
    with archiving(tmp_path / "data", url) as node:
        archived(url)
        node.put("k", b"v")
        archived(url)
    [shown] = json.loads(cli("backup", "status", url, "-w", "json", "--verify").stdout)
    [covered] = shown["ranges"]
    assert (shown["complete"], covered["oldest"]["revision"], covered["newest"]["revision"]) == (True, 1, 2)
    assert began < covered["oldest"]["time"] <= covered["newest"]["time"]
    [changes] = url.glob("*/*-changes-*")
    changes.write_bytes(changes.read_bytes()[:-1])
    assert f"{changes} is damaged" in cli("backup", "status", url, "--verify", exit_code=1).output
    assert "pass its folder" in cli("snapshot", "restore", changes, "--data-dir", tmp_path / "no", exit_code=1).output
    changes.unlink()
    assert "files are missing" in cli("backup", "status", url, exit_code=1).output


def test_path_that_is_not_an_archive_is_refused(tmp_path):
    file = tmp_path / "backup.db"
    file.write_bytes(b"x")
    assert "has no continuous backup" in cli("backup", "status", tmp_path, exit_code=1).output
    restore = ("snapshot", "restore", "--data-dir", tmp_path / "new")
    assert "has no continuous backup" in cli(*restore, tmp_path, exit_code=1).output
    assert "is a single snapshot" in cli(*restore, file, "--to", "10m", exit_code=1).output
    assert "cannot be combined" in cli(*restore, tmp_path, "--to", "1m", "--to-rev", 1, exit_code=2).output


def test_verify_with_a_key_fails_if_the_latest_point_is_not_encrypted(tmp_path, url):
    key_id = cli("encryption", "add-key", tmp_path / "key").stdout.strip()
    verify = ("backup", "status", url, "--verify", "--encryption-key-file", tmp_path / "key")
    with archiving(tmp_path / "data", url):
        archived(url)
    assert "would refuse it" in cli(*verify, exit_code=1).stderr
    with archiving(tmp_path / "data", url, backup_key_file=str(tmp_path / "key")):
        wait_for("a new snapshot", lambda: snapshots(newest_catalog(url))[-1].key_id == key_id)
        archived(url)
    assert "files are not encrypted" in cli(*verify).stderr
