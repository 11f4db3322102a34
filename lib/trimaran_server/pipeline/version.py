"""The versions that a member reports.

The API version is the newest etcd minor version whose RPCs are all served. It is computed from the methods, so it never
promises an RPC that returns UNIMPLEMENTED. Clients decide by it which RPCs to send.
"""

from __future__ import annotations

from collections.abc import Collection

from trimaran.api.services import highest_level
from trimaran.state.version import VERSIONS

#: Reported if not even etcd 3.0's RPCs are all served.
NO_LEVEL = "0.0.0"


def api_version(served: Collection[str]) -> str:
    """The newest API level whose RPC paths are all in `served`, as "3.N.0".

    The last number is this build's, if it has that level.
    """
    level, own = highest_level(served) or NO_LEVEL, VERSIONS[-1]
    return str(own) if level == str(own._replace(level=0)) else level
