"""What stays in the archive of a store that is restored at each start."""

import time
from itertools import count

import pytest
import trio

from tests.plugins.tasks.backup.live import cli, logged, older_store, overlooking_the_backup, slow_first_listing
from tests.system.cluster.harness import wait_for
from trimaran import open_node_blocking
from trimaran.runtime.base.host import TrioHost
from trimaran_backup import archiver, ownership, reviews
from trimaran_backup.directory import Directory
from trimaran_backup.errors import ArchiveError

DAY_S = 86400


class Containers:
    def __init__(self, path):
        self.path, self.url, self.day, self.settings, self._numbers = path, path / "backup", 0, {}, count()

    def open(self, name=None, **changed):
        settings = {"backup_url": str(self.url), "backup_restore": True} | self.settings | changed
        return open_node_blocking(data_dir=self.path / (name or str(next(self._numbers))), **settings)

    def run(self, days, name=None, *, writes=True):
        """Returns the number of writes that the last store has."""
        for self.day in days:
            with self.open(name) as node:
                runs = node.increment("runs") if writes else int(node.get("runs").value)
        return runs

    def folders(self):
        return sorted(int(each.name[:3]) for each in self.url.glob("[0-9]*"))

    def record_count(self):
        return len(list(self.url.glob("restored-*")))


@pytest.fixture
def containers(tmp_path, monkeypatch):
    made, began = Containers(tmp_path), int(time.time()) - 100 * DAY_S
    made.url.mkdir()
    monkeypatch.setattr(archiver, "STOP_S", 200.0)
    monkeypatch.setattr(TrioHost, "unix_time_s", lambda _: began + made.day * DAY_S)
    return made


@pytest.fixture
def short_runs(monkeypatch):
    monkeypatch.setattr(reviews.Reviews, "repeat", staticmethod(trio.sleep_forever))


@pytest.mark.parametrize("writes", [True, False])
def test_folders_of_automatic_restores_expire(containers, caplog, writes):
    containers.run([0])
    assert containers.run(range(1, 13), writes=writes) == 1 + 12 * writes
    assert (containers.folders(), containers.record_count()) == ([*range(5, 14)], 9)
    assert logged(caplog, "backup_new_history") == logged(caplog, "backup_failed") == []
    cli("backup", "status", containers.url, "--verify")


@pytest.mark.parametrize("days", [[*range(7), 9000], [0, 9000] * 6], ids=["one jump", "back and forth"])
def test_wrong_clock_expires_no_folder(containers, days):
    containers.run([days[0]])
    containers.run(days[1:], writes=False)
    assert len(containers.folders()) == len(days)


def test_folders_with_other_writes_stay(containers, short_runs):
    containers.run([0], "old")
    with overlooking_the_backup(), containers.open("unrelated", backup_restore=False) as unrelated:
        unrelated.put("k", b"of another store")
    containers.run([0])
    with slow_first_listing(), containers.open("old", backup_restore=False) as old:
        old.put("k", b"left behind")
    containers.run(range(1, 11))
    assert containers.folders() == [1, 2, *range(5, 14)]
    assert len(list(containers.url.glob("c*"))) == 11, "a claim for each folder, and one close note"


def test_successor_expires_a_folder_by_the_longer_retention(containers, short_runs):
    containers.settings = {"backup_retention": "90d"}
    containers.run([0])
    containers.settings = {}
    containers.run(range(1, 13))
    assert containers.folders()[0] == 1
    containers.run(range(22, 140, 13))
    assert containers.folders()[0] > 1


def test_running_encrypted_store_deletes_its_ancestors_and_copies(containers, tmp_path):
    cli("encryption", "add-key", key_file := str(tmp_path / "data.key"))
    containers.settings = {"wrappers": "encrypted", "plugin_options": {"wrapper.encrypted": {"key_file": key_file}}}
    containers.settings["backup_retention"] = "0.5s"
    containers.run([0])
    never_started = next(containers.url.glob("001-*")).name[-8:]
    (containers.url / f"restored-1-from-{never_started}-r2-t5").touch()
    containers.run([0], "site")
    containers.run([0], writes=False)
    containers.day = 1
    with containers.open("site", backup_retention="0.5s", backup_snapshot_interval="0.2s", backup_interval="0.1s"):
        wait_for("the expiry", lambda: (containers.folders(), containers.record_count()) == ([4], 1))
    assert containers.run([1]) == 3


def test_no_folder_is_deleted_while_the_new_snapshot_is_damaged(containers, short_runs, monkeypatch, caplog):
    async def save_damaged(*arguments, save=reviews.save_snapshot):
        await save(*arguments)
        for file in containers.url.glob("010-*/*-snapshot-*"):
            file.write_bytes(file.read_bytes()[:-1])

    monkeypatch.setattr(reviews, "save_snapshot", save_damaged)
    containers.run(range(10))
    assert (containers.folders()[0], len(logged(caplog, "backup_damaged"))) == (1, 1)


def test_deletion_continues_after_each_failure_and_spares_other_files(containers, short_runs, monkeypatch, caplog):
    def fail_once(folder, name, delete=Directory.delete):
        if "/001-" in f"{folder}{name}" and name not in failed:
            failed.add(name)
            raise ArchiveError("unavailable")
        delete(folder, name)

    failed = set()
    containers.run(range(9))
    (notes := next(containers.url.glob("002-*")) / "notes.txt").touch()
    monkeypatch.setattr(Directory, "delete", fail_once)
    assert containers.run([10] + [11] * 8) == 18
    assert (containers.folders()[:2], list(notes.parent.iterdir())) == ([2, 3], [notes])
    assert len(logged(caplog, "backup_failed")) == len(failed) >= 4


@pytest.mark.parametrize("writes", [True, False])
def test_container_killed_before_its_snapshot_blocks_neither_restores_nor_the_expiry(containers, short_runs, writes):
    containers.run([0])
    containers.run([1, 1], "killed")
    for file in (*containers.url.glob("002-*/*-snapshot-*"), *containers.url.glob("002-*/ages")):
        file.unlink()
    assert containers.run(range(2, 13), writes=writes) == 1 + 11 * writes
    assert containers.folders()[0] > 2


def test_folder_stays_while_it_shows_that_an_older_releases_copy_is_outdated(containers, short_runs, monkeypatch):
    def run_older(name, *, writes):
        with older_store(containers.path / name, containers.url) as node:
            node.increment("runs") if writes else node.get("runs")

    monkeypatch.setattr(ownership, "SILENCE_S", 0.1)
    for name in ("old", "copy", "old", "site"):
        run_older(name, writes=name != "copy")
    copy = next(containers.url.glob("002-*"))
    copy.rename(copy.with_name("004" + copy.name[3:]))  # as if it had started long after its restore
    for containers.day in range(1, 11):
        run_older("site", writes=True)
        run_older("copy", writes=False)
    assert containers.run([10], writes=False) == 13
