"""A store that starts in an empty directory beside its backup."""

import shutil
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests import servers
from tests.plugins.tasks.backup.live import archived, cli, newest_catalog, older_store, overlooking_the_backup
from tests.system.cluster.harness import wait_for
from trimaran import ConfigError, StorageError, StoreConflictError, open_node_blocking, open_store_blocking
from trimaran.hooks.loader import Plugins
from trimaran.node import NodeConfig
from trimaran_backup import archiver, ownership, standby, starting
from trimaran_backup.directory import Directory
from trimaran_host.shared.run_directory import RunDirectory
from trimaran_host.shared.terms import Terms


@pytest.fixture
def settings(tmp_path, monkeypatch):
    monkeypatch.setattr(archiver, "STOP_S", 200.0)
    monkeypatch.setattr(archiver, "RETRY_PAUSES_S", ())
    monkeypatch.setattr(starting, "_LISTING_S", 200.0)
    monkeypatch.setattr(starting, "_FIRST_LOOK_S", 200.0)
    monkeypatch.setattr(ownership, "SILENCE_S", 0.2)
    monkeypatch.setattr(standby, "POLL_S", 0.05)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "backup").mkdir()
    return {"data_dir": "box/data", "backup_url": str(tmp_path / "backup"), "backup_restore": True}


@pytest.fixture
def older(tmp_path):
    return partial(older_store, url=tmp_path / "backup")


def container(settings, **changed):
    with open_node_blocking(**settings | changed) as node:
        runs = node.increment("runs")
    shutil.rmtree("box")
    return runs


SHIFTED = """
import glob, time
time.time = lambda: time.time_ns() / 1e9 + offset
offset = {}
import trimaran
def archive():
    while not glob.glob("backup/002-*/*-changes-*"):
        node.put("k", b"")
with trimaran.open_node_blocking(**{!r}, backup_interval="0.2s") as node:
    {}
"""


def shifted(source, settings, offset=0):
    """A container whose clock is `offset` seconds ahead."""
    subprocess.run([sys.executable, "-c", SHIFTED.format(offset, settings, source)], check=True)
    shutil.rmtree("box")


ENCRYPTED = {"wrappers": "encrypted", "plugin_options": {"wrapper.encrypted": {"key_file": "data.key"}}}


@pytest.mark.parametrize("more", [{}, {"storage": "lmdb"}, {"wal_dir": "box/wal"}, ENCRYPTED])
def test_each_replacement_gets_the_newest_data(settings, more):
    cli("encryption", "add-key", "data.key")
    assert [container(settings | more) for _ in range(4)] == [1, 2, 3, 4]


def test_existing_store_does_not_need_its_backup(settings, tmp_path):
    with open_node_blocking(**settings) as node:
        node.increment("runs")
    shutil.rmtree("backup")
    (tmp_path / "backup").touch()
    assert container(settings) == 2


def test_store_that_was_created_without_the_settings_does_not_supersede_the_backup(settings):
    open_node_blocking(data_dir="box/data").close()
    assert container(settings) == 1, "there was no backup yet"
    open_node_blocking(data_dir="box/data").close()
    with pytest.raises(StorageError, match="was created without a backup"):
        container(settings)
    shutil.rmtree("box")
    assert container(settings) == 2


def serve(folder, *flags):
    with servers.running(servers.trimaran(folder, *flags)):
        pass


@pytest.mark.parametrize("is_a_programs", [True, False])
def test_server_makes_the_same_check(settings, tmp_path, is_a_programs):
    backup = ["--backup-url", str(tmp_path / "backup")]
    container(settings)
    open_node_blocking(data_dir="data").close() if is_a_programs else serve(tmp_path)
    with pytest.raises(servers.ServerFailedError, match="was created without a backup"):
        serve(tmp_path, *backup, "--backup-restore")
    assert container(settings) == 2
    (tmp_path / "another").mkdir()
    serve(tmp_path, "--backup-url", str(tmp_path / "another"), "--backup-restore")


