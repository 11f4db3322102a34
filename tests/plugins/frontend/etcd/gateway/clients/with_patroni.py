# ruff: noqa: T201 - progress output helps to locate a failure
"""Patroni's etcd3 store, driven as Patroni drives it, without PostgreSQL. Run as `with_patroni.py PORT`."""

from __future__ import annotations

import json
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable

from patroni.dcs import Cluster, get_dcs
from patroni.dcs.etcd3 import Etcd3

PORT = int(sys.argv[1])
SCOPE = f"pages-{os.getpid()}"


def store(name: str) -> Etcd3:
    made = get_dcs(
        {
            "etcd3": {"host": f"127.0.0.1:{PORT}"},
            "name": name,
            "scope": SCOPE,
            "namespace": "/service/",
            "ttl": 30,
            "loop_wait": 10,
            "retry_timeout": 10,
        }
    )
    assert isinstance(made, Etcd3)
    return made


one, two = store("one"), store("two")


def eventually(store: Etcd3, holds: Callable[[Cluster], object]) -> Cluster:
    """Each store object learns of others' changes by its watch: repeat the check until it is true."""
    deadline = time.monotonic() + 20
    while not holds(cluster := store.get_cluster()):
        assert time.monotonic() < deadline, f"still not, in {cluster}"
        time.sleep(0.01)
    return cluster


def members() -> None:
    for member in (one, two):
        assert member.touch_member({"role": "replica", "state": "running", "conn_url": "postgres://x"})
    for member in (one, two):
        eventually(member, lambda cluster: {member.name for member in cluster.members} == {"one", "two"})


def initialization() -> None:
    assert one.initialize(create_new=True, sysid="7000")
    assert not two.initialize(create_new=True, sysid="7001")
    assert one.get_cluster().initialize == "7000"


def leader() -> None:
    assert one.attempt_to_acquire_leader()
    assert not two.attempt_to_acquire_leader()
    cluster = one.get_cluster()
    assert cluster.leader is not None
    assert cluster.leader.name == "one"
    assert one.update_leader(cluster, 12345, None, None)
    eventually(two, lambda cluster: cluster.leader is not None and cluster.status.last_lsn == 12345)


def configuration() -> None:
    assert one.set_config_value(json.dumps({"ttl": 30}))
    config = one.get_cluster().config
    assert config is not None
    assert config.data == {"ttl": 30}
    assert one.set_config_value(json.dumps({"ttl": 40}), config.version)
    assert not one.set_config_value(json.dumps({"ttl": 50}), config.version), "a write of what has changed"


def history_and_sync() -> None:
    assert one.set_history_value(json.dumps([[1, 100, "no recovery target specified"]]))
    version = one.set_sync_state_value(json.dumps({"leader": "one", "sync_standby": "two"}))
    assert version
    assert one.delete_sync_state(version=version)


def watching() -> None:
    """A change of the leader's key wakes a standby immediately, long before its next loop."""
    waits = threading.Thread(target=lambda: woken.append(two.watch(None, 60)))
    woken: list[bool] = []
    two.event.clear()
    waits.start()
    cluster = one.get_cluster()
    assert cluster.leader is not None
    assert one.delete_leader(cluster.leader, 12346)
    waits.join(30)
    assert woken == [True]


def failover() -> None:
    assert two.manual_failover("", "two", site=None)
    failover = eventually(two, lambda cluster: cluster.failover is not None).failover
    assert failover is not None
    assert failover.candidate == "two"
    assert two.attempt_to_acquire_leader()
    assert two.manual_failover("", "", site=None, version=failover.version)
    eventually(one, lambda cluster: cluster.leader is not None and cluster.leader.name == "two")


def lost_lease() -> None:
    """A lost lease is replaced, and the leader's key is taken again."""
    cluster = eventually(two, lambda cluster: cluster.leader is not None)
    assert cluster.leader is not None
    assert two.delete_leader(cluster.leader)
    two._client.call_rpc("/lease/revoke", {"ID": two._lease})
    assert two.attempt_to_acquire_leader()


def deletion() -> None:
    assert one.delete_cluster()
    assert one._client.prefix(f"/service/{SCOPE}/").get("kvs") is None


try:
    for part in (
        *(members, initialization, leader, configuration, history_and_sync),
        *(watching, failover, lost_lease, deletion),
    ):
        part()
        print(part.__name__, flush=True)
except BaseException:
    traceback.print_exc()
    os._exit(1)  # Patroni's threads would keep the process running
os._exit(0)
