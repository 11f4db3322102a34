"""How much memory this process may use: the machine's, or the lowest limit of its control groups.

Source: the Linux kernel's admin-guide/cgroup-v2.rst (memory.max, memory.high) and cgroup-v1/memory.rst; cgroups(7).
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path


def memory_bytes(root: Path = Path("/")) -> int:
    limits = [int(text) for path in _limit_files(root) if (text := _text(path).strip()).isdecimal()]
    return min([os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"), *limits])


def _limit_files(root: Path) -> Iterator[Path]:
    """The limit files of the group and its ancestors. A container may see its own group as the root of the mount."""
    for line in _text(root / "proc/self/cgroup").splitlines():
        _, controllers, name = line.split(":", 2)
        group = Path(name.lstrip("/"))
        for each in (group, *group.parents):
            if not controllers:
                yield from (root / "sys/fs/cgroup" / each / file for file in ("memory.max", "memory.high"))
            elif "memory" in controllers.split(","):
                yield root / "sys/fs/cgroup/memory" / each / "memory.limit_in_bytes"


def _text(path: Path) -> str:
    """Empty if the file cannot be read, as on macOS or for a group without the controller."""
    try:
        return path.read_text(encoding="utf-8", errors="surrogateescape")
    except OSError:
        return ""
