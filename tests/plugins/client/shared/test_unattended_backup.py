"""The host's log goes unread, and not every process passes the backup's settings."""

import logging

import pytest

from tests.plugins.client.shared.hosts import hosts, until
from tests.plugins.tasks.backup.live import cli
from trimaran import open_node_blocking, open_store_blocking
from trimaran_host.shared.notices import NoticeReader, NoticeWriter
from trimaran_host.shared.run_directory import RunDirectory
from trimaran_host.shared.terms import Terms


@pytest.mark.long
def test_failing_backup_is_logged_by_the_application(tmp_path, caplog):
    (tmp_path / "file").touch()
    with open_store_blocking(tmp_path / "data", backup_url=str(tmp_path / "file/backup")):
        until(lambda: "backup_failed" in caplog.text)
    assert "backup_not_flushed" in caplog.text


def test_repeated_failure_is_passed_on_once_a_day(tmp_path, caplog):
    (run := RunDirectory(tmp_path)).create()
    writer, reader = NoticeWriter(run), NoticeReader(run)
    for number, day in enumerate([1, 1, 2]):
        writer.emit(logging.makeLogRecord({"msg": f"backup_failed {number}", "created": day * 86400}))
        reader.log_new()
    NoticeReader(run).log_new()
    assert [each.partition("backup_failed ")[2][0] for each in caplog.messages] == ["0", "2", "2"]


@pytest.mark.long
def test_process_without_the_setting_neither_delays_nor_ends_the_backup(tmp_path, monkeypatch):
    def may_succeed(own, running, real=Terms.may_succeed):
        verdicts.append(real(own, running))
        return verdicts[-1]

    data, backup, verdicts = tmp_path / "data", tmp_path / "backup", []
    with open_store_blocking(data) as plain:
        with open_store_blocking(data, backup_url=str(backup)):
            until(lambda: list(backup.glob("*/*snapshot*")))
            plain.get("k")
        monkeypatch.setattr(Terms, "may_succeed", may_succeed)
        assert not until(lambda: verdicts)[0]
        plain.put("k", b"v")
    cli("snapshot", "restore", backup, "--data-dir", tmp_path / "restored")
    with open_node_blocking(data_dir=tmp_path / "restored") as node:
        assert (node.get("k").value, len(hosts(data))) == (b"v", 2)


@pytest.mark.long
def test_script_that_lacks_the_backup_of_the_last_run_gets_a_warning(tmp_path, caplog):
    open_store_blocking(tmp_path / "data", backup_url=str(tmp_path / "backup")).close()
    assert "had a backup" not in caplog.text
    for _ in range(2):
        open_store_blocking(tmp_path / "data").close()
    assert caplog.text.count("had a backup") == 2


@pytest.mark.long
def test_store_that_supersedes_another_history_warns_in_the_applications_log(tmp_path, caplog):
    open_store_blocking(tmp_path / "old").close()
    open_node_blocking(
        data_dir=tmp_path / "new", backup_url=str(tmp_path / "backup"), initial_cluster_token="new"
    ).close()
    open_store_blocking(tmp_path / "old", backup_url=str(tmp_path / "backup")).close()
    assert "backup_new_history" in caplog.text
