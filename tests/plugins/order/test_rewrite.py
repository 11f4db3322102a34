"""A defragmentation over a wrapped shared log."""

from unittest.mock import Mock

from tests.kernel.member.plain import PlainMember
from trimaran.api import errors
from trimaran_server.shared_log.exchange import SharedExchange


def test_failed_proposal_fails_the_defragmentation():
    member, order, work = PlainMember().member, Mock(snapshot_requested=False), Mock()
    SharedExchange(Mock(member=member), order, work)
    member.stop(errors.Stopped())
    results = []
    work.defragment(results.append)
    assert [type(each) for each in results] == [errors.Stopped]
    assert not order.snapshot_requested
