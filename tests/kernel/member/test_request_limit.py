"""No value of `--max-request-bytes` on one member can stop the cluster."""

from tests.kernel.member.plain_cluster import PlainCluster
from trimaran.api.errors import RequestTooLarge
from trimaran.api.messages import LeaseGrantRequest
from trimaran.member.base.config import MemberConfig
from trimaran.member.parts import proposals
from trimaran.runtime.links.peers import MESSAGE_BYTES_MAX
from trimaran.state.entry import Kind


def test_leader_with_a_low_limit_expires_many_leases():
    cluster = PlainCluster()
    cluster.leader.member.config = MemberConfig(max_request_bytes=100)
    follower = cluster.followers[0]
    for _ in range(50):
        cluster.call(follower, "/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest(TTL=2))
    assert len(list(follower.member.machine.lessor.all())) == 50
    cluster.run(5.0)
    assert not list(follower.member.machine.lessor.all())


def test_no_limit_admits_an_entry_that_other_members_would_refuse():
    assert proposals.ENTRY_BYTES_MAX + 2 * proposals.PROPOSAL_BYTES_MAX < MESSAGE_BYTES_MAX
    cluster, results = PlainCluster(config=MemberConfig(max_request_bytes=1 << 40)), []
    cluster.leader.member.propose(Kind.PUT, bytes(proposals.ENTRY_BYTES_MAX + 1), results.append)
    assert [type(result.error) for result in results] == [RequestTooLarge]
