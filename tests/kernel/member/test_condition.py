"""A member's conditions: their transitions, and what each kind of request gets."""

from itertools import product

import pytest

from tests.kernel.member.plain import PlainMember
from tests.kernel.member.plain_cluster import PlainCluster
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.member.base.condition import ALLOWED, TRANSITIONS, Condition, Event, Use
from trimaran.member.duties.progress import NOTHING

OK, AWAY, STOPPED = "", errors.NoLeader.text, errors.Stopped.text
#: The events that lead to a condition; then the results of a serializable read, a read, a write and the member's own write.
EXPECTED = {
    Condition.SERVING: ("", OK, OK, OK, OK),
    Condition.BLOCKED: ("NO_COMMITS", OK, OK, OK, OK),
    Condition.LAGGING: ("DISK_LATE", OK, OK, OK, OK),
    Condition.STALLED: ("DISK_HUNG", OK, AWAY, AWAY, OK),
    Condition.FAILED: ("FAILURE", AWAY, AWAY, AWAY, AWAY),
    Condition.REPAIRING: ("FAILURE REPAIR", AWAY, AWAY, AWAY, AWAY),
    Condition.CATCHING_UP: ("FAILURE REPAIR NEW_STATE", AWAY, AWAY, AWAY, AWAY),
    Condition.STOPPED: ("STOP", OK, STOPPED, STOPPED, STOPPED),
    Condition.ABORTED: ("STOP FAILURE", AWAY, AWAY, AWAY, STOPPED),
}
ENDS = {Condition.STOPPED, Condition.ABORTED}


def brought_to(condition):
    plain = PlainMember()
    for event in EXPECTED[condition][0].split():
        plain.member.handle(Event[event])
    assert plain.member.condition is condition
    return plain


@pytest.mark.parametrize("condition", list(Condition))
def test_each_kind_of_request_gets_its_result(condition):
    plain, own = brought_to(condition), []
    calls = [
        plain.start("/etcdserverpb.KV/Range", pb.RangeRequest(key=b"k", serializable=True)),
        plain.start("/etcdserverpb.KV/Range", pb.RangeRequest(key=b"k")),
        plain.start("/etcdserverpb.KV/Put", pb.PutRequest(key=b"k")),
    ]
    plain.member.propose(*NOTHING, lambda outcome: own.append(outcome.error.text if outcome.error else OK))
    plain.settle()
    assert (*(call.status[1] for call in calls), *own) == EXPECTED[condition][1:]


@pytest.mark.parametrize(("before", "event"), list(product(Condition, Event)))
def test_no_event_skips_a_repair_or_revives_a_stopped_member(before, event):
    after = TRANSITIONS[before].get(event, before)
    gained = set(ALLOWED[after]) - set(ALLOWED[before])
    assert (after in ENDS) == (before in ENDS or event is Event.STOP)
    assert Use.STATE not in gained or (before, event) == (Condition.REPAIRING, Event.NEW_STATE)
    assert Use.CALL not in gained or (before, event) == (Condition.CATCHING_UP, Event.CAUGHT_UP)
    assert event is not Event.FAILURE or not ALLOWED[after]


def test_wait_for_the_next_condition_ends_only_with_a_change():
    member, seen = PlainMember().member, []
    member.next_condition(seen.append)
    member.handle(Event.PROGRESS)
    member.fail(OSError("first"))
    member.fail(OSError("second"))
    member.suspend()
    assert (seen, member.condition) == ([Condition.FAILED], Condition.REPAIRING)


@pytest.mark.parametrize(("is_third_down", "status"), [(False, OK), (True, errors.Unhealthy.text)])
@pytest.mark.parametrize("why", ["lagging", "just connected"])
def test_impaired_voter_is_removed_only_if_the_others_are_a_quorum(is_third_down, status, why):
    cluster = PlainCluster()
    cluster.run(6.0)
    impaired, third = cluster.followers
    if is_third_down:
        cluster.stop(third)
    if why == "lagging":
        impaired.member.handle(Event.DISK_LATE)
    else:
        cluster.leader.member.link_up(impaired.id)
    cluster.run(2.0)
    call = cluster.leader.start("/etcdserverpb.Cluster/MemberRemove", pb.MemberRemoveRequest(ID=impaired.id))
    cluster.finish([call])
    assert call.status[1] == status
