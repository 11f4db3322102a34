"""Learners: promoted manually under etcd's rules, or automatically, as their own settings ask."""

import pytest

from trimaran.api import messages as pb
from trimaran.api.errors import ApiError
from trimaran.api.learner_policy import LearnerMode, LearnerPolicy
from trimaran_client.data.requests import Get
from trimaran_testing.sim.links import peer_url
from trimaran_testing.sim.script import scripted

NOT_SUPPORTED = "etcdserver: rpc not supported for learner"


def refusal(call, *arguments):
    with pytest.raises(ApiError) as caught:
        call(*arguments)
    return caught.value.text


def is_learner(cluster, host):
    return cluster.members()[host.name].isLearner


def test_learner_is_promoted_manually_only_when_ready():
    with scripted(members=1, strict_reconfig_check=False) as cluster:
        for number in range(20):
            cluster.put(b"k%d" % number, b"v")
        learner = cluster.add_member(learner=True)
        another = pb.MemberAddRequest(peerURLs=[peer_url("another")], isLearner=True)
        assert refusal(cluster.rpc, "Cluster/MemberAdd", another) == "etcdserver: too many learner members in cluster"
        assert (
            refusal(cluster.promote, learner)
            == "etcdserver: can only promote a learner member which is in sync with leader"
        )
        assert refusal(cluster.promote, cluster.leader()) == "etcdserver: can only promote a learner member"
        cluster.start(learner)
        assert refusal(cluster.get, b"k0", learner) == NOT_SUPPORTED
        assert cluster.call(Get(b"k19", serializable=True), learner).kvs
        cluster.promote(learner)
        assert not is_learner(cluster, learner)
        cluster.run_until(lambda: not learner.member.is_learner)
        cluster.put(b"k", b"v", learner)
        assert cluster.get(b"k", learner) == b"v"


def test_standby_replaces_a_failed_voter():
    with scripted(strict_reconfig_check=False) as cluster:
        voter = cluster.followers()[0]
        standby = cluster.add_member(learner=True, learner_policy=LearnerPolicy(LearnerMode.STANDBY, 100, 1000))
        cluster.start(standby)
        cluster.run(seconds=10)
        assert is_learner(cluster, standby)
        cluster.crash(voter)
        cluster.run_until(lambda: not standby.member.is_learner)
        assert not is_learner(cluster, standby)
        cluster.put(b"k", b"v", standby)


def test_a_read_only_learner_reads_what_was_acknowledged_and_writes_nothing():
    with scripted(members=1, strict_reconfig_check=False) as cluster:
        learner = cluster.add_member(learner=True, learner_policy=LearnerPolicy(LearnerMode.READ_ONLY))
        cluster.start(learner)
        cluster.slow_disk(learner, delay_s=0.05)  # so that it lags whenever it is read
        for number in range(20):
            cluster.put(b"k", b"%d" % number)
            assert cluster.get(b"k", learner) == b"%d" % number
        assert refusal(cluster.put, b"k", b"v", learner) == NOT_SUPPORTED
        assert is_learner(cluster, learner)
