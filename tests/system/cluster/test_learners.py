"""Learners as processes: promoted by hand under etcd's rules, or automatically, as their own command line asks."""

from __future__ import annotations

import grpc
import pytest

from tests.system.cluster.harness import Cluster, cluster_of, events, wait_for

pytestmark = pytest.mark.long

NOT_IN_SYNC = "etcdserver: can only promote a learner member which is in sync with leader"


def refusal(error: pytest.ExceptionInfo[grpc.RpcError]) -> str:
    return str(error.value.details())


def is_learner(cluster: Cluster, name: str) -> bool:
    listed = cluster.client("m1").members()
    return next(bool(member.isLearner) for member in listed if cluster.members[name].id == member.ID)


def test_learner_is_promoted_manually_only_when_ready() -> None:
    with cluster_of(1, "--no-strict-reconfig-check", memory=True) as cluster:
        leader = cluster.client("m1")
        for number in range(20):
            leader.put(b"k%d" % number, b"v")
        learner = cluster.add(through="m1", learner=True)
        with pytest.raises(grpc.RpcError) as too_many:
            leader.member_add("http://127.0.0.1:1", learner=True)
        assert refusal(too_many) == "etcdserver: too many learner members in cluster"
        with pytest.raises(grpc.RpcError) as not_started:
            leader.member_promote(learner.id)
        assert refusal(not_started) == NOT_IN_SYNC
        with pytest.raises(grpc.RpcError) as no_learner:
            leader.member_promote(cluster.members["m1"].id)
        assert refusal(no_learner) == "etcdserver: can only promote a learner member"
        cluster.join(learner.name)
        cluster.wait_healthy(learner.name)
        client = cluster.client(learner.name)
        with pytest.raises(grpc.RpcError) as not_here:
            client.range(b"k0")
        assert refusal(not_here) == "etcdserver: rpc not supported for learner"
        wait_for("the learner has all of it", lambda: client.range(b"k19", serializable=True).kvs)
        wait_for("the promotion", lambda: leader.member_promote(learner.id))
        assert not is_learner(cluster, learner.name)
        wait_for("it knows of that itself", lambda: client.put(b"k", b"v"))
        assert client.range(b"k").kvs[0].value == b"v"


def test_auto_promote_learner_is_promoted_automatically() -> None:
    with cluster_of(1, "--no-strict-reconfig-check", memory=True) as cluster:
        flags = ("--learner-mode", "auto-promote", "--learner-promote-wait", "1s")
        learner = cluster.add(through="m1", learner=True, flags=flags)
        cluster.join(learner.name)
        cluster.wait_healthy(learner.name)
        # The learner may get its own name and URLs from the snapshot, and must not wait for them until a timeout.
        assert not events(cluster, learner.name, "publish_failed")
        wait_for("the promotion", lambda: not is_learner(cluster, learner.name))
        wait_for("it knows of that itself", lambda: cluster.client(learner.name).put(b"k", b"v"))


def test_standby_replaces_a_failed_voter() -> None:
    with cluster_of(3, "--no-strict-reconfig-check", memory=True) as cluster:
        flags = ("--learner-mode", "standby", "--learner-promote-wait", "1s")
        standby = cluster.add(through="m1", learner=True, flags=flags)
        cluster.join(standby.name)
        cluster.wait_healthy(standby.name)
        assert is_learner(cluster, standby.name)
        gone = next(name for name in cluster.followers() if name not in ("m1", standby.name))
        cluster.kill(gone)
        wait_for("the promotion", lambda: not is_learner(cluster, standby.name))
        wait_for("it knows of that itself", lambda: cluster.client(standby.name).put(b"k", b"v"))


def test_a_read_only_learner_reads_what_was_acknowledged_and_writes_nothing() -> None:
    with cluster_of(1, "--no-strict-reconfig-check", memory=True) as cluster:
        learner = cluster.add(through="m1", learner=True, flags=("--learner-mode", "read-only"))
        cluster.join(learner.name)
        cluster.wait_healthy(learner.name)
        client = cluster.client(learner.name)
        for number in range(20):
            cluster.client("m1").put(b"k", b"%d" % number)
            assert client.range(b"k").kvs[0].value == b"%d" % number
        with pytest.raises(grpc.RpcError) as not_here:
            client.put(b"k", b"v")
        assert refusal(not_here) == "etcdserver: rpc not supported for learner"
        assert is_learner(cluster, learner.name)
