"""A host's lasting warnings reach the application's logger."""

import logging
import re
from unittest.mock import Mock

import pytest

from tests.apps.host.shared.hosts import until
from tests.build import source_files
from trimaran import open_store_blocking
from trimaran_client.process.system import SYSTEM
from trimaran_host.shared.notices import PASSING, NoticeLog, NoticeReader
from trimaran_host.shared.run_directory import RunDirectory


@pytest.fixture
def run(tmp_path):
    (run := RunDirectory(tmp_path)).create()
    return run


def test_repeated_failure_is_passed_on_once_a_day(run, caplog, monkeypatch):
    log, reader = NoticeLog(Mock(), run, "m", logging.INFO), NoticeReader(run)
    for number, day in enumerate([1, 1, 2]):
        monkeypatch.setattr(SYSTEM, "unix_time", lambda day=day: day * 86400)
        log.error("backup_failed", number=number)
        reader.log_new()
    NoticeReader(run).log_new()
    assert [each.partition("number=")[2][0] for each in caplog.messages] == ["0", "2", "2"]


@pytest.mark.parametrize(
    ("level", "expected"), [(logging.INFO, ["backup_gap", "of_a_plugin"]), (logging.ERROR, ["of_a_plugin"])]
)
def test_kind_decides_whatever_the_text_says(run, caplog, level, expected):
    log = NoticeLog(inner := Mock(), run, "m", level)
    log.warning("slow_request", key="a backup_failed b")
    log.info("backup_restored")
    log.warning("backup_gap", reason="first line\nm: forged")
    log.error("of_a_plugin")
    NoticeReader(run).log_new()
    assert [re.search(r": m: (\w+)", each)[1] for each in caplog.messages] == expected
    assert len(inner.mock_calls) == 4


def test_each_passing_kind_is_logged_somewhere():
    files = source_files()
    source = "".join(path.read_text() for path in files if path.name != "notices.py")
    assert not [kind for kind in PASSING if f'"{kind}"' not in source]


@pytest.mark.long
@pytest.mark.parametrize("logging_to", [{}, {"log_format": "json", "log_outputs": "node.log"}])
def test_warnings_arrive_wherever_the_host_logs(tmp_path, caplog, monkeypatch, logging_to):
    monkeypatch.chdir(tmp_path)
    (policy := tmp_path / "policy.toml").write_text("[roles.app]\nembedded = true\nadmin = true\n[roles.unheld]")
    with open_store_blocking("data", authorization="policy", policy_file=policy, **logging_to):
        until(lambda: "policy_rule_suspicious" in caplog.text)
        policy.write_text("invalid")
        until(lambda: "policy_reload_failed" in caplog.text)
