"""Single rules of applying entries, which the comparison with the model checks only at random."""

from __future__ import annotations

import pytest

from tests.kernel.state.world import World
from trimaran.api import messages as pb
from trimaran.state.entry import Kind, encode_expiry


def test_a_put_returns_the_previous_value_on_request() -> None:
    world = World()
    world.put(b"k", b"old")
    response = world.ask(pb.PutRequest(key=b"k", value=b"new", prev_kv=True), pb.PutResponse)
    assert (response.prev_kv.key, response.prev_kv.value) == (b"k", b"old")


@pytest.mark.parametrize("answered", [True, False], ids=["proposer", "other member"])
def test_a_range_is_deleted_whether_or_not_a_client_waits(answered: bool) -> None:
    world = World()
    for key in (b"a", b"b", b"c"):
        world.put(key)
    world.send(pb.DeleteRangeRequest(key=b"a", range_end=b"c"), answered=answered)
    left = world.ask(pb.DeleteRangeRequest(key=b"a", range_end=b"z", prev_kv=True), pb.DeleteRangeResponse)
    assert [kv.key for kv in left.prev_kvs] == [b"c"]


def test_a_comparison_sees_the_state_when_its_transaction_is_applied() -> None:
    world = World()
    absent = pb.Compare(key=b"k", target=pb.Compare.VERSION, result=pb.Compare.EQUAL, version=0)
    create = pb.TxnRequest(compare=[absent], success=[pb.RequestOp(request_put=pb.PutRequest(key=b"k"))])
    assert [world.ask(create, pb.TxnResponse).succeeded for _ in range(2)] == [True, False]


def test_an_expiry_decided_in_an_earlier_term_is_ignored() -> None:
    """etcd issue 15247: that leader may have been paused while the client renewed the lease with its successor."""
    world = World()
    world.grant(1)
    world.term = 2
    world.log(Kind.LEASE_EXPIRE, encode_expiry(1, [1]))
    assert 1 in world.machine.lessor
    world.log(Kind.LEASE_EXPIRE, encode_expiry(2, [1]))
    assert 1 not in world.machine.lessor
