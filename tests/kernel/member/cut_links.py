"""Cuts links of a PlainCluster, and checks who still gets its entries."""

from trimaran.api.messages import PutRequest

PUT = "/etcdserverpb.KV/Put"


def cut(cluster, pairs):
    """The first of each pair cannot dial the second."""
    ids = {(dialer.id, listener.id) for dialer, listener in pairs}
    cluster.lost = lambda sender, to, _: (sender, to) in ids
    for dialer, listener in pairs:
        dialer.member.link_down(listener.id)


def follows(cluster, peer):
    revision = cluster.call(cluster.leader, PUT, PutRequest(key=b"k")).header.revision
    cluster.run(1.0)
    return peer.member.has_leader and peer.member.store.revision == revision