def test_server_keeps_a_store_that_a_server_of_an_earlier_release_has_backed_up(settings, tmp_path):
    open_node_blocking(data_dir="data", backup_url="backup").close()
    (tmp_path / "data/trimaran.backup").unlink()
    (run := RunDirectory(tmp_path / "data")).create()
    run.write_terms(Terms("0.6.1", {"tasks.backup.url": str(tmp_path / "backup")}, is_server=True))
    serve(tmp_path, "--backup-url", str(tmp_path / "backup"), "--backup-restore")
    assert (tmp_path / "data/trimaran.backup").exists()


@pytest.mark.long
@pytest.mark.parametrize("is_read_only", [True, False])
def test_older_one_off_container_does_not_hide_the_writes_of_the_running_one(settings, older, tmp_path, is_read_only):
    def wait_for_later_second():
        now = time.time()
        wait_for("a later second", lambda: time.time() > now + 2 or None)

    with older("site", backup_interval="0.2s") as site:
        site.increment("runs")
        archived(tmp_path / "backup")
        with older("one-off") as other:
            site.increment("runs")
            if not is_read_only:
                other.put("k", b"its own")
        wait_for_later_second()
    if is_read_only:
        assert [container(settings), container(settings)] == [3, 4]
    else:
        with pytest.raises(StorageError, match="has outlived it"):
            container(settings)


@pytest.mark.parametrize("pattern", ["*-snapshot-*", "head"])
@pytest.mark.parametrize("is_missing", [False, True])
def test_damaged_history_is_an_error_until_it_is_repaired(settings, tmp_path, pattern, is_missing):
    container(settings), container(settings)
    files = {file: file.read_bytes() for file in tmp_path.glob(f"backup/002-*/{pattern}")}
    for file, data in files.items():
        file.unlink() if is_missing else file.write_bytes(data[:-1])
    for _ in range(2):
        with pytest.raises(StorageError, match="cannot restore the backup"):
            container(settings)
    for file, data in files.items():
        file.write_bytes(data)
    assert container(settings) == 3


def test_destination_that_cannot_be_listed_is_an_error(settings, tmp_path):
    (tmp_path / "backup").rmdir()
    (tmp_path / "backup").touch()
    with pytest.raises(StorageError, match="cannot restore the backup"):
        container(settings)


def test_history_without_a_write_or_a_snapshot_is_skipped(settings, tmp_path):
    container(settings)
    open_node_blocking(**settings).close()
    shutil.rmtree("box")
    for file in tmp_path.glob("backup/002-*/*-snapshot-*"):
        file.unlink()
    assert [container(settings), container(settings)] == [2, 3]


def test_history_that_ended_before_its_first_snapshot_is_skipped_with_a_warning(settings, tmp_path, caplog):
    container(settings), container(settings)
    for file in [*tmp_path.glob("backup/002-*/*-snapshot-*"), *tmp_path.glob("backup/002-*/ages")]:
        file.unlink()
    assert container(settings) == 2
    assert "they are lost" in caplog.text


@pytest.mark.long
def test_history_that_had_no_snapshot_for_a_long_time_is_not_skipped(settings, tmp_path):
    container(settings)
    shifted("node.increment('runs'); archive(); offset = 3600; node.increment('runs')", settings)
    for file in [*tmp_path.glob("backup/002-*/*-snapshot-*"), *tmp_path.glob("backup/002-*/ages")]:
        file.unlink()
    with pytest.raises(StorageError, match="has the newest writes, but no full snapshot"):
        container(settings)


@pytest.mark.long
@pytest.mark.parametrize("offset", [-86400, 86400])
def test_container_with_a_wrong_clock_loses_no_write(settings, offset):
    container(settings)
    shifted("node.increment('runs')", settings, offset)
    assert [container(settings), container(settings)] == [3, 4]


