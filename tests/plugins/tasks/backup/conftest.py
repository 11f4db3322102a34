import pytest

from trimaran_backup import archiver, ownership, standby, starting
from trimaran_host.shared import restore_check


@pytest.fixture
def quick_archive(tmp_path, monkeypatch):
    """For overlapping.py: heartbeats and polls are frequent, and no limit runs out unless a test lowers it."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "backup").mkdir()
    monkeypatch.setattr(archiver, "STOP_S", 200.0)
    monkeypatch.setattr(archiver, "RETRY_PAUSES_S", (0.0, 0.0))
    monkeypatch.setattr(starting, "_LISTING_S", 200.0)
    monkeypatch.setattr(starting, "_FIRST_LOOK_S", 200.0)
    monkeypatch.setattr(restore_check, "LIMIT_S", 200.0)
    monkeypatch.setattr(ownership, "HEARTBEAT_S", 0.1)
    monkeypatch.setattr(ownership, "SILENCE_S", 1e9)
    monkeypatch.setattr(standby, "POLL_S", 0.05)
