"""The host's log goes unread, and not every process passes the backup's settings."""

import shutil

import pytest

from tests.apps.host.shared.hosts import hosts, until
from tests.plugins.tasks.backup.live import cli
from trimaran import open_node_blocking, open_store_blocking


@pytest.mark.long
def test_failing_backup_is_logged_by_the_application(tmp_path, caplog):
    (tmp_path / "file/backup").mkdir(parents=True)
    open_store_blocking(tmp_path / "data", backup_url=str(tmp_path / "file/backup")).close()  # a new URL must work
    shutil.rmtree(tmp_path / "file")
    (tmp_path / "file").touch()
    with open_store_blocking(tmp_path / "data", backup_url=str(tmp_path / "file/backup")):
        until(lambda: "backup_failed" in caplog.text)
    assert "backup_not_flushed" in caplog.text


@pytest.mark.long
def test_process_without_the_setting_neither_delays_nor_ends_the_backup(tmp_path, declined):
    data, backup = tmp_path / "data", tmp_path / "backup"
    with open_store_blocking(data) as plain:
        with open_store_blocking(data, backup_url=str(backup)):
            until(lambda: list(backup.glob("*/*snapshot*")))
            plain.get("k")
        declined()
        plain.put("k", b"v")
    cli("snapshot", "restore", backup, "--data-dir", tmp_path / "restored")
    with open_node_blocking(data_dir=tmp_path / "restored") as node:
        assert (node.get("k").value, len(hosts(data))) == (b"v", 2)


@pytest.mark.long
def test_store_that_supersedes_another_history_warns_in_the_applications_log(tmp_path, caplog):
    open_store_blocking(tmp_path / "old", backup_url=str(tmp_path / "earlier")).close()
    open_node_blocking(
        data_dir=tmp_path / "new", backup_url=str(tmp_path / "backup"), initial_cluster_token="new"
    ).close()
    open_store_blocking(tmp_path / "old", backup_url=str(tmp_path / "backup")).close()
    assert "backup_new_history" in caplog.text
