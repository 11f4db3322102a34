"""Fuzzing: any bytes lead to a valid state or a documented error. With Hypothesis, and with atheris if installed."""

from __future__ import annotations

import importlib.util
import os
import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from tests.servers import IMPORT_DIRS, REPOSITORY
from tests.system.fuzz.targets import TARGETS, frame_layer, header_blocks, raw_bytes, requests

pytestmark = pytest.mark.long

_RELAXED = settings(deadline=None, suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large])
_STEP = st.tuples(st.integers(0, 255), st.integers(0, 15), st.integers(0, 255), st.binary(max_size=12))
SCRIPTS = st.lists(_STEP, max_size=40).map(
    lambda steps: b"".join(bytes((op, stream_id, argument)) + more for op, stream_id, argument, more in steps)
)
#: Runs of atheris for each target, in addition to Hypothesis; they take a few seconds.
ATHERIS_RUNS = {"frames": 3_000, "bytes": 5_000, "headers": 20_000, "requests": 300}


@settings(_RELAXED, max_examples=400)
@given(SCRIPTS)
def test_arbitrary_frames_in_any_pieces_leave_a_known_state_and_correct_accounting(script: bytes) -> None:
    frame_layer(script)


@settings(_RELAXED, max_examples=200)
@given(st.binary(max_size=400))
def test_arbitrary_bytes_leave_a_known_state(data: bytes) -> None:
    raw_bytes(data)


@settings(_RELAXED, max_examples=300)
@given(st.binary(max_size=300))
@example(b"\x05\x3f\xe1\x1f\x20\x20")
def test_arbitrary_header_blocks_yield_fields_or_a_protocol_error(data: bytes) -> None:
    header_blocks(data)


@settings(_RELAXED, max_examples=60)
@given(st.lists(st.tuples(st.integers(0, 255), st.binary(max_size=60)), max_size=6))
def test_arbitrary_bytes_to_any_method_end_with_a_status_or_wait(calls: list[tuple[int, bytes]]) -> None:
    requests(b"".join(bytes((method, len(body))) + body for method, body in calls))


@pytest.mark.skipif(
    importlib.util.find_spec("atheris") is None, reason="atheris is not installed; it has no wheel for some platforms"
)
@pytest.mark.parametrize("target", TARGETS)
def test_atheris_finds_nothing_in_a_short_run(target: str, tmp_path: Path) -> None:
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(str(REPOSITORY / part) for part in (".", *IMPORT_DIRS))}
    command = [sys.executable, "-m", "tests.system.fuzz.run", target, f"-runs={ATHERIS_RUNS[target]}", "-seed=1"]
    done = subprocess.run(
        command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=300, check=False
    )
    assert done.returncode == 0, done.stderr[-5000:]
