"""Limits how often a process returns freed memory to the operating system."""

from __future__ import annotations

import ctypes
import os
from typing import Final

#: Free memory above this size at the top of the heap is returned; only blocks this large are mapped separately.
KEPT_BYTES: Final = 16 * 1024 * 1024
_MAPPED_BYTES: Final = 4 * 1024 * 1024
# mallopt(3): M_TRIM_THRESHOLD, M_MMAP_THRESHOLD. Setting one stops glibc from adapting the other, so both are set.
_OPTIONS: Final = ((-1, KEPT_BYTES), (-3, _MAPPED_BYTES))
_VARIABLES: Final = ("MALLOC_TRIM_THRESHOLD_", "MALLOC_MMAP_THRESHOLD_", "GLIBC_TUNABLES")


def keep_freed_memory() -> None:
    """Make glibc keep some freed memory.

    Otherwise each long response gets new memory, with a page fault for every 4 KiB. Does nothing with another C
    library, or if environment variables already set this.
    """
    if any(name in os.environ for name in _VARIABLES):
        return
    try:
        mallopt = ctypes.CDLL(None).mallopt
    except (AttributeError, OSError):
        return
    for option, size in _OPTIONS:
        mallopt(option, size)