def test_older_container_that_has_outlived_its_replacement_is_not_ignored(settings, older, tmp_path):
    with older("old", backup_interval="0.2s") as old:
        archived(tmp_path / "backup")
        with older("new") as new:
            new.increment("runs")
        ended = newest_catalog(tmp_path / "backup").tip.second
        wait_for("a later second", lambda: time.time() > ended + 2 or None)
        old.put("k", b"later")
    with pytest.raises(StorageError, match="has outlived it"):
        container(settings)


def test_log_directory_with_files_is_refused_and_kept(settings, tmp_path):
    container(settings, wal_dir="wal")
    before = sorted(tmp_path.glob("wal/**/*"))
    with pytest.raises(StorageError, match="not empty"):
        container(settings, wal_dir="wal")
    assert sorted(tmp_path.glob("wal/**/*")) == before


@pytest.mark.parametrize(
    "more",
    [{"name": "a", "initial_cluster": "a=unix://a:1,b=unix://b:1"}, {"order": "postgresql"}, {"storage": "memory"}],
)
def test_only_a_single_member_on_disk_restores_itself(settings, more):
    with pytest.raises(ConfigError, match="only for a single member"):
        container(settings | more)


def test_backup_of_a_cluster_is_refused(settings):
    peers = {"listen_peer_urls": "unix://a:1", "initial_advertise_peer_urls": "unix://a:1"}
    with open_node_blocking(**settings | peers) as node:
        node.cluster.add(["unix://b:1"], learner=True)
    shutil.rmtree("box")
    with pytest.raises(StorageError, match="cluster of 2 members"):
        container(settings)


def test_one_command_serves_every_start(settings):
    for runs in (1, 2, 3):
        cli("snapshot", "restore", "backup", "--data-dir", "box/data", "--if-needed")
        assert container(settings, backup_restore=False) == runs


KILLED = """
import os, sys, trimaran
sys.addaudithook(lambda name, args: name == "os.rename" and str(args[1]).endswith({!r}) and os.kill(os.getpid(), 9))
trimaran.open_node_blocking(**{!r})
"""


@pytest.mark.long
@pytest.mark.parametrize("renamed", ["backup-restore/data", "box/data/format"])
def test_workers_repeat_a_killed_restore(settings, renamed):
    settings["wal_dir"] = "box/wal"
    container(settings)
    assert subprocess.call([sys.executable, "-c", KILLED.format(renamed, settings)]) == -signal.SIGKILL
    with pytest.raises(StorageError, match="interrupted restore"):
        container(settings, backup_restore=False)

    def worker(_):
        with open_store_blocking(**settings, open_timeout_s=200) as store:
            return store.increment("runs")

    with ThreadPoolExecutor(3) as pool:
        assert sorted(pool.map(worker, range(3))) == [2, 3, 4]


def test_older_unchanged_copies_are_skipped_even_if_they_end_last(settings, older, tmp_path):
    container(settings)
    with older("site") as site:
        wait_for("its snapshot", lambda: list(tmp_path.glob("backup/002-*/*-snapshot-*")) or None)
        with older("copy"):
            pass
        with older("copy of the copy"):
            site.increment("runs")
            site.close()
    assert [container(settings), container(settings)] == [3, 4]


def test_older_overlapping_deployment_reports_the_writes_that_it_has_lost(settings, older, tmp_path, caplog):
    with older("old") as old:
        archived(tmp_path / "backup")
        with older("new") as new:
            old.put("k", b"lost")
            old.close()
            new.increment("runs")
    assert (container(settings), "two stores ran" in caplog.text) == (2, True)


def test_store_starts_although_its_backup_cannot_be_recorded(settings, monkeypatch, caplog):
    container(settings)
    with monkeypatch.context() as patched:
        patched.setattr("trimaran_host.starting.sequence.replace_file", Mock(side_effect=OSError("the disk is full")))
        assert container(settings) == 2
    assert "the disk is full" in caplog.text
    assert container(settings) == 3


