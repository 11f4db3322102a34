"""How much memory this process may use: the machine's, or the lowest limit of its control groups.

Source: the Linux kernel's admin-guide/cgroup-v2.rst (memory.max, memory.high) and cgroup-v1/memory.rst; cgroups(7).
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

#: For a system that does not report its memory.
ASSUMED_BYTES: Final = 4 * 1024**3
#: A whole file, or the line of memory.stat that includes the ancestors which a container cannot see.
_LIMIT: Final = re.compile(r"^(?:hierarchical_memory_limit )?([0-9]+)$", re.MULTILINE)


def memory_bytes(root: Path = Path("/")) -> int:
    limits = [int(text) for path in _limit_files(root) for text in _LIMIT.findall(_text(path))]
    return min([_physical_bytes(root), *limits])


def _physical_bytes(root: Path) -> int:
    with suppress(ValueError, OSError):  # some builds of Python lack the name
        pages, page_bytes = os.sysconf("SC_PHYS_PAGES"), os.sysconf("SC_PAGE_SIZE")
        if min(pages, page_bytes) > 0:
            return pages * page_bytes
    total = re.search(r"MemTotal: *([0-9]+) kB", _text(root / "proc/meminfo"))
    return int(total[1]) * 1024 if total else ASSUMED_BYTES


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
                yield root / "sys/fs/cgroup/memory" / each / "memory.stat"


def _text(path: Path) -> str:
    """Empty if the file cannot be read, as on macOS or for a group without the controller."""
    try:
        return path.read_text(encoding="utf-8", errors="surrogateescape")
    except OSError:
        return ""
