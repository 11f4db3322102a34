"""The task in a running member, when its destination, its clock or its operator is wrong."""

import json
import os
import stat
import threading
import time
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import suppress
from functools import partial
from unittest.mock import AsyncMock

import grpc
import pytest
import trio

from tests.plugins.tasks.backup.live import (
    archived,
    archiving,
    cli,
    logged,
    metrics,
    newest_catalog,
    observed,
    restored,
    snapshots,
)
from tests.servers import free_port
from tests.system.cluster.harness import wait_for
from trimaran.api.messages import PutRequest
from trimaran.client import open_node, open_node_blocking
from trimaran.runtime.base.host import TrioHost
from trimaran_backup import deadlines, directory, urls
from trimaran_backup.ages import Ages
from trimaran_backup.catalog import Catalog
from trimaran_backup.clocks import Doubt, merged
from trimaran_backup.errors import ArchiveError, ForbiddenError
from trimaran_backup.files import read_head, read_note, write_file, write_note
from trimaran_backup.names import AGES, FileKind
from trimaran_cipher.cipher import new_key
from trimaran_cipher.key_file import KeyFile, write_key_file

DAY_S = 86400


@pytest.fixture
def url(tmp_path):
    return tmp_path / "archive"


def add_snapshot(node, url):
    revision = node.put("k", b"v").revision
    wait_for("a snapshot", lambda: snapshots(newest_catalog(url))[-1].end.revision == revision)


def with_old_snapshots(tmp_path, url, *, has_digests=True, **settings):
    """An archive with revisions 1 to 3, whose snapshots are all a month old. Returns those."""
    with archiving(tmp_path / "data", url, backup_snapshot_interval="0.3s", **settings) as node:
        archived(url)
        for _ in range(2):
            add_snapshot(node, url)
        catalog = archived(url)
        wait_for("its digest", lambda: str(catalog.snapshots[-1]).encode() in read_note(catalog.folder, AGES))
    ages = json.loads(read_note(catalog.folder, AGES))
    aged = {name: (30 * DAY_S, digest * has_digests) for name, (_, digest) in ages.items()}
    write_note(catalog.folder, AGES, json.dumps(aged).encode())
    return catalog.snapshots


def test_ages_add_up_across_members_and_exclude_downtime():
    first, second = Ages(), Ages()
    first.add("a", "digest", now=100)
    outdated, record = first.record(110), first.record(150)
    second.update(["a", "b"], record, now=9000)
    second.update(["a", "b"], outdated, now=9005)
    assert [(second.age_s(name, 9010), second.digest(name)) for name in "ab"] == [(60, "digest"), (10, "")]


def test_no_series_of_clock_jumps_expires_a_file(tmp_path, url, monkeypatch):
    """In a cluster, which a learner is enough for."""
    url.mkdir()
    with open_node_blocking(data_dir=tmp_path / "data", **(peers := peer_settings())) as node:
        node.cluster.add([f"http://127.0.0.1:{free_port()}"], learner=True)
    for days in (0, -365, *range(0, 360, 30)):
        monkeypatch.setattr(TrioHost, "unix_time_s", lambda _, days=days: int(time.time()) + days * DAY_S)
        with archiving(tmp_path / "data", url, backup_snapshot_interval="0.3s", **peers) as node:
            wait_for("the backup", lambda: metrics(node).get("newest_revision"))
            add_snapshot(node, url)
    assert [(each.start.revision, each.end.revision) for each in newest_catalog(url).ranges] == [(1, 15)]


def peer_settings():
    return dict.fromkeys(("listen_peer_urls", "initial_advertise_peer_urls"), f"http://127.0.0.1:{free_port()}")


