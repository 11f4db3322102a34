"""Only the member that has a request builds its response, even while the others have requests of their own."""

from tests.kernel.member.plain_cluster import PlainCluster
from trimaran.api import messages as pb

KV = "/etcdserverpb.KV/"


def test_other_members_skip_the_ranges_of_a_transaction():
    cluster = PlainCluster()
    asked, others = cluster.followers[0], (cluster.leader, cluster.followers[1])
    ranges = [pb.RequestOp(request_range=pb.RangeRequest(key=b"a", range_end=b"z"))] * 5
    for peer in others:
        peer.member.proposals.expect(0, lambda _: None)
    request = pb.TxnRequest(success=[*ranges, pb.RequestOp(request_put=pb.PutRequest(key=b"k"))])
    assert len(cluster.call(asked, KV + "Txn", request).responses) == 6
    cluster.run(1.0)
    assert [(peer.member.store.revision, peer.member.metrics.ranges) for peer in (asked, *others)] == [
        (2, 5),
        (2, 0),
        (2, 0),
    ]
