"""What clients can rely on across elections and restarts: leases, and streams that require a leader."""

from itertools import cycle

import pytest

from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran_client.data.requests import Get, Put
from trimaran_testing.sim.rpc import Grant, KeepAlive, Revoke, TimeToLive
from trimaran_testing.sim.script import scripted

TTL_S = 6


def test_a_lease_that_is_renewed_outlives_elections_and_one_that_is_not_ends():
    """See etcd issues 14253 (the time restarts with each leader) and 15247."""
    with scripted() as cluster:
        kept, left = cluster.call(Grant(TTL_S)).id, cluster.call(Grant(TTL_S)).id
        cluster.call(Put(b"lease/kept", b"v", kept))
        cluster.call(Put(b"lease/left", b"v", left))
        hosts, renewals = cycle(cluster.hosts), []
        cluster.every(0.2, lambda: renewals.append(cluster.send(KeepAlive(kept), next(hosts))))
        for _ in range(2):
            leader = cluster.leader()
            cluster.crash(leader)
            cluster.leader()
            cluster.start(leader)
        cluster.run(seconds=TTL_S + 2)
        assert {response.result.ttl_s for call in renewals for response in call.responses} == {TTL_S}
        for host in cluster.hosts:
            assert [kv.key for kv in cluster.call(Get(b"lease/", b"lease0"), host).kvs] == [b"lease/kept"]
            assert cluster.call(TimeToLive(kept), host).ttl_s > 0
            assert cluster.call(TimeToLive(left), host).ttl_s == -1


def test_a_lease_that_was_revoked_is_gone_on_every_member_and_stays_so():
    """See etcd issue 20813: no renewal succeeds after a revocation was acknowledged."""
    with scripted() as cluster:
        leader, followers = cluster.leader(), cluster.followers()
        lease = cluster.call(Grant(60)).id
        cluster.call(Put(b"revoked", b"v", lease), followers[1])
        cluster.call(Revoke(lease), followers[0])
        cluster.crash(leader)
        cluster.leader()
        for host in followers:
            assert cluster.call(KeepAlive(lease), host).ttl_s == 0
            assert cluster.get(b"revoked", host) is None
            assert cluster.call(TimeToLive(lease), host).ttl_s == -1


@pytest.mark.parametrize(("end", "left_s"), [("stop", 40), ("crash", 50)])
def test_remaining_lease_ttl_survives_a_restart(end, left_s):
    """A lease without renewal gets a checkpoint at half its TTL; at a normal stop, every lease gets one."""
    with scripted(members=1) as cluster:
        host = cluster.leader()
        lease = cluster.call(Grant(100)).id
        cluster.run(seconds=60)
        getattr(cluster, end)(host)
        cluster.start(host)
        # A new leader adds one second.
        assert left_s <= cluster.call(TimeToLive(lease)).ttl_s <= left_s + 2


def test_only_streams_that_require_a_leader_end_when_it_is_lost():
    with scripted() as cluster:
        follower = cluster.followers()[0]
        request = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"stream"))
        asking = cluster.send_rpc("Watch/Watch", request, follower, hasleader="true")
        patient = cluster.send_rpc("Watch/Watch", request, follower)
        cluster.run_until(lambda: asking.responses and patient.responses)
        cluster.fault("one way", follower, detail="deaf")
        with pytest.raises(errors.NoLeader, match="etcdserver: no leader"):
            cluster.wait(asking)
        cluster.run(seconds=10)
        assert not patient.is_over


def test_transaction_that_only_compares_is_linearizable():
    with scripted(3) as cluster:
        leader, (lagging, _) = cluster.leader(), cluster.followers()
        cluster.slow_disk(lagging, 0.4, seconds=1)
        cluster.put(b"k", b"v", leader)
        is_missing = pb.Compare(key=b"k", target=pb.Compare.VERSION, result=pb.Compare.EQUAL, version=0)
        assert lagging.member.store.revision == 1
        assert not cluster.rpc("KV/Txn", pb.TxnRequest(compare=[is_missing]), lagging).succeeded
