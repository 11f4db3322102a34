"""Calls of the Lock and Election services that fail, are cancelled or are repeated, on several members."""

from itertools import permutations

import pytest

from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran_testing.sim.script import scripted

OURS, FIRST, THEIRS = 1, 2, 3


class Name:
    """One lock or election."""

    def __init__(self, cluster, service):
        self.cluster, self.is_lock = cluster, service == "lock"
        self.leader = cluster.leader()
        self.follower, self.other = cluster.followers()
        for lease in (OURS, FIRST, THEIRS):
            cluster.rpc("Lease/LeaseGrant", pb.LeaseGrantRequest(ID=lease, TTL=3_600))

    def send(self, lease, through, **metadata):
        if self.is_lock:
            path, request = "/v3lockpb.Lock/Lock", pb.LockRequest(name=b"n", lease=lease)
        else:
            path, request = "/v3electionpb.Election/Campaign", pb.CampaignRequest(name=b"n", lease=lease, value=b"v")
        return self.cluster.send_rpc(path, request, through, **metadata)

    def ask(self, lease, through, **metadata):
        """Returns once the call holds the name, or waits for it."""
        call = self.send(lease, through, **metadata)
        self.cluster.run(0.2)
        return call

    def release(self, call, through):
        held = call.result()
        if self.is_lock:
            return self.cluster.send_rpc("/v3lockpb.Lock/Unlock", pb.UnlockRequest(key=held.key), through)
        return self.cluster.send_rpc("/v3electionpb.Election/Resign", pb.ResignRequest(leader=held.leader), through)

    def queue(self, after_s=1):
        """The leases of its keys, oldest first."""
        self.cluster.run(after_s)
        found = self.cluster.rpc("KV/Range", pb.RangeRequest(key=b"n/", range_end=b"n0"))
        return [kv.lease for kv in sorted(found.kvs, key=lambda kv: kv.create_revision)]

    def until_proposed(self, host):
        """Steps through the world more finely than `run_until`: a proposal is pending only briefly."""
        for _ in range(1_000):
            if host.member.proposals.pending:
                return
            self.cluster.run(0.00005)
        raise AssertionError("nothing is proposed")


@pytest.fixture(params=["lock", "election"])
def name(request):
    with scripted(members=3) as cluster:
        yield Name(cluster, request.param)


def test_call_that_is_cancelled_while_its_key_is_written_leaves_none(name):
    name.cluster.slow_disk(name.follower, 0.4, seconds=1)
    name.cluster.slow_disk(name.other, 0.4, seconds=1)
    calls = [name.send(OURS, host) for host in (name.leader, name.leader, name.follower)]
    name.cluster.run(0.1)
    assert not any(call.is_over for call in calls)
    for call in calls:
        call.cancel()
    assert name.queue(after_s=3) == []


@pytest.mark.parametrize("has_waited", [False, True])
def test_late_clean_up_does_not_delete_the_key_of_a_successful_retry(name, has_waited):
    first, abandoned = name.ask(FIRST, name.leader), name.ask(OURS, name.follower)
    name.cluster.pause(name.follower)
    abandoned.cancel()
    retry = name.ask(OURS, name.leader) if has_waited else None
    name.cluster.wait(name.release(first, name.leader))
    name.cluster.wait(retry or name.ask(OURS, name.leader))
    theirs = name.ask(THEIRS, name.leader)
    name.cluster.heal()
    assert name.queue() == [OURS, THEIRS]
    assert not theirs.is_over


@pytest.mark.parametrize("is_same_member", [False, True])
@pytest.mark.parametrize("steps", [*permutations(("creator", "finder", "release"))], ids="-".join)
def test_key_stays_exactly_if_one_of_two_concurrent_calls_succeeds(name, steps, is_same_member):
    first = name.ask(FIRST, name.leader)
    calls = {"creator": name.ask(OURS, name.follower)}
    calls["finder"] = name.ask(OURS, name.follower if is_same_member else name.other)
    for step in steps:
        if step == "release":
            name.release(first, name.leader)
        else:
            calls[step].cancel()
        name.cluster.run(0.2)
    winners = set(steps[steps.index("release") + 1 :])
    assert {role for role, call in calls.items() if call.responses} == winners
    assert name.queue() == ([OURS] if winners else [])