@pytest.mark.parametrize(
    ("days", "oldest_run"),
    [(range(12), 2), (range(0, 12 * 365, 365), 2), ([*range(7), 9000], 0), ([0, 9000] * 10, 0)],
    ids=["daily", "ahead at each start", "one jump", "back and forth"],
)
@pytest.mark.parametrize("retention", ["168h", "7h"])
def test_short_runs_of_a_lone_member_add_snapshots_and_expire_files(
    tmp_path, url, monkeypatch, days, oldest_run, retention
):
    monkeypatch.setattr("trimaran_backup.reviews.Reviews.repeat", staticmethod(trio.sleep_forever))  # too short
    began = int(time.time())
    for day in days:
        monkeypatch.setattr(TrioHost, "unix_time_s", lambda _, day=day: began + day * DAY_S)
        with open_node_blocking(data_dir=tmp_path / "data", backup_url=str(url), backup_retention=retention) as node:
            revision = node.put("k", b"v").revision
    catalog = newest_catalog(url)
    assert [each.end.revision for each in catalog.snapshots] == [*range(2 + oldest_run, revision + 1)]
    assert min(file.end.revision for file in catalog.files) >= 1 + oldest_run
    assert restored(url, tmp_path / "restored")[0] == revision


def test_clock_that_goes_back_after_an_idle_time_makes_that_time_ambiguous(tmp_path, url, monkeypatch):
    began = int(time.time()) - 1000

    def set_clock(elapsed_s):
        monkeypatch.setattr(TrioHost, "unix_time_s", lambda _: began + elapsed_s)

    def has_head(elapsed_s):
        catalog = newest_catalog(url)
        return catalog and catalog.is_complete and catalog.head and catalog.head.end.second == began + elapsed_s

    set_clock(0)
    with archiving(tmp_path / "data", url) as node:
        for elapsed_s in (0, 100, 40, 110):
            set_clock(elapsed_s)
            wait_for("the head", partial(has_head, elapsed_s))
            if elapsed_s == 40:
                node.put("k", b"v")
    refused = cli("snapshot", "restore", url, "--to", f"@{began + 70}", "--data-dir", tmp_path / "no", exit_code=1)
    assert "the candidates are revisions 1 to 2" in refused.output
    cli("backup", "status", url, "--verify")


@pytest.mark.parametrize("has_digests", [True, False])
def test_expiry_does_not_rely_on_a_damaged_snapshot(tmp_path, url, caplog, has_digests):
    *_, intact, damaged = with_old_snapshots(tmp_path, url, has_digests=has_digests)
    [path] = url.glob(f"*/{damaged}")
    path.write_bytes(path.read_bytes()[:-1])
    with archiving(tmp_path / "data", url) as node:
        wait_for("the expiry", lambda: newest_catalog(url).snapshots[0] == intact)
        state = observed(node)
    assert f"{path} is damaged" in logged(caplog, "backup_damaged")[0]
    assert restored(url, tmp_path / "restored", "--to-rev", 3) == state
    assert newest_catalog(url).snapshots[0] == intact


def test_files_expire_after_their_key_was_removed(tmp_path, url):
    for name in ("old.key", "new.key"):
        cli("encryption", "add-key", tmp_path / name)
    base = with_old_snapshots(tmp_path, url, backup_key_file=str(tmp_path / "old.key"))[-1]
    with archiving(tmp_path / "data", url, backup_key_file=str(tmp_path / "new.key")):
        wait_for("the expiry", lambda: newest_catalog(url).snapshots[0] == base)


def test_files_expire_while_every_upload_and_the_cleanup_fail(tmp_path, url, monkeypatch):
    base = with_old_snapshots(tmp_path, url)[-1]
    monkeypatch.setattr(directory, "RESERVE_BYTES", 2**60)
    [folder] = url.glob("0*")
    (folder / ".part-undeletable").mkdir()
    os.utime(folder / ".part-undeletable", (0, 0))
    with archiving(tmp_path / "data", url):
        wait_for("the expiry", lambda: newest_catalog(url).snapshots[0] == base)


@pytest.mark.parametrize("before", ["nothing", "an archive", "a gap"])
def test_node_that_is_closed_immediately_archives_its_write(tmp_path, url, before):
    if before != "nothing":
        with archiving(tmp_path / "data", url):
            archived(url)
    for path in url.glob("*/*-snapshot-*") if before == "a gap" else ():
        path.unlink()
    with open_node_blocking(data_dir=tmp_path / "data", backup_url=str(url)) as node:
        node.put("k", b"v")
    assert restored(url, tmp_path / "restored")[0] == 2


