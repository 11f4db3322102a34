"""Eight processes count, lock and watch, while a random one of them or their host is killed."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.apps.host.shared.hosts import has_host
from tests.servers import child_environment


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize("kills", [30, 300])
def test_random_kills_lose_no_update_overlap_no_lock_and_miss_no_event(tmp_path, kills):
    command = [sys.executable, Path(__file__).with_name("kills.py"), str(kills)]
    done = subprocess.run(command, cwd=tmp_path, env=child_environment(), capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert not has_host(tmp_path / "data")
