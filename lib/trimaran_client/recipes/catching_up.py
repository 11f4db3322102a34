"""Determines whether a copy of a prefix is up to date when no event arrives to show it.

The server is asked for the watch's progress, and responds after it has sent everything up to a revision. etcd before
3.4.25 and 3.5.8 may respond too early (etcd issue 15220). With such a server, the number of keys under the prefix and
the last put are read instead: a copy that agrees with both is up to date. This is exact, but costs the server O(n) in
the prefix.
Source: etcd server/mvcc/watcher.go, server/etcdserver/api/v3rpc/watch.go, CHANGELOG-3.4.md, CHANGELOG-3.5.md.
"""

from __future__ import annotations

from dataclasses import dataclass

from trimaran.api.errors import ApiError
from trimaran_client.client import Client
from trimaran_client.data.requests import Get, prefix_bounds

#: For each minor version of etcd 3, the first patch release that reports progress correctly. Later minors all do.
_FIXED = {4: 25, 5: 8}


@dataclass(frozen=True, slots=True)
class Goal:
    """The state of a prefix at `revision`: the number of keys, and the revision of the last put (0 without keys)."""

    revision: int
    last_put: int
    count: int

    def reached(self, revision: int, count: int) -> bool:
        """Whether a copy with `count` keys, which has every event up to `revision`, equals the goal's state.

        If it has the last put, it has every put whose key still exists. A missing deletion would leave it with too many
        keys.
        """
        return revision >= self.revision or (revision >= self.last_put and count == self.count)


async def read_goal(client: Client, prefix: bytes) -> Goal:
    low, high = prefix_bounds(prefix)
    page = await client.request(Get(low, high, limit=1, sort_by="mod_revision", order="descend", keys_only=True))
    return Goal(page.revision, page.kvs[0].mod_revision if page.kvs else 0, page.count)


async def reports_progress_early(client: Client) -> bool:
    """Whether the responding member runs an affected version.

    True if it does not report its version, which is always safe.
    """
    try:
        version = (await client.maintenance.status()).version
    except ApiError:
        return True
    return version_reports_progress_early(version)


def version_reports_progress_early(version: str) -> bool:
    try:
        major, minor, patch = (int(part) for part in version.partition("-")[0].split("."))
    except ValueError:
        return True
    return (major, minor) < (3, min(_FIXED)) or (major == 3 and patch < _FIXED.get(minor, 0))
