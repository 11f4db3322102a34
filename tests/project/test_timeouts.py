"""A test that hangs fails at its time limit, and later tests in the same process are not affected."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.build import REPOSITORY

pytestmark = pytest.mark.long

SAMPLES = """
import gc, threading
import anyio, pytest, trio

@pytest.fixture
def anyio_backend(): return "trio"

@pytest.mark.timeout(1)
def test_blocked(): threading.Event().wait()

@pytest.mark.timeout(1)
def test_trio(): trio.run(trio.sleep_forever)

@pytest.mark.timeout(1)
@pytest.mark.anyio
async def test_anyio(): await anyio.sleep_forever()

def test_later():
    trio.run(trio.sleep, 0)
    gc.collect()
"""


def test_only_the_tests_that_hang_fail(tmp_path: Path) -> None:
    (tmp_path / "test_samples.py").write_text(SAMPLES)
    command = [sys.executable, "-m", "pytest", "-p", "tests.conftest", "-p", "no:cacheprovider", "-W", "error", "-rA"]
    done = subprocess.run([*command, tmp_path], cwd=REPOSITORY, capture_output=True, text=True, check=False)
    outcomes = re.findall(r"^(PASSED|FAILED|ERROR) \S*::test_(\w+)", done.stdout, re.MULTILINE)
    expected = [("PASSED", "later"), ("FAILED", "blocked"), ("FAILED", "trio"), ("FAILED", "anyio")]
    assert outcomes == expected, done.stdout + done.stderr