def test_restore_of_an_earlier_point_is_not_undone(settings):
    for _ in range(2):
        with open_node_blocking(**settings | {"data_dir": "old"}) as old:
            old.increment("runs")
    cli("snapshot", "restore", "backup", "--to-rev", "2", "--data-dir", "earlier")
    open_node_blocking(**settings | {"data_dir": "earlier"}).close()
    assert container(settings) == 2


@pytest.mark.long
def test_worker_does_not_join_a_store_that_was_not_restored(settings):
    container(settings)
    with open_store_blocking("box/data"), pytest.raises(StoreConflictError, match="has had no effect"):
        open_store_blocking(**settings)


@pytest.mark.long
@pytest.mark.parametrize("is_copied", [False, True], ids=["it ends last", "an idle copy of it ends last"])
def test_older_one_off_container_with_few_writes_does_not_supersede_the_running_one(
    settings, older, tmp_path, is_copied
):
    with ExitStack() as stack, older("site") as site:
        archived(tmp_path / "backup")
        other = stack.enter_context(older("one-off"))
        other.put("k", b"as if a key had expired")
        if is_copied:
            other.close()
            stack.enter_context(older("copy"))
            now = time.time()
            wait_for("a later second", lambda: time.time() > now + 2 or None)
        site.increment("runs"), site.increment("runs")
    with pytest.raises(StorageError, match="has outlived it"):
        container(settings)


def test_store_does_not_start_empty_beside_a_folder_that_is_not_current(settings, tmp_path):
    """A versioned bucket may list a deleted folder. That looks like another store's, so the real one stays aside."""
    (tmp_path / "backup/001-c1-0000000a").mkdir(parents=True)
    assert "has no continuous backup" in cli("backup", "status", "backup", exit_code=1).stderr
    container(settings, backup_restore=False)
    assert "/001-" not in cli("backup", "status", "backup").stdout
    with pytest.raises(StorageError, match=r"no folder of .* is current, but .*/002-.* has a backup"):
        container(settings)
    assert "/002-" in cli("snapshot", "restore", "backup", "--data-dir", "box/data", "--if-needed", exit_code=1).stderr
    cli("snapshot", "restore", *tmp_path.glob("backup/002-*"), "--data-dir", "box/data")
    assert [container(settings), container(settings)] == [2, 3]


def test_emptied_folder_that_still_has_its_claim_is_shown_as_damaged(settings, tmp_path):
    container(settings)
    for file in list(tmp_path.glob("backup/001-*/*")):
        file.unlink()
    assert "no usable full snapshot" in cli("backup", "status", "backup", exit_code=1).stdout


def test_emptied_folder_of_another_store_does_not_fail_the_status(settings, tmp_path):
    container(settings)
    with overlooking_the_backup():
        container(settings, backup_restore=False)
    for file in list(tmp_path.glob("backup/002-*/*")):
        file.unlink()
    assert "/002-" not in cli("backup", "status", "backup").stdout


def test_restore_lists_its_folder_once(settings, monkeypatch):
    def pages(folder, real=Directory.pages):
        listed.append(str(folder))
        return real(folder)

    container(settings)
    listed = []
    monkeypatch.setattr(Directory, "pages", pages)
    assert starting.restore_if_needed("backup", NodeConfig(data_dir=Path("new")), Plugins(), None, may_wait=True)
    assert sum("/001-" in each for each in listed) == 1


def test_backup_continues_after_the_link_to_it_is_deleted(settings, tmp_path):
    (tmp_path / "link").symlink_to("backup")
    with open_node_blocking(**settings | {"backup_url": tmp_path / "link"}) as node:
        (tmp_path / "link").unlink()
        node.increment("runs")
    shutil.rmtree("box")
    assert container(settings) == 2
