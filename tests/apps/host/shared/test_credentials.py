"""An application does not keep the host of a script that cannot reach the backup."""

import os

import pytest

from tests.apps.cli.s3_server import BUCKET, serving_s3
from tests.apps.host.shared.hosts import holding, hosts, until
from tests.plugins.tasks.backup.live import cli
from trimaran import open_node_blocking, open_store_blocking
from trimaran.member.base.config import AutoCompactionMode
from trimaran_backup.errors import ArchiveError
from trimaran_backup.places import check_writable
from trimaran_host.backup_failures import BackupFailures
from trimaran_host.shared.decision import Facts, OwnState, Role, Step, decide
from trimaran_host.shared.run_directory import RunDirectory
from trimaran_host.shared.terms import Terms
from trimaran_settings.limits import Limits

WRONG_SECRET = ["env", "AWS_SECRET_ACCESS_KEY=wrong"]


@pytest.fixture
def s3(tmp_path_factory):
    with serving_s3(tmp_path_factory.mktemp("s3")) as server:
        yield server


@pytest.mark.long
@pytest.mark.usefixtures("s3")
def test_application_replaces_the_host_of_a_running_script(tmp_path):
    data, url = tmp_path / "data", f"s3://{BUCKET}/shop/"
    program = f"store = trimaran.open_store_blocking('data', backup_url={url!r}, open_timeout_s=120)"
    open_node_blocking(data_dir=data, backup_url=url).close()
    with holding(program, tmp_path, WRONG_SECRET), holding(program, tmp_path, [*WRONG_SECRET, "OTHER=1"]):
        until(lambda: "not taking over" in RunDirectory(data).log.read_text())
        assert len(hosts(data)) == 1
        with open_store_blocking(data, backup_url=url) as app:
            app.put("invoice", b"paid")
            until(lambda: len(hosts(data)) == 2)
    until(lambda: not RunDirectory(data).observe().has_host)
    cli("snapshot", "restore", url, "--data-dir", tmp_path / "restored")
    with open_node_blocking(data_dir=tmp_path / "restored") as node:
        assert (node.get("invoice").value, len(hosts(data))) == (b"paid", 2)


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
    data, url = tmp_path / "data", f"s3://{BUCKET}/shop/"
    settings = {"backup_url": url, "quota_backend_bytes": 10**8, "auto_compaction_retention": 0, "open_timeout_s": 120}
    open_node_blocking(data_dir=data, backup_url=url).close()
    with holding(f"store = trimaran.open_store_blocking('data', **{settings!r})", tmp_path, WRONG_SECRET):
        with open_store_blocking(data, backup_url=url, quota_backend_bytes=10**6, auto_compaction_retention="1h"):
            until(lambda: "taking over" in RunDirectory(data).log.read_text())
            assert "not taking over: this process has a smaller quota" in RunDirectory(data).log.read_text()
            assert len(hosts(data)) == 1
        with open_store_blocking(data, backup_url=url, quota_backend_bytes=10**9):  # it inherits the retention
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
