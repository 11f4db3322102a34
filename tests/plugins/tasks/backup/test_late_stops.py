"""Standbys that have waited for five minutes, and copies that run beside the owner."""

import json
import shutil
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock, patch

import httpx
import pytest

from tests.apps.host.shared.hosts import replace_host, until
from tests.lib.client.embedded.programs import DEADLINE_S
from tests.plugins.tasks.backup.live import archived, cli, logged, newest_catalog
from tests.plugins.tasks.backup.overlapping import AUTO, LISTENING, cut_off, node, run, run_unrelated
from trimaran import connect_blocking, errors, open_store_blocking
from trimaran.node import WriteGate
from trimaran_backup import keeper, ownership, standby, starting
from trimaran_backup.archiver import Archiver
from trimaran_backup.directory import Directory
from trimaran_backup.ownership import Ownership, Verdict
from trimaran_backup.tenure import FILE, read_tenure, write_tenure

pytestmark = pytest.mark.usefixtures("quick_archive")


@pytest.fixture
def _short_limit(monkeypatch):
    monkeypatch.setattr(standby, "LIMIT_S", 0.2)
    monkeypatch.setattr(standby, "YIELDING_POLL_S", 0.1)
    monkeypatch.setattr(ownership, "YIELD_S", 0.2)


def is_yielding(path):
    return read_tenure(path).is_yielding


@pytest.mark.usefixtures("_short_limit")
@pytest.mark.parametrize("is_remote", [False, True], ids=["in its process", "over the network"])
def test_write_that_waits_for_a_late_stop_succeeds(tmp_path, is_remote):
    with node("old") as old, ThreadPoolExecutor() as pool:
        archived("backup")
        with node("new", **LISTENING) as new, connect_blocking(new.client_urls[0], timeout_s=DEADLINE_S) as remote:
            write = pool.submit((remote if is_remote else new).increment, "runs")
            until(lambda: is_yielding(tmp_path / "new"))
            old.close()
            assert (write.result(DEADLINE_S), is_yielding(tmp_path / "new")) == (1, False)
    assert run("third") == 2


@pytest.mark.usefixtures("_short_limit")
def test_forgotten_shell_that_only_reads_never_claims(tmp_path, monkeypatch):
    def counted(self, *arguments, contend=Ownership.contend, **keywords):
        verdict = contend(self, *arguments, **keywords)
        overdue.append(verdict is Verdict.YIELDING and self._silent_s > ownership.YIELD_S)
        return verdict

    overdue = []
    monkeypatch.setattr(Ownership, "contend", counted)
    with node("old") as old, node("shell") as shell:
        until(lambda: is_yielding(tmp_path / "shell"))
        with pytest.raises(errors.DeadlineExceeded):
            shell.using(timeout_s=0.1).put("given up", b"")
        looks = len(overdue)
        until(lambda: len(overdue) > looks + 5)
        old.close()
        until(lambda: shell.get("k") or sum(overdue) > 2)
        assert run("new") == 1


@pytest.mark.parametrize(("is_killed", "free_at"), [(False, 20), (True, 40)])
def test_yielding_standby_claims_twenty_seconds_later_than_a_new_one(tmp_path, monkeypatch, is_killed, free_at):
    with node("old"):
        archived("backup")
        node("worker").close()
    [note] = tmp_path.glob("backup/closed-*")
    note.rename(tmp_path / "note")
    monkeypatch.setattr(ownership, "SILENCE_S", 20)
    tenure = read_tenure(tmp_path / "worker")._replace(is_yielding=True)
    worker = Ownership(Directory(tmp_path / "backup"), tenure, Mock(), Mock(), WriteGate())
    if not is_killed:  # the time between the last heartbeat and the close does not count
        assert [worker.contend(now) for now in (-10, -5)] == [Verdict.WAITING] * 2
        (tmp_path / "note").rename(note)
    assert {worker.contend(now) for now in range(free_at)} <= {Verdict.WAITING, Verdict.YIELDING}
    assert worker.contend(free_at, has_waiting_write=False) is Verdict.YIELDING
    assert worker.contend(free_at) is Verdict.CLAIMED


@pytest.mark.long
def test_host_that_yields_loads_the_last_writes_for_a_waiting_write(tmp_path):
    """Its new host finds the flag in the directory, and waits for the real 20 s."""
    with node("old") as old:
        archived("backup")
        with open_store_blocking("new", timeout_s=DEADLINE_S, **AUTO) as new:
            new.get("runs")  # only a client that has reached a host counts for the next one
            write_tenure(tmp_path / "new", read_tenure(tmp_path / "new")._replace(is_yielding=True))
            replace_host(tmp_path / "new")
            assert (new.get("runs"), is_yielding(tmp_path / "new")) == (None, True)
            old.increment("runs")
            old.close()
            assert new.increment("runs") == 2


@pytest.mark.usefixtures("_short_limit")
def test_standby_that_is_opened_again_does_not_yield(tmp_path, monkeypatch):
    with node("old"), node("new"):
        until(lambda: is_yielding(tmp_path / "new"))
    monkeypatch.setattr(ownership, "YIELD_S", 1e9)
    assert run("new") == 1


