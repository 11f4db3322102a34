"""Which releases may have a shared store open together with this one."""

from __future__ import annotations

import re
from typing import Final

#: Identifies the form of a launch request. After an installation under a running program, the host is of another
#: release than the client that launches it, and refuses any other value.
PROTOCOL: Final = "0.5.0"
#: The earlier releases whose processes may run beside this one's, and their cluster versions. A host hands its store
#: back to them.
CLUSTER_VERSIONS: Final = {"0.9.0": (3, 7, 6)}


def series(version: str) -> list[int]:
    """Releases that differ only in their third number can open each other's data."""
    return [int(number) for number in re.findall("[0-9]+", version)[:2]]


def is_too_old(version: str) -> bool:
    """Whether processes of that release must stop before one of this release opens their store."""
    return series(version) < min(map(series, CLUSTER_VERSIONS))
