"""Long responses reuse memory that the process already has."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from trimaran_cli.memory import keep_freed_memory

_HELD_BYTES = 10 * 300_000
#: Prints how much the heap has grown after several rounds of ten responses of 300 KB.
_PROGRAM = """
import ctypes
from trimaran_cli.memory import keep_freed_memory
if {keep}:
    keep_freed_memory()
heap_end = ctypes.CDLL(None).sbrk
heap_end.restype = ctypes.c_ssize_t
before = heap_end(0)
for _ in range(10):
    held = [b"".join([b"answer" * 50_000, b"."]) for _ in range(10)]
    del held
print(heap_end(0) - before)
"""
_ON_GLIBC = pytest.mark.skipif(
    sys.platform != "linux" or not (os.confstr("CS_GNU_LIBC_VERSION") or "").startswith("glibc"),
    reason="only glibc has these options",
)


def _kept_bytes(*, keep: bool, **variables: str) -> int:
    clean = {name: value for name, value in os.environ.items() if "MALLOC" not in name and name != "GLIBC_TUNABLES"}
    done = subprocess.run(
        [sys.executable, "-c", _PROGRAM.format(keep=keep)],
        env={**clean, **variables},
        capture_output=True,
        text=True,
        check=True,
    )
    return int(done.stdout)


@_ON_GLIBC
def test_freed_memory_is_reused_for_later_responses() -> None:
    assert _kept_bytes(keep=False) < _HELD_BYTES // 2
    assert _kept_bytes(keep=True) >= _HELD_BYTES


@_ON_GLIBC
def test_environment_overrides_the_malloc_settings() -> None:
    assert _kept_bytes(keep=True, MALLOC_TRIM_THRESHOLD_="131072") < _HELD_BYTES // 2


def test_another_c_library_is_left_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ctypes.CDLL", lambda _name: object())
    keep_freed_memory()
