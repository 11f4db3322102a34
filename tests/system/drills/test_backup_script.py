"""deploy/trimaran-backup: retention and clean-up, with a stand-in for `trimaran`. test_recovery.py runs the real one."""

import os
import subprocess

import pytest

from tests.servers import REPOSITORY

OLD = [f"trimaran-200{year}0101T000000Z.db" for year in range(3)]
#: The script puts /opt/trimaran/bin first in PATH, but a shell function takes precedence.
STAND_IN = """
trimaran() {
  [ "$2" != save ] || echo snapshot >"$3"
  [ "$2" != restore ] || eval "$ON_RESTORE"
}
. "$0"
"""


@pytest.fixture
def backups(tmp_path):
    for folder in ("backups here", "tmp"):
        (tmp_path / folder).mkdir()
    for name in OLD:
        (tmp_path / "backups here" / name).touch()
    return tmp_path / "backups here"


def back_up(backups, keep, on_restore=":"):
    temporary = backups.parent / "tmp"
    variables = {"BACKUP_DIR": str(backups), "BACKUP_KEEP": keep, "TMPDIR": str(temporary), "ON_RESTORE": on_restore}
    command = ["sh", "-c", STAND_IN, REPOSITORY / "deploy/trimaran-backup"]
    done = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, check=False)
    assert not list(temporary.iterdir())
    return done


@pytest.mark.parametrize(("keep", "on_restore"), [("1", "false"), ("1", "kill $$"), ("0", ":"), ("-1", ":")])
def test_failed_run_changes_nothing(keep, on_restore, backups):
    assert back_up(backups, keep, on_restore).returncode != 0
    assert sorted(os.listdir(backups)) == OLD


def test_backup_from_the_future_is_reported_and_does_not_displace_others(backups):
    (backups / (future := "trimaran-99990101T000000Z.db")).touch()
    done = back_up(backups, "2")
    assert (done.returncode, f"{future} is dated in the future" in done.stderr) == (0, True)
    old, new, kept = sorted(os.listdir(backups))
    assert (old, (backups / new).read_text(), kept) == (OLD[2], "snapshot\n", future)


def test_remains_of_killed_runs_are_removed_after_a_day(backups):
    for name in (".unfinished-backup-old", ".unfinished-backup-running"):
        (backups / name).mkdir()
    for name in (f"{OLD[0]}.part", "trimaran-manual.db"):
        (backups / name).touch()
    for name in (".unfinished-backup-old", f"{OLD[0]}.part", "trimaran-manual.db"):
        os.utime(backups / name, (0, 0))
    done = back_up(backups, "1")
    assert (done.returncode, done.stderr) == (0, "")
    running, _, manual = sorted(os.listdir(backups))
    assert (running, manual) == (".unfinished-backup-running", "trimaran-manual.db")
