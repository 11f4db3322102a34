"""Followers that a commit does not need get their entries in batches, and nothing waits long for them."""

import pytest

from tests.kernel.raft.network import Cluster
from trimaran.raft import ConfChange, ConfChangeKind, ConfState, Message, MessageKind, Role


class Delaying(Cluster):
    """Member 1 leads. Messages that can wait are held until `release`, or until an urgent one takes them along.

    The members in `order` respond in that order; the others are paused.
    """

    def __init__(self, size, **options):
        super().__init__(size, **options)
        self.order = list(range(2, size + 1))
        self.held = {member: [] for member in self.order}
        self.elect(1)

    def exchange(self):
        """Returns the members to which entries were sent that can wait."""
        delayed, leader = set(), self.nodes[1]
        leader.settle()
        while leader.outbox:
            sent, leader.outbox = leader.outbox, []
            for message in sent:
                self.held[message.to].append(message)
            delayed |= {message.to for message in sent if message.entries and message.can_wait}
            for member in self.order:
                if not all(message.can_wait for message in self.held[member]):
                    self.release(member)
        return delayed

    def release(self, member):
        node = self.nodes[member]
        while self.held[member]:
            node.raft.step(self.held[member].pop(0))
        node.settle()
        while node.outbox:
            message = node.outbox.pop(0)
            self[message.to].step(message)
        self.nodes[1].settle()
        self.checker.state(self.nodes[1])

    def write(self, member=1, data=b"x"):
        self[member].propose([data])
        if member != 1:
            self.release(member)
        return self.exchange()

    @property
    def is_committed(self):
        return self[1].commit == self[1].last_index


@pytest.mark.parametrize(
    ("size", "conf", "order", "spare"),
    [
        (2, None, [2], set()),
        (3, None, [2, 3], {3}),
        (5, None, [2, 3, 4, 5], {4, 5}),
        (4, ConfState((1, 3, 4), learners=(2,)), [3, 4, 2], {2, 4}),
        (5, ConfState((1, 2, 3), voters_outgoing=(1, 4, 5)), [2, 4, 3, 5], {3, 5}),
    ],
)
def test_commits_do_not_wait_for_delayed_entries(size, conf, order, spare):
    cluster = Delaying(size, conf=conf)
    cluster.order = order
    cluster[1].tick()
    assert cluster.write() == set()
    for _ in range(3):
        assert cluster.write() == spare
        assert cluster.is_committed


def test_only_one_commit_waits_when_the_prompt_follower_pauses():
    cluster = Delaying(3)
    cluster.order = [3]
    assert cluster.write() == {3}
    assert not cluster.is_committed
    cluster.release(3)
    assert cluster.is_committed
    assert cluster.write() == {2}
    assert cluster.is_committed


def test_no_commit_waits_after_the_prompt_follower_is_reported_unreachable():
    cluster = Delaying(3)
    cluster.order = [3]
    cluster[1].report_unreachable(2)
    assert cluster.write() == set()
    assert cluster.is_committed


def test_faster_follower_is_found_although_a_write_is_in_flight_at_the_heartbeat():
    cluster = Delaying(3)
    cluster[1].propose([b"in flight"])
    cluster.nodes[1].settle()
    cluster[1].tick()
    cluster.exchange()
    cluster.order = [3, 2]
    assert cluster.write() == set()
    assert cluster.write() == {2}


@pytest.mark.parametrize("is_read", [False, True])
def test_follower_with_clients_is_not_delayed_until_the_next_heartbeat(is_read):
    cluster = Delaying(3)
    if is_read:
        cluster[3].read_index(b"read")
        cluster.release(3)
    else:
        assert cluster.write(3) == set()
    assert cluster.write() == set()
    cluster[1].tick()
    assert [cluster.write(), cluster.write()] == [set(), {3}]


@pytest.mark.parametrize(
    ("options", "size_bytes", "delayed"),
    [
        ({"inflight_messages_max": 1}, 1, 0),
        ({"inflight_messages_max": 6}, 1, 3),
        ({"inflight_bytes_max": 400}, 100, 2),
        ({}, 100_000, 2),
        ({}, 300_000, 0),
    ],
)
def test_batch_is_sent_before_it_fills_the_window_or_becomes_large(options, size_bytes, delayed):
    cluster = Delaying(3, **options)
    assert [cluster.write(data=bytes(size_bytes)) for _ in range(delayed + 1)] == [{3}] * delayed + [set()]
    assert cluster[3].last_index == cluster[1].last_index


def test_transfer_to_a_spare_follower_does_not_wait():
    cluster = Delaying(3)
    assert cluster.write() == {3}
    cluster[1].transfer_leader(3)
    cluster.exchange()
    assert cluster[3].term == 2


def test_configuration_change_does_not_wait():
    cluster = Delaying(3)
    cluster[1].propose_conf_change(ConfChange(((ConfChangeKind.REMOVE, 2),)))
    assert cluster.exchange() == set()
    assert cluster.write() == set()
    assert cluster.is_committed


@pytest.mark.parametrize("seed", range(20))
def test_election_follows_the_first_timeout_even_if_it_is_that_of_the_spare_follower(seed):
    cluster = Delaying(3, seed=seed)
    assert cluster.write() == {3}
    cluster.cut = {1}
    cluster.tick(min(cluster[2]._timeout_ticks, cluster[3]._timeout_ticks) + 1, 2, 3)
    assert cluster[2].role is Role.LEADER


@pytest.mark.parametrize("check_quorum", [False, True])
def test_refused_pre_vote_does_not_shorten_the_timeout_while_the_leader_is_heard(check_quorum):
    cluster = Delaying(3, check_quorum=check_quorum)
    timeout_ticks = cluster[2]._timeout_ticks
    cluster[2].step(Message(MessageKind.PRE_VOTE, to=2, sender=3, term=2))
    assert cluster[2]._timeout_ticks == timeout_ticks