def test_cancelled_repetition_does_not_release_the_holder(name):
    name.cluster.wait(name.ask(OURS, name.leader))
    again = name.send(OURS, name.follower)
    name.until_proposed(name.follower)
    again.cancel()
    assert name.queue() == [OURS]


def test_late_release_does_not_delete_the_key_of_a_later_call(name):
    held = name.ask(OURS, name.leader)
    name.cluster.pause(name.follower)
    abandoned = name.release(held, name.follower)
    name.cluster.run(0.1)
    abandoned.cancel()
    name.cluster.wait(name.ask(OURS, name.leader))
    name.cluster.heal()
    assert name.queue() == [OURS]


def test_clean_up_is_repeated_until_its_member_reaches_the_others(name):
    name.ask(FIRST, name.leader)
    waiting = name.ask(OURS, name.follower)
    name.cluster.isolate(name.follower)
    name.cluster.run_until(lambda: not name.follower.member.has_leader)
    waiting.cancel()
    assert name.queue(after_s=20) == [FIRST, OURS]
    name.cluster.heal()
    assert name.queue(after_s=15) == [FIRST]


@pytest.mark.parametrize("fault", ["hang_disk", "isolate"])
def test_waiter_that_requires_a_leader_is_sent_away_by_a_member_that_cannot_serve_it(name, fault):
    first, waiting = name.ask(FIRST, name.leader), name.ask(OURS, name.follower, hasleader="true")
    getattr(name.cluster, fault)(name.follower)
    name.cluster.wait(name.release(first, name.leader))
    with pytest.raises(errors.NoLeader):
        name.cluster.wait(waiting)
    name.cluster.wait(name.ask(OURS, name.leader))
    name.cluster.heal()
    assert name.queue(after_s=15) == [OURS]


def test_member_that_repairs_itself_deletes_the_keys_of_its_waiters(name):
    name.ask(FIRST, name.leader)
    waiting = name.ask(OURS, name.follower)
    name.cluster.run(1)
    name.cluster.damage(name.follower, "record value")
    name.cluster.world.damage.read_everything()
    with pytest.raises(errors.ApiError):
        name.cluster.wait(waiting)
    name.cluster.wait_for_event(name.follower, "repair_finished")
    assert name.queue(after_s=15) == [FIRST]


def test_write_that_is_applied_after_its_timeout_leaves_no_key(name):
    name.cluster.hang_disk(name.follower)
    name.cluster.hang_disk(name.other)
    call = name.send(OURS, name.leader)
    with pytest.raises(errors.ApiError, match="timed out"):
        name.cluster.wait(call)
    name.cluster.heal()
    assert name.queue(after_s=15) == []
    assert name.cluster.rpc("KV/Range", pb.RangeRequest(key=b"n")).header.revision == 3  # created, and deleted


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_member_that_stops_deletes_the_keys_of_its_waiters(name, role):
    name.ask(FIRST, name.other)
    waiting = name.ask(OURS, getattr(name, role))
    name.cluster.stop(getattr(name, role))
    assert name.queue(after_s=3) == [FIRST]
    assert waiting.error is not None


@pytest.mark.parametrize("service", ["lock", "election"])
def test_delayed_release_does_not_delete_a_later_key_of_its_lease(service):
    with scripted(members=3) as cluster:
        name = Name(cluster, service)
        ours = name.ask(OURS, name.leader)
        name.release(ours, name.follower)
        while not name.follower.member.proposals.pending:  # it has read the key
            cluster.run(0.00002)
        cluster.fault("one way", name.follower, name.leader)
        cluster.run(0.1)
        cluster.wait(name.release(ours, name.leader))
        name.ask(OURS, name.leader)
        name.ask(THEIRS, name.leader)
        cluster.heal()
        assert name.queue(after_s=3) == [OURS, THEIRS]