def test_close_archives_the_last_writes_of_other_tasks(tmp_path, url, monkeypatch):
    monkeypatch.setattr("trimaran_server.plugins.tasks.runner.GRACE_S", 60)
    started = threading.Event()

    async def farewell(client):
        try:
            started.set()
            await trio.sleep_forever()
        finally:
            with trio.CancelScope(shield=True):
                for _ in range(50):
                    await client.put("k", b"v")

    with archiving(tmp_path / "data", url, tasks=[farewell]):
        archived(url)
        assert started.wait(30)
    assert newest_catalog(url).tip.revision == 51


def test_close_archives_the_last_writes_of_remote_clients(tmp_path, url):
    acknowledged = []

    def write(address):
        with grpc.insecure_channel(address) as channel, suppress(grpc.RpcError):
            put = channel.unary_unary("/etcdserverpb.KV/Put")
            while True:
                acknowledged.append(put(PutRequest(key=b"k").SerializeToString(), timeout=30))

    async def program():
        async with open_node(
            data_dir=tmp_path / "data", backup_url=str(url), listen_client_urls="http://127.0.0.1:0"
        ) as node:
            pool.submit(write, node.client_urls[0].removeprefix("http://"))
            await trio.to_thread.run_sync(wait_for, "a write", lambda: acknowledged)
            raise SystemExit

    with ThreadPoolExecutor(1) as pool, pytest.raises(SystemExit):
        trio.run(program)
    assert newest_catalog(url).tip.revision > len(acknowledged)


def test_uploads_do_not_wait_for_a_listing_of_the_files(tmp_path, url, monkeypatch):
    with archiving(tmp_path / "data", url):
        folder = archived(url).folder
    released, read = threading.Event(), Catalog.read
    monkeypatch.setattr(Catalog, "read", lambda folder: released.wait() and read(folder))
    with archiving(tmp_path / "data", url) as node:
        try:
            node.put("k", b"v")
            wait_for("the upload", lambda: read_head(folder).end.revision == 2)
        finally:
            released.set()


@pytest.mark.parametrize(
    ("owner", "method"),
    [
        *((directory.Directory, name) for name in ("pages", "make", "tidy", "create", "open", "delete")),
        *((directory._Upload, name) for name in ("write", "commit")),
        (directory._Download, "read"),
    ],
)
def test_call_that_hangs_fails_at_its_deadline(url, monkeypatch, owner, method):
    def use(folder):
        folder.make()
        write_note(folder, "note", b"body")
        read_note(folder, "note")
        list(folder.pages())
        folder.tidy()
        folder.delete("note")

    released = threading.Event()
    hanging = Future()
    # The deadline passes exactly when the call begins to hang.
    monkeypatch.setattr(
        deadlines, "wait", lambda calls, _: wait([*calls, hanging], None, FIRST_COMPLETED) and wait(calls, 0)
    )
    monkeypatch.setattr(owner, method, lambda *_: hanging.set_result(None) or released.wait())
    try:
        with pytest.raises(ArchiveError, match="no response for 30 s"):
            use(urls.open_destination(str(url)))
    finally:
        released.set()


@pytest.mark.parametrize(("mode", "expected"), [(0o2770, 0o770), (0o770, 0o770), (0o755, 0o700), (0o1777, 0o700)])
def test_only_a_directory_that_its_group_may_write_is_shared(tmp_path, url, mode, expected):
    url.mkdir()
    url.chmod(mode)
    with archiving(tmp_path / "data", url):
        archived(url)
    [folder] = url.glob("0*")
    assert folder.stat().st_mode & 0o777 == expected
    assert {stat.S_IMODE(path.stat().st_mode) for path in folder.glob("[!.]*")} == {expected & 0o666}


