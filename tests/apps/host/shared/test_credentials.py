"""An application does not keep the host of a script that cannot reach the backup."""

import os
import threading

import anyio
import pytest

from tests.apps.cli.s3_server import BUCKET, SECRET_KEY, serving_s3
from tests.apps.host.shared.hosts import holding, hosts, until
from tests.plugins.tasks.backup.live import cli
from trimaran import open_node_blocking, open_store_blocking
from trimaran.member.base.config import AutoCompactionMode
from trimaran_backup.errors import ArchiveError
from trimaran_backup.places import check_writable
from trimaran_client.life.in_progress import InProgress
from trimaran_host.backup_failures import BackupFailures
from trimaran_host.shared import attachment
from trimaran_host.shared.decision import Facts, OwnState, Role, Step, decide
from trimaran_host.shared.run_directory import RunDirectory
from trimaran_host.shared.terms import Terms
from trimaran_settings.limits import Limits

URL = f"s3://{BUCKET}/shop/"
WRONG_SECRET = ["env", "AWS_SECRET_ACCESS_KEY=wrong"]


@pytest.fixture
def s3(tmp_path_factory):
    with serving_s3(tmp_path_factory.mktemp("s3")) as server:
        yield server


@pytest.mark.long
@pytest.mark.usefixtures("s3")
def test_application_replaces_the_host_of_a_running_script(tmp_path):
    data = tmp_path / "data"
    program = f"store = trimaran.open_store_blocking('data', backup_url={URL!r}, open_timeout_s=120)"
    open_node_blocking(data_dir=data, backup_url=URL).close()
    with holding(program, tmp_path, WRONG_SECRET), holding(program, tmp_path, [*WRONG_SECRET, "OTHER=1"]):
        until(lambda: "not taking over" in RunDirectory(data).log.read_text())
        assert len(hosts(data)) == 1
        with open_store_blocking(data, backup_url=URL) as app:
            app.put("invoice", b"paid")
            until(lambda: len(hosts(data)) == 2)
    assert (restored_invoice(tmp_path), len(hosts(data))) == (b"paid", 2)


@pytest.fixture
def script(s3, tmp_path, monkeypatch):
    """A script whose host cannot upload. This process does not look for such a host while it has the store open."""
    monkeypatch.setattr(attachment, "_PENDING_POLL_S", 3600)
    monkeypatch.setattr(attachment, "_RESCUE_S", 120)
    settings = {"backup_url": URL, "quota_backend_bytes": 10**8, "open_timeout_s": 120}
    open_node_blocking(data_dir=tmp_path / "data", backup_url=URL).close()
    with holding(f"store = trimaran.open_store_blocking('data', **{settings!r})", tmp_path, WRONG_SECRET) as child:
        until(RunDirectory(tmp_path / "data").has_failing_backup)
        yield child


def end(script):
    script.kill()
    script.wait()


def restored_invoice(folder):
    until(lambda: not RunDirectory(folder / "data").observe().has_host)
    cli("snapshot", "restore", URL, "--data-dir", folder / "restored")
    with open_node_blocking(data_dir=folder / "restored") as node:
        return getattr(node.get("invoice"), "value", None)


@pytest.mark.long
@pytest.mark.parametrize("is_last", [True, False])
@pytest.mark.parametrize("quota", [10**8, 10**9])
def test_application_that_closes_at_once_replaces_the_failing_host(tmp_path, script, is_last, quota):
    with open_store_blocking(tmp_path / "data", backup_url=URL, quota_backend_bytes=quota) as app:
        app.put("invoice", b"paid")
        if is_last:
            end(script)
    end(script)
    assert restored_invoice(tmp_path) == b"paid"


@pytest.mark.long
def test_close_waits_for_a_takeover_that_has_begun(tmp_path, script, monkeypatch):
    run = RunDirectory(tmp_path / "data")
    monkeypatch.setattr(attachment, "_PENDING_POLL_S", 0.05)
    with (
        until(lambda: run.try_lock(run.next_lock)) as postponed,
        open_store_blocking(tmp_path / "data", backup_url=URL, quota_backend_bytes=10**8) as app,
    ):
        app.put("invoice", b"paid")
        end(script)
        postponed.close()
        until(lambda: "taking over" in run.log.read_text())
    assert (restored_invoice(tmp_path), len(hosts(tmp_path / "data"))) == (b"paid", 2)


@pytest.mark.long
def test_close_launches_again_the_successor_whose_launch_it_has_cancelled(tmp_path, script, monkeypatch):
    is_launching, real_launch = threading.Event(), attachment.launch

    async def hang_once(_plan, _run, lock, **_role):
        monkeypatch.setattr(attachment, "launch", real_launch)
        with lock:
            is_launching.set()
            await anyio.sleep_forever()

    monkeypatch.setattr(attachment, "_PENDING_POLL_S", 0.05)
    monkeypatch.setattr(attachment, "launch", hang_once)
    with open_store_blocking(tmp_path / "data", backup_url=URL, quota_backend_bytes=10**8) as app:
        app.put("invoice", b"paid")
        until(is_launching.is_set)
    end(script)
    assert restored_invoice(tmp_path) == b"paid"


@pytest.mark.long
def test_close_ignores_the_failures_of_a_host_that_has_exited(tmp_path, monkeypatch):
    monkeypatch.setattr(attachment, "_PENDING_POLL_S", 3600)
    data, url = tmp_path / "data", str(tmp_path / "backup")
    with (
        open_store_blocking(data, backup_url=url, quota_backend_bytes=10**8) as first,
        open_store_blocking(data, backup_url=url, quota_backend_bytes=10**6),
    ):
        first.close()
        monkeypatch.setattr(RunDirectory, "failed_environments", lambda _: frozenset(["earlier"]))
    assert len(hosts(data)) == 1


