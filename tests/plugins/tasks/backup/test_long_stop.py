"""A close that has to wait for a snapshot, or for the silence of a dead owner."""

import os
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import trio

from tests.apps.host.shared.hosts import until
from tests.lib.client.embedded.programs import DEADLINE_S
from tests.plugins.tasks.backup.live import cli, logged, newest_catalog, snapshots
from tests.plugins.tasks.backup.overlapping import AUTO, LISTENING, cut_off, node, run
from tests.servers import child_environment
from trimaran import open_store_blocking
from trimaran.runtime.base.host import TrioHost
from trimaran_backup import archiver, launcher, ownership, reviews
from trimaran_backup.errors import ArchiveError

pytestmark = pytest.mark.usefixtures("quick_archive")

#: For a program and its host: no snapshot is saved before the file `go` exists.
SLOW_SNAPSHOTS = """
import os, trio
from trimaran_backup import reviews

async def save_later(*arguments, save=reviews.save_snapshot):
    while not os.path.exists("go"):
        await trio.sleep(0.05)
    await save(*arguments)

reviews.save_snapshot = save_later
"""


@pytest.fixture
def may_save(monkeypatch, quick_archive):
    """Snapshots wait for this event. The usual limit of a stop is three seconds."""

    async def save_later(*arguments, save=reviews.save_snapshot):
        while not event.is_set():
            await trio.sleep(0.02)
        await save(*arguments)

    event = threading.Event()
    monkeypatch.setattr(reviews, "save_snapshot", save_later)
    monkeypatch.setattr(archiver, "STOP_S", 3.0)
    return event


def test_close_waits_for_the_first_snapshot_and_keeps_its_heartbeat(tmp_path, may_save, caplog):
    def has_outlasted_the_usual_limit():
        heads.add(newest_catalog("backup").head)
        return len(heads) > 50 or closing.done()

    job, heads = node("job"), set()
    job.increment("runs")
    until(lambda: newest_catalog("backup"))
    with ThreadPoolExecutor() as pool:
        closing = pool.submit(job.close)
        until(has_outlasted_the_usual_limit)
        may_save.set()
    closing.result()
    assert not logged(caplog, "backup_not_flushed") + logged(caplog, "backup_not_reviewed")
    assert (len(list(tmp_path.glob("backup/closed-*"))), run("next")) == (1, 2)


@pytest.mark.usefixtures("may_save")
@pytest.mark.parametrize(
    ("restores", "settings", "limit"), [(True, LISTENING, "4 s"), (False, {}, "4 s"), (False, LISTENING, "3 s")]
)
def test_wait_has_a_limit_and_a_server_needs_backup_restore(monkeypatch, caplog, restores, settings, limit):
    monkeypatch.setattr(launcher, "LONG_STOP_S", 4.0)
    run("job", backup_restore=restores, **settings)
    assert f"it took more than {limit}" in logged(caplog, "backup_not_flushed")[-1]


def test_first_snapshot_that_fails_during_the_stop_is_reported(monkeypatch, caplog):
    async def refuse(*_):
        raise ArchiveError("the archive is full")

    monkeypatch.setattr(reviews, "save_snapshot", refuse)
    run("job", backup_restore=False)
    assert "the archive is full" in logged(caplog, "backup_not_flushed")[-1]


@pytest.mark.parametrize(("settings", "count"), [({}, 2), (LISTENING, 1)], ids=["program", "server"])
def test_only_a_program_waits_for_a_snapshot_that_is_due(monkeypatch, caplog, settings, count):
    async def save_late(*arguments, save=reviews.save_snapshot):
        await trio.sleep(archiver.STOP_S)
        await save(*arguments)

    run("job", backup_restore=False)
    tomorrow = int(time.time()) + 25 * 3600
    monkeypatch.setattr(TrioHost, "unix_time_s", lambda _: tomorrow)
    monkeypatch.setattr(reviews.Reviews, "repeat", staticmethod(trio.sleep_forever))  # the run is too short for it
    monkeypatch.setattr(reviews, "save_snapshot", save_late)
    monkeypatch.setattr(archiver, "STOP_S", 3.0)
    run("job", backup_restore=False, **settings)
    assert len(snapshots(newest_catalog("backup"))) == count
    assert bool(logged(caplog, "backup_not_reviewed")) == bool(settings)