def test_failure_to_share_is_reported_and_leaves_no_private_folder(url, monkeypatch):
    def refuse(*_):
        raise PermissionError

    url.mkdir()
    url.chmod(0o770)
    monkeypatch.setattr(type(url), "chmod", refuse)
    with pytest.raises(ArchiveError, match="cannot share"):
        directory.Directory(url / "history").make()
    assert not list(url.glob("0*"))


def test_archive_continues_in_a_new_folder_if_the_last_belongs_to_another_user(tmp_path, url, monkeypatch, caplog):
    with archiving(tmp_path / "data", url):
        theirs = str(archived(url).folder)
    open_file = directory.Directory.open

    def open_own(folder, name):
        if str(folder) == theirs:
            raise ForbiddenError
        return open_file(folder, name)

    monkeypatch.setattr(directory.Directory, "open", open_own)
    with archiving(tmp_path / "data", url) as node:
        node.put("k", b"v")
    assert logged(caplog, "backup_new_history")
    assert restored(max(url.glob("0*")), tmp_path / "restored")[0] == 2


def test_archive_moves_to_a_new_folder_after_a_copy_of_the_cluster_has_written_to_it(tmp_path, url):
    with archiving(tmp_path / "data", url, backup_interval="1h") as node:
        wait_for("the first snapshot", lambda: metrics(node).get("newest_revision"))
        for _ in range(3):
            node.put("k", b"v")
    catalog = newest_catalog(url)
    own = next(file for file in catalog.files if file.kind is FileKind.CHANGES and file.end.revision == 4)
    write_file(catalog.folder, own._replace(end=own.end._replace(index=own.end.index - 1)), bytes(4), None)
    assert "two clusters" in cli("backup", "status", url, "--verify", exit_code=1).output
    with archiving(tmp_path / "data", url) as node:
        wait_for("a new folder", lambda: len(list(url.glob("0*"))) == 2)
        archived(url)
        state = observed(node)
    assert restored(max(url.glob("0*")), tmp_path / "restored") == state


def test_no_empty_period_is_reported_as_ambiguous():
    assert merged([Doubt(100, 900, 2, 9), Doubt(900, 900, 5, 6)]) == [Doubt(100, 900, 2, 9)]


@pytest.mark.parametrize("earlier_runs", [1, 8])
def test_short_run_after_a_rotation_saves_a_snapshot_with_the_new_key(tmp_path, url, monkeypatch, earlier_runs):
    def run():
        with open_node_blocking(data_dir=tmp_path / "data", backup_url=str(url), backup_key_file=str(keys)) as node:
            return node.put("k", b"v").revision

    monkeypatch.setattr("trimaran_backup.reviews.Reviews.repeat", staticmethod(trio.sleep_forever))
    keys, old, new = tmp_path / "keys", new_key(), new_key()
    write_key_file(keys, KeyFile(old, (old,)))
    for _ in range(earlier_runs):
        run()
    write_key_file(keys, KeyFile(new, (old, new)))
    run()
    write_key_file(keys, KeyFile(new, (new,)))
    revision = run()
    assert restored(url, tmp_path / "restored", "--encryption-key-file", keys, "--plaintext")[0] == revision


def test_snapshot_that_fails_at_each_stop_is_tried_only_a_few_times_a_day(tmp_path, url, monkeypatch):
    monkeypatch.setattr("trimaran_backup.reviews.Reviews.repeat", staticmethod(trio.sleep_forever))
    began, failing = int(time.time()), AsyncMock(side_effect=ArchiveError("too slow"))
    for day in [0] + [2] * 9:
        monkeypatch.setattr(TrioHost, "unix_time_s", lambda _, day=day: began + day * DAY_S)
        with open_node_blocking(data_dir=tmp_path / "data", backup_url=str(url)) as node:
            revision = node.put("k", b"v").revision
        monkeypatch.setattr("trimaran_backup.reviews.save_snapshot", failing)
    assert 1 <= failing.call_count <= 5
    assert restored(url, tmp_path / "restored")[0] == revision