def test_standby_that_stopped_for_newer_data_gets_it_although_the_listing_is_slow(monkeypatch):
    with node("old") as old:
        archived("backup")
        with node("new") as new:
            old.increment("runs")
            old.close()
            with pytest.raises(errors.ApiError, match="has newer data"):
                new.put("k", b"")
    monkeypatch.setattr(starting, "_LISTING_S", 0.0)
    assert run("new") == 2


def test_file_of_the_previous_release_is_read(tmp_path):
    run("data")
    tenure, fields = read_tenure(tmp_path / "data"), json.loads((tmp_path / "data" / FILE).read_text())
    del fields["is_yielding"], fields["has_heard_owner"], fields["first_pulse"]
    (tmp_path / "data" / FILE).write_text(json.dumps(fields))
    assert read_tenure(tmp_path / "data") == tenure


# What a store says about itself.


def test_waiting_standby_is_healthy_and_doctor_mentions_it():
    with node("old"), node("new", **LISTENING) as new:
        endpoint = ("--endpoints", new.client_urls[0])
        assert new.maintenance.status().errors == ()
        cli("endpoint", "health", *endpoint)
        assert "Note: writes wait on default: this store is a standby" in cli("doctor", *endpoint).stdout


@pytest.mark.usefixtures("_short_limit")
def test_standby_of_an_earlier_point_gives_up_and_says_so(tmp_path):
    with node("old") as old:
        archived("backup")
        old.increment("runs"), old.increment("runs")
        archived("backup")
        cli("snapshot", "restore", "backup", "--to-rev", 2, "--data-dir", "earlier")
        with node("earlier", **LISTENING) as earlier:
            with pytest.raises(errors.ApiError, match="it has been a standby") as refused:
                earlier.put("k", b"")
            endpoint = ("--endpoints", url := earlier.client_urls[0])
            assert earlier.maintenance.status().errors == (refused.value.text,)
            assert (
                "writes are refused: it has been a standby" in cli("endpoint", "health", *endpoint, exit_code=1).stderr
            )
            assert "CRITICAL: member default refuses writes" in cli("doctor", *endpoint, exit_code=1).stdout
            for path in ("health", "readyz"):
                assert httpx.get(f"{url}/{path}", trust_env=False).status_code == 503
            until(lambda: read_tenure(tmp_path / "earlier").has_given_up)
    node("earlier", backup_restore=False).close()
    assert not read_tenure(tmp_path / "earlier").has_given_up
    assert run("new") == 3


def test_status_marks_the_current_folder(tmp_path):
    run("first"), run("second"), run_unrelated("job")
    assert [each["current"] for each in json.loads(cli("backup", "status", "backup", "-w", "json").stdout)] == [
        False,
        True,
        False,
    ]
    before, after = cli("backup", "status", "backup").stdout.split("  current: ")
    assert ("/002-" in before, "/003-" in after) == (True, True)


# Copies by hand.


def restore_latest():
    cli("snapshot", "restore", "backup", "--data-dir", "laptop", "--adopt")


def restore_earlier():
    cli("snapshot", "restore", "backup", "--data-dir", "laptop", "--to-rev", 2, "--adopt")


def be_a_standby():
    node("laptop").close()


@pytest.mark.parametrize("make_copy", [restore_latest, restore_earlier, be_a_standby])
def test_copy_that_has_heard_the_owner_never_claims(tmp_path, caplog, make_copy):
    with node("production") as production:
        archived("backup")
        production.increment("runs"), production.increment("runs")
        archived("backup")
        make_copy()
        with node("laptop", backup_restore=False) as laptop:
            laptop.put("runs", b"100")
            until(lambda: logged(caplog, "backup_not_current"))
            production.close()
    caplog.clear()
    assert run("laptop", backup_restore=False) == 101
    assert logged(caplog, "backup_not_current")
    assert [run("production"), run("next")] == [3, 4]


def test_copy_whose_run_is_shorter_than_a_heartbeat_compares_with_its_next_run(tmp_path, monkeypatch):
    async def killed_at_its_first_look(_archiver, run, _on_wait):
        await keeper.settle(run)

    with node("production") as production:
        archived("backup")
        production.increment("runs"), production.increment("runs")
        archived("backup")
        restore_earlier()
    with cut_off(monkeypatch) as connected, node("production", backup_interval="1h") as production:
        until(lambda: newest_catalog("backup").head and not list(tmp_path.glob("backup/closed-*")))
        with patch.object(Archiver, "_claim_late", killed_at_its_first_look):
            assert run("laptop", backup_restore=False) == 2
        connected.set()
    assert run("laptop", backup_restore=False) == 3
    assert (read_tenure(tmp_path / "laptop").has_heard_owner, run("next")) == (True, 3)


def test_copy_that_has_heard_the_owner_claims_with_backup_restore_or_another_url(tmp_path, caplog):
    with node("production") as production:
        archived("backup")
        production.increment("runs"), production.increment("runs")
        archived("backup")
        restore_earlier()
        with node("laptop", backup_restore=False):
            until(lambda: read_tenure(tmp_path / "laptop").has_heard_owner)
    shutil.copytree("laptop", "staging")
    assert [run("staging", backup_url="other", backup_restore=False), run("staged", backup_url="other")] == [2, 3]
    assert [run("laptop"), run("next")] == [2, 3]
