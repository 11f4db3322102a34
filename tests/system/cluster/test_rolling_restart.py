"""etcdctl's watches, locks and keepalives continue while every member is restarted, each as the leader."""

import os
import subprocess
from contextlib import ExitStack
from functools import partial

import pytest

from tests.servers import require_tool
from tests.system.cluster.harness import cluster_of, wait_for
from tests.system.cluster.history import eventually

pytestmark = [pytest.mark.long, pytest.mark.cluster]


def leads(cluster, name):
    leader = cluster.wait_leader()
    if leader != name:
        cluster.client(leader).move_leader(cluster.members[name].id)
    return leader == name


def test_watches_locks_and_keepalives_continue():
    with cluster_of(3) as cluster, ExitStack() as stack:
        endpoints = ",".join(member.address for member in cluster.members.values())

        def etcdctl(name, *arguments):
            path = cluster.directory / name
            command = [require_tool("etcdctl"), "--endpoints", endpoints, *arguments]
            output = stack.enter_context(path.open("w"))
            process = subprocess.Popen(command, stdout=output, stderr=output, env={**os.environ, "ETCDCTL_API": "3"})
            stack.callback(process.wait)
            stack.callback(process.kill)
            return process, path

        lease = eventually("a response", lambda: cluster.client("m1").grant(10)).ID
        watches = [etcdctl(f"watch{n}", "watch", "k", "--rev", "1") for n in range(6)]  # each picks a member
        others = [etcdctl("keepalive", "lease", "keep-alive", f"{lease:x}"), etcdctl("lock", "lock", "mutex")]
        holder = wait_for("the lock is held", others[1][1].read_text).strip()
        for name in cluster.names:
            wait_for(f"{name} leads", partial(leads, cluster, name))
            assert cluster.terminate(name) == 0
            cluster.start([name])
            eventually("a response", lambda name=name: cluster.client(name).put(b"k", name.encode()))
            for process, path in watches:
                wait_for("the event", lambda: name in path.read_text().split() or process.poll() is not None)  # noqa: B023
            assert [path.read_text() for process, path in watches + others if process.poll() is not None] == []
        assert eventually("a response", lambda: cluster.client("m1").time_to_live(lease)).TTL > 0
        assert eventually("a response", lambda: cluster.client("m1").range(holder.encode())).kvs