@pytest.mark.long
@pytest.mark.parametrize(("secret", "quota"), [("also wrong", 10**8), (SECRET_KEY, 10**6)])
def test_close_without_credentials_or_with_a_smaller_quota_keeps_the_host(tmp_path, script, monkeypatch, secret, quota):
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", secret)
    open_store_blocking(tmp_path / "data", backup_url=URL, quota_backend_bytes=quota).close()
    assert RunDirectory(tmp_path / "data").log.read_text().count("not taking over") == 1
    assert len(hosts(tmp_path / "data")) == 1


@pytest.mark.long
def test_close_stops_waiting_for_a_successor_that_hangs(tmp_path, script, monkeypatch):
    run = RunDirectory(tmp_path / "data")
    monkeypatch.setattr(attachment, "_RESCUE_S", 0.1)
    with until(lambda: run.try_lock(run.next_lock)):
        open_store_blocking(tmp_path / "data", backup_url=URL, quota_backend_bytes=10**9).close()
    assert len(run.observe().clients) == 1


def test_short_delay_of_the_exit_keeps_a_longer_one():
    progress = InProgress()
    progress.delay_exit(10**6)
    progress.delay_exit(1)
    assert progress.delay_s > 1


def test_each_environment_gets_one_host_until_an_upload_succeeds(tmp_path):
    def may_take_over():
        terms, failed = Terms("0.10.0", {}), run.observe().failed_environments
        facts = Facts(frozenset([terms.digest]), has_host=True, terms=terms, is_served=True, failed_environments=failed)
        states = (OwnState(Role.CONNECTED_PROGRAM, terms, has_entry=True, environment=each) for each in "abc")
        return "".join(me.environment for me in states if decide(facts, me) is Step.SUCCEED)

    run = RunDirectory(tmp_path)
    run.create()
    first, second = BackupFailures(run, "a"), BackupFailures(run, "b")
    first.note_upload(has_failed=True)
    assert may_take_over() == "bc"
    first._lock.close()  # as at its exit
    assert may_take_over() == ""
    second.note_upload(has_failed=True)
    assert may_take_over() == "c"
    second.note_upload(has_failed=False)
    assert may_take_over() == ""
    second.note_upload(has_failed=True)
    assert may_take_over() == "ac"
    second.note_upload(has_failed=False)


@pytest.mark.parametrize(("setting", "takes_over"), [("quota_backend_bytes", True), ("max_txn_ops", False)])
def test_application_with_a_limit_replaces_a_failing_host_that_lacks_it(setting, takes_over):
    script, own = Terms("0.10.0", {}), Terms("0.10.0", {setting: "8"})
    clients, failed = frozenset([script.digest, own.digest]), frozenset("a")
    facts = Facts(clients, has_host=True, terms=script, is_served=True, failed_environments=failed)
    me = OwnState(Role.CONNECTED_PROGRAM, own, has_entry=True, environment="b")
    assert (decide(facts, me) is Step.SUCCEED) == takes_over
    assert decide(facts, me._replace(role=Role.SUCCESSOR, tightens_limits=True)) is Step.EXIT


@pytest.mark.long
@pytest.mark.usefixtures("s3")
def test_only_a_process_whose_limits_are_no_tighter_replaces_a_failing_host(tmp_path):
    data = tmp_path / "data"
    settings = {"backup_url": URL, "quota_backend_bytes": 10**8, "auto_compaction_retention": 0, "open_timeout_s": 120}
    open_node_blocking(data_dir=data, backup_url=URL).close()
    with holding(f"store = trimaran.open_store_blocking('data', **{settings!r})", tmp_path, WRONG_SECRET):
        with open_store_blocking(data, backup_url=URL, quota_backend_bytes=10**6, auto_compaction_retention="1h"):
            until(lambda: "taking over" in RunDirectory(data).log.read_text())
            assert "not taking over: this process has a smaller quota" in RunDirectory(data).log.read_text()
            assert len(hosts(data)) == 1
        with open_store_blocking(data, backup_url=URL, quota_backend_bytes=10**9):  # it inherits the retention
            until(lambda: len(hosts(data)) == 2)


@pytest.mark.parametrize(
    ("tight", "loose"),
    [
        (Limits(quota=10**6), Limits()),
        (Limits(), Limits(quota=10**10)),
        (Limits(quota=10**10), Limits(quota=-1)),
        (Limits(retention=60), Limits(retention=3600)),
        (Limits(retention=60), Limits()),
        (Limits(), Limits(keeps_history=True)),
        (Limits(), Limits(drops_when_full=False)),
    ],
)
def test_tighter_limits_are_recognized(tight, loose):
    assert tight.is_tighter_than(loose)
    assert not loose.is_tighter_than(tight)
    assert not tight.is_tighter_than(tight)


def test_retention_in_another_unit_counts_as_tighter():
    assert Limits(retention=10**6, mode=AutoCompactionMode.REVISION).is_tighter_than(Limits(retention=60))


def test_archive_without_the_stores_claim_is_no_reason_to_take_over(tmp_path):
    data, backup = tmp_path / "data", tmp_path / "backup"
    open_node_blocking(data_dir=data, backup_url=str(backup)).close()
    before = sorted(os.listdir(backup))
    check_writable(f"{backup}/", data)
    assert sorted(os.listdir(backup)) == before
    backup.rename(tmp_path / "on another server")
    backup.mkdir()
    with pytest.raises(ArchiveError, match="lacks this store's claim"):
        check_writable(f"{backup}/", data)
