"""A rolling upgrade from the previous release keeps writing at a full quota."""

import os

import pytest

from tests.compatibility.released.released_build import previous_release
from tests.system.cluster.harness import cluster_of
from tests.system.cluster.history import eventually

pytestmark = [pytest.mark.long, pytest.mark.cluster]

QUOTA_BYTES = 2 << 20


def write_the_quota_twice(cluster, name):
    with cluster.connect(name) as client:
        eventually("a leader", lambda: client.put(b"small", b""))
        for _ in range(40):
            client.put(b"large", os.urandom(QUOTA_BYTES // 20), timeout_s=30)


def test_members_of_both_releases_drop_history_during_a_rolling_upgrade(tmp_path):
    previous = previous_release(tmp_path)
    with cluster_of(3, "--quota-backend-bytes", str(QUOTA_BYTES), start=False) as cluster:
        for member in cluster.members.values():
            member.prefix, member.flags = previous, ["--auto-compact-when-full"]
        cluster.start()
        for name, member in cluster.members.items():
            assert cluster.terminate(name) == 0
            member.prefix, member.flags = (), ()
            cluster.start([name])
            for each in cluster.names:
                write_the_quota_twice(cluster, each)