@pytest.fixture
def _restored_after_a_crash(tmp_path, quick_archive):
    run("production")
    for note in tmp_path.glob("backup/closed-*"):
        note.unlink()
    cli("snapshot", "restore", "backup", "--data-dir", "restored", "--adopt")


@pytest.mark.usefixtures("_restored_after_a_crash")
def test_short_run_after_a_restore_by_hand_waits_to_become_current(tmp_path, monkeypatch, caplog):
    store = node("restored", backup_restore=False, log_level="info")
    store.put("runs", b"10")
    with caplog.at_level("INFO"), ThreadPoolExecutor() as pool:
        closing = pool.submit(store.close)
        until(lambda: logged(caplog, "backup_awaits_silence") or closing.done())
        monkeypatch.setattr(ownership, "SILENCE_S", 0.1)
    closing.result()
    assert not logged(caplog, "backup_not_current")
    assert run("next") == 11


@pytest.mark.parametrize("flags", [("--adopt",), ("--if-needed",)])
def test_wait_for_silence_ends_at_the_owners_heartbeat(monkeypatch, caplog, flags):
    with cut_off(monkeypatch) as connected, node("production", backup_interval="1h") as production:
        until(lambda: (catalog := newest_catalog("backup")) and catalog.is_complete and catalog.head)
        cli("snapshot", "restore", "backup", "--data-dir", "copy", *flags)
        monkeypatch.setattr(TrioHost, "unix_time_s", lambda _: 4 * 10**9)  # an old date is no silence
        with caplog.at_level("INFO"), ThreadPoolExecutor() as pool:
            closing = pool.submit(node("copy", backup_restore=False, log_level="info").close)
            until(lambda: logged(caplog, "backup_awaits_silence") or closing.done())
            assert not closing.done()
            connected.set()
        closing.result()
        assert logged(caplog, "backup_not_current")
        assert not logged(caplog, "backup_not_flushed")
        production.put("runs", b"10")
    assert run("next") == 11


@pytest.mark.usefixtures("may_save")
def test_archive_that_accepts_no_changes_gets_the_usual_time(monkeypatch, caplog):
    async def hang(*_):
        await trio.sleep_forever()

    monkeypatch.setattr("trimaran_backup.changes.Changes._upload", hang)
    run("job")
    assert "it took more than 3 s" in logged(caplog, "backup_not_flushed")[-1]


@pytest.fixture
def slow_job(tmp_path):
    """Starts a program that writes, and exits without closing its store."""

    def start(opening):
        program = f"import trimaran; store = trimaran.{opening}(data_dir='job', **{AUTO}); store.increment('runs')"
        started.append(subprocess.Popen([sys.executable, "-W", "ignore", "-c", program], env=environment))
        return started[-1]

    (tmp_path / "site").mkdir()
    (tmp_path / "site/sitecustomize.py").write_text(SLOW_SNAPSHOTS)
    environment, started = child_environment(), []
    environment["PYTHONPATH"] = os.pathsep.join(filter(None, [str(tmp_path / "site"), environment.get("PYTHONPATH")]))
    yield start
    (tmp_path / "go").touch()
    for each in started:
        each.wait(DEADLINE_S)


@pytest.mark.long
@pytest.mark.parametrize(("opening", "usual_s"), [("open_node_blocking", 12), ("open_store_blocking", 32)])
def test_exit_waits_for_the_first_snapshot(tmp_path, slow_job, opening, usual_s):
    """`usual_s` is longer than every other limit of such an exit."""
    job = slow_job(opening)
    until(lambda: newest_catalog("backup"))
    with pytest.raises(subprocess.TimeoutExpired):
        job.wait(usual_s)
    (tmp_path / "go").touch()
    assert job.wait(DEADLINE_S) == 0
    assert (len(list(tmp_path.glob("backup/closed-*"))), run("next")) == (1, 2)


@pytest.mark.long
def test_wait_ends_for_a_program_that_opens_the_same_directory(tmp_path, slow_job):
    slow_job("open_store_blocking")
    until((tmp_path / "job/trimaran.run/saving.lock").exists)
    with open_store_blocking("job", open_timeout_s=DEADLINE_S, **AUTO) as store:
        assert store.increment("runs") == 2
    assert "backup_not_flushed" in (tmp_path / "job/trimaran.run/host.log").read_text()
    assert run("next") == 3
