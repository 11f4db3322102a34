"""Settings for a process that runs nothing but a node."""

import gc
import os
from contextlib import suppress
from pathlib import Path

from trimaran.platforms import resource

_DARWIN_FILES_MAX = 10_240


def tune_process() -> None:
    # Calls leave nothing to the garbage collector, so it can run less often.
    gc.set_threshold(50_000, 20, 20)
    _raise_file_limit()


def is_own_output(file: str | Path) -> bool:
    """Whether the path leads to this process's standard output, as /dev/stdout does. A host's is `host.log`."""
    with suppress(OSError):  # opening the file reports it
        return os.path.samestat(os.stat(file), os.fstat(1))
    return False


def _raise_file_limit() -> None:
    """As Go programs do. systemd and containerd set a soft limit of 1,024 only for the sake of `select`."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for limit in (hard, _DARWIN_FILES_MAX):
        with suppress(OSError, ValueError):  # macOS reports no hard limit, but refuses more than its own
            if limit == resource.RLIM_INFINITY or limit > soft:
                resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
            return
