"""A test for each rule of the Raft paper and thesis, and for the rules that trimaran adds."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from tests.kernel.raft.network import Cluster, Node, single
from trimaran.order import LogDivergedError, LogLostError
from trimaran.raft import (
    ConfChange,
    ConfChangeError,
    ConfChangeKind,
    ConfChangePending,
    Config,
    ConfState,
    Entry,
    EntryKind,
    HardState,
    LeaderUnknown,
    Message,
    MessageKind,
    ProposalDropped,
    ProtocolError,
    Raft,
    Role,
    SnapshotMeta,
    TransferRefused,
)
from trimaran.raft.log import Log

THREE = ConfState((1, 2, 3))
PLAIN: dict[str, Any] = {"pre_vote": False, "check_quorum": False}
K = MessageKind


def entries(*terms: int, start: int = 1) -> list[Entry]:
    return [Entry(term, start + at, EntryKind.NORMAL, b"%d" % term) for at, term in enumerate(terms)]


class Fixed:
    """Makes the election timeout election_ticks + `number`."""

    def __init__(self, number: int = 0) -> None:
        self.number = number
        self.asked: list[int] = []

    def randrange(self, stop: int, /) -> int:
        self.asked.append(stop)
        return self.number


def member(
    *terms: int,
    term: int = 1,
    vote: int = 0,
    commit: int = 0,
    conf: ConfState = THREE,
    log_start: tuple[int, int] = (0, 0),
    applied: int = 0,
    random: Fixed | None = None,
    **options: Any,
) -> Raft:
    """Member 1 with a durable log; `terms` are the terms of its entries."""
    return Raft(
        Config(1, **{**PLAIN, **options}),
        hard_state=HardState(term, vote, commit),
        log_start=log_start,
        entries=entries(*terms, start=log_start[0] + 1),
        conf=conf,
        applied=applied,
        random=random or Fixed(),
    )


def out(raft: Raft, *, durable: bool = True) -> list[Message]:
    """All messages that the member sends now. Writes finish at once; entries are reported as applied, but are not."""
    sent = []
    while raft.has_ready():
        ready = raft.ready()
        sent += ready.messages
        if ready.must_sync and durable:
            raft.persisted(ready.number)
            sent += ready.messages_after_persist
        if ready.committed:
            raft.applied_to(ready.committed[-1].index)
    return sent


def leader(*terms: int, **options: Any) -> Raft:
    """Member 1 as the leader of term 2 (its log ends with the term's no-op), in contact with member 2."""
    raft = member(*terms, **options)
    raft.campaign()
    out(raft)
    raft.step(Message(K.VOTE_RESPONSE, to=1, sender=2, term=raft.term))
    assert role(raft) is Role.LEADER
    out(raft)
    return raft


def role(raft: Raft) -> Role:
    """The current role; without this function mypy assumes that a role, once compared, never changes."""
    return raft.role


def answer(raft: Raft, sender: int, index: int) -> None:
    raft.step(Message(K.APPEND_RESPONSE, to=1, sender=sender, term=raft.term, index=index))


def test_a_newer_term_makes_any_role_a_follower() -> None:
    """Paper 5.1: a member that sees a newer term adopts it and becomes a follower."""
    candidate = member()
    candidate.campaign()
    for raft in (member(), candidate, leader()):
        raft.step(Message(K.APPEND, to=1, sender=2, term=9))
        assert (raft.term, raft.role, raft.leader, raft.vote) == (9, Role.FOLLOWER, 2, 0)


def test_a_message_of_an_older_term_changes_nothing() -> None:
    """Paper 5.1: a request with a stale term is rejected."""
    raft = member(1, term=3)
    raft.step(Message(K.APPEND, to=1, sender=2, term=2, index=1, log_term=1, entries=entries(2, start=2)))
    raft.step(Message(K.VOTE, to=1, sender=2, term=2, index=9, log_term=9))
    assert (raft.last_index, raft.term, raft.vote, raft.leader) == (1, 3, 0, 0)
    assert not raft.has_ready()


def test_a_follower_starts_an_election_after_its_timeout() -> None:
    """Paper 5.2: term + 1, a vote for itself, and requests to all others."""
    raft = member(1, 1, random=Fixed(3))
    for _ in range(12):
        raft.tick()
    assert role(raft) is Role.FOLLOWER
    raft.tick()
    assert (raft.role, raft.term, raft.vote) == (Role.CANDIDATE, 2, 1)
    assert [(m.kind, m.to, m.term, m.index, m.log_term) for m in out(raft)] == [(K.VOTE, to, 2, 2, 1) for to in (2, 3)]


def test_each_election_draws_a_new_timeout_between_one_and_two_times_the_configured_one() -> None:
    """Paper 5.2: randomised timeouts, so that split votes are rare."""
    random = Fixed()
    raft = member(random=random)
    for _ in range(3):
        raft.campaign()
    assert random.asked == [10] * 4


@pytest.mark.parametrize(
    ("granted", "refused", "outcome"),
    [
        ((2,), (), Role.LEADER),
        ((), (2,), Role.CANDIDATE),
        ((), (2, 3), Role.FOLLOWER),
        ((3,), (2,), Role.LEADER),
        ((2, 4), (), Role.LEADER),
        ((4, 5), (), Role.CANDIDATE),
    ],
)
def test_a_majority_of_the_voters_decides(granted: tuple[int, ...], refused: tuple[int, ...], outcome: Role) -> None:
    """Paper 5.2: a candidate wins with votes from a majority of the full cluster; votes of non-members do not count."""
    raft = member()
    raft.campaign()
    out(raft)
    for voter in refused:
        raft.step(Message(K.VOTE_RESPONSE, to=1, sender=voter, term=2, reject=True))
    for voter in granted:
        raft.step(Message(K.VOTE_RESPONSE, to=1, sender=voter, term=2))
    assert role(raft) is outcome


def test_a_repeated_vote_counts_once() -> None:
    """Paper 5.2; a network may repeat messages."""
    raft = member(conf=ConfState((1, 2, 3, 4, 5)))
    raft.campaign()
    out(raft)
    for _ in range(3):
        raft.step(Message(K.VOTE_RESPONSE, to=1, sender=2, term=2))
    assert role(raft) is Role.CANDIDATE


def test_a_candidate_does_not_count_its_own_vote_before_it_is_durable() -> None:
    """Paper 5.2, figure 2: votedFor is persistent; a forgotten vote could give one term two leaders."""
    raft = member()
    raft.campaign()
    ready = raft.ready()
    assert ready.hard_state == HardState(2, 1, 0)
    raft.step(Message(K.VOTE_RESPONSE, to=1, sender=2, term=2))
    assert role(raft) is Role.CANDIDATE
    raft.persisted(ready.number)
    assert role(raft) is Role.LEADER


def test_a_vote_request_waits_for_the_log_it_names_to_be_durable() -> None:
    """Members vote for the log that the request names; a crash could lose its end, and the votes would still count."""
    raft = member(1)
    raft.step(Message(K.APPEND, to=1, sender=2, term=1, index=1, log_term=1, entries=entries(1, start=2)))
    raft.step_down()
    raft.campaign()
    ready = raft.ready()
    assert ready.messages == []
    assert [m.kind for m in ready.messages_after_persist] == [K.APPEND_RESPONSE, K.VOTE, K.VOTE]


def test_refused_votes_do_not_postpone_an_election() -> None:
    """Figure 2: only a leader's message or a granted vote does."""
    raft = member(1, 1)
    for term in range(2, 100):
        raft.step(Message(K.VOTE, to=1, sender=2, term=term, index=1, log_term=1))
        raft.tick()
        if role(raft) is not Role.FOLLOWER:
            break
    assert role(raft) is Role.CANDIDATE


def test_a_pre_vote_request_does_not_wait_for_the_disk() -> None:
    """Thesis 9.6: a pre-vote request is no promise."""
    raft = member(pre_vote=True)
    raft.campaign()
    ready = raft.ready()
    assert [m.kind for m in ready.messages] == [K.PRE_VOTE, K.PRE_VOTE]
    assert not ready.must_sync
    assert raft.term == 1


def test_one_vote_a_term_first_come_first_served() -> None:
    """Paper 5.2."""
    raft = member()
    for candidate in (2, 3, 2):
        raft.step(Message(K.VOTE, to=1, sender=candidate, term=2))
    assert [(m.to, m.reject) for m in out(raft)] == [(2, False), (3, True), (2, False)]


@pytest.mark.parametrize("known_term", [1, 2])
def test_a_vote_is_written_before_it_leaves(known_term: int) -> None:
    """Paper figure 2: persistent state is updated before the response, whether the term is new or not."""
    raft = member(term=known_term)
    raft.step(Message(K.VOTE, to=1, sender=2, term=2))
    ready = raft.ready()
    assert ready.hard_state == HardState(2, 2, 0)
    assert ready.messages == []
    assert [m.kind for m in ready.messages_after_persist] == [K.VOTE_RESPONSE]


@pytest.mark.parametrize(
    ("mine", "term", "index", "granted"),
    [
        ((1,), 1, 1, True),
        ((1,), 1, 2, True),
        ((1, 1), 1, 1, False),
        ((1, 1), 2, 1, True),
        ((1, 2), 1, 9, False),
        ((), 0, 0, True),
    ],
)
def test_vote_is_granted_only_to_an_up_to_date_log(mine: tuple[int, ...], term: int, index: int, granted: bool) -> None:
    """Paper 5.4.1: later last term, or the same one and at least as long."""
    raft = member(*mine, term=2)
    raft.step(Message(K.VOTE, to=1, sender=2, term=3, index=index, log_term=term))
    assert [m.reject for m in out(raft)] == [not granted]


def test_a_new_leader_appends_an_empty_entry_of_its_term() -> None:
    """Paper 8: only by committing this entry does a new leader learn which entries are committed."""
    raft = member(1)
    raft.campaign()
    out(raft)
    raft.step(Message(K.VOTE_RESPONSE, to=1, sender=3, term=2))
    ready = raft.ready()
    assert ready.entries == [Entry(2, 2, EntryKind.NORMAL, b"")]
    assert [(m.kind, m.to, m.index, m.log_term) for m in ready.messages] == [(K.APPEND, 2, 1, 1), (K.APPEND, 3, 1, 1)]


def test_a_leader_sends_heartbeats_each_interval() -> None:
    """Paper 5.2."""
    raft = leader(heartbeat_ticks=2)
    raft.tick()
    assert out(raft) == []
    raft.tick()
    assert [(m.kind, m.to) for m in out(raft)] == [(K.HEARTBEAT, 2), (K.HEARTBEAT, 3)]


def test_a_heartbeat_commits_no_more_than_the_follower_is_known_to_hold() -> None:
    """Paper 5.3: commitment beyond the matching prefix could cover entries that will be replaced."""
    raft = leader(1)
    answer(raft, 2, 2)
    out(raft)
    raft.tick()
    assert [(m.to, m.commit) for m in out(raft) if m.kind is K.HEARTBEAT] == [(2, 2), (3, 0)]


def test_a_candidate_follows_a_leader_of_its_term() -> None:
    """Paper 5.2."""
    raft = member()
    raft.campaign()
    raft.step(Message(K.HEARTBEAT, to=1, sender=2, term=2))
    assert (raft.role, raft.leader, raft.vote) == (Role.FOLLOWER, 2, 1)


def test_an_entry_is_committed_once_a_majority_holds_it() -> None:
    """Paper 5.3: all entries before it are then committed, too."""
    raft = leader(1)
    raft.propose([b"a", b"b"])
    out(raft)
    assert raft.commit == 0
    answer(raft, 3, 4)
    assert raft.commit == 4


def test_a_leader_counts_itself_only_once_its_entries_are_durable() -> None:
    """Thesis 10.2.1: the leader may replicate while it writes, but counts itself only after its own write."""
    raft = leader(1)
    answer(raft, 2, 2)
    raft.propose([b"a"])
    ready = raft.ready()
    answer(raft, 2, 3)
    assert raft.commit == 2
    raft.persisted(ready.number)
    assert raft.commit == 3


def test_a_leader_may_commit_before_its_own_write_is_done_and_applies_after_it() -> None:
    """Thesis 10.2.1: a majority without the leader can commit; but a member applies only what its own disk has."""
    raft = leader(1)
    answer(raft, 2, 2)
    out(raft)
    raft.propose([b"a"])
    ready = raft.ready()
    answer(raft, 2, 3)
    answer(raft, 3, 3)
    assert raft.commit == 3
    assert raft.ready().committed == []
    raft.persisted(ready.number)
    assert [entry.index for entry in raft.ready().committed] == [3]


def test_entries_of_earlier_terms_are_not_committed_by_counting() -> None:
    """Paper 5.4.2, figure 8: such an entry can still be replaced although a majority holds it."""
    raft = member(1, 2, term=3)
    raft.campaign()
    out(raft)
    raft.step(Message(K.VOTE_RESPONSE, to=1, sender=2, term=4))
    answer(raft, 2, 2)
    out(raft)
    assert raft.commit == 0
    answer(raft, 2, 3)
    assert raft.commit == 3


@pytest.mark.parametrize(
    ("log", "index", "term", "matches"),
    [((1, 2), 2, 2, True), ((1, 2), 0, 0, True), ((1, 2), 2, 1, False), ((1, 2), 3, 2, False), ((), 1, 1, False)],
)
def test_an_append_is_refused_unless_the_entry_before_it_matches(
    log: tuple[int, ...], index: int, term: int, matches: bool
) -> None:
    """Paper 5.3: the consistency check."""
    raft = member(*log, term=2)
    raft.step(Message(K.APPEND, to=1, sender=2, term=2, index=index, log_term=term))
    assert [m.reject for m in out(raft)] == [not matches]


@pytest.mark.parametrize(
    ("index", "log_term", "new", "result"),
    [
        (2, 2, (), (1, 2, 2)),
        (0, 0, (1, 2), (1, 2, 2)),
        (1, 1, (3,), (1, 3)),
        (0, 0, (1, 2, 2, 3), (1, 2, 2, 3)),
        (3, 2, (3, 3), (1, 2, 2, 3, 3)),
    ],
)
def test_a_follower_replaces_what_contradicts_and_keeps_the_rest(
    index: int, log_term: int, new: tuple[int, ...], result: tuple[int, ...]
) -> None:
    """Paper 5.3, figure 2: a late, shorter append cuts nothing off."""
    raft = member(1, 2, 2, term=3)
    raft.step(
        Message(
            K.APPEND, to=1, sender=2, term=3, index=index, log_term=log_term, entries=entries(*new, start=index + 1)
        )
    )
    assert tuple(raft.term_at(at) for at in range(1, raft.last_index + 1)) == result


def test_a_follower_commits_no_further_than_the_message_reaches() -> None:
    """Paper figure 2: min(leaderCommit, index of last new entry); later entries here may differ from the leader's."""
    raft = member(1, 1, 1, term=2)
    raft.step(Message(K.APPEND, to=1, sender=2, term=2, index=1, log_term=1, commit=3))
    assert raft.commit == 1


def test_rejected_append_backs_up_one_term_per_step() -> None:
    """Paper 5.3, last paragraphs: conflicts are skipped by term, not by entry."""
    raft = leader(*[1] * 3, *[4] * 5, term=4)  # leads term 5
    # The follower has entries 1..3 of term 1 and then twenty of term 2.
    follower = Node(single(2, conf=THREE).disk, Config(2), Random(0))
    follower.disk.entries, follower.disk.hard_state = entries(*[1] * 3, *[2] * 20), HardState(4, 0, 0)
    follower.start()
    probes = 0
    raft.step(Message(K.HEARTBEAT_RESPONSE, to=1, sender=2, term=raft.term))
    raft.tick()
    raft.step(Message(K.HEARTBEAT_RESPONSE, to=1, sender=2, term=raft.term))
    for _ in range(10):
        for message in out(raft):
            if message.to == 2:
                probes += message.kind is K.APPEND
                follower.raft.step(message)
        follower.settle()
        for message in follower.outbox:
            raft.step(message)
        follower.outbox.clear()
    assert follower.raft.last_index == raft.last_index
    assert probes <= 4


def test_append_response_waits_for_its_entries_and_earlier_writes() -> None:
    """Paper figure 2: log[] is persistent. This holds also for entries that an earlier Ready is still writing."""
    raft = member()
    append = Message(K.APPEND, to=1, sender=2, term=1, entries=entries(1, 1))
    raft.step(append)
    first = raft.ready()
    assert [m.index for m in first.messages_after_persist] == [2]
    raft.step(append)
    second = raft.ready()
    assert (second.messages, list(second.messages_after_persist), second.must_sync) == ([], [], False)
    assert not raft.has_ready()
    raft.persisted(first.number)
    assert [m.index for m in raft.ready().messages] == [2]


def test_an_old_writes_report_does_not_cover_entries_that_replaced_its_own() -> None:
    """An entry comes, is replaced, and comes again during the writes: the first write's report does not cover it."""
    raft = member(1, term=1)
    raft.step(Message(K.APPEND, to=1, sender=2, term=1, index=1, log_term=1, entries=entries(1, start=2)))
    first = raft.ready()
    raft.step(Message(K.APPEND, to=1, sender=3, term=2, index=1, log_term=1, entries=entries(2, start=2)))
    second = raft.ready()
    raft.step(Message(K.APPEND, to=1, sender=2, term=3, index=1, log_term=1, entries=entries(1, start=2), commit=2))
    third = raft.ready()
    raft.persisted(first.number)
    assert raft.durable_index == 1
    raft.persisted(second.number)
    assert raft.durable_index == 1
    assert third.committed == entries(1)
    assert not raft.has_ready()
    raft.persisted(third.number)
    assert raft.durable_index == 2


def test_entries_are_never_durable_without_the_commit_index_that_came_with_them() -> None:
    """This makes it safe to change the configuration at apply, even if the member crashes (membership.py)."""
    raft = member(1)
    raft.step(Message(K.APPEND, to=1, sender=2, term=1, index=1, log_term=1, entries=entries(1, start=2), commit=1))
    ready = raft.ready()
    assert (ready.entries, ready.hard_state) == (entries(1, start=2), HardState(1, 0, 1))


def test_a_commit_index_that_moves_alone_asks_for_no_write() -> None:
    """After a restart the member can learn it again (paper figure 2: commitIndex is volatile)."""
    raft = member(1)
    raft.step(Message(K.APPEND, to=1, sender=2, term=1, index=1, log_term=1, commit=1))
    ready = raft.ready()
    assert (ready.must_sync, ready.hard_state, ready.committed) == (False, None, entries(1))


def test_a_restart_takes_what_was_applied_as_committed() -> None:
    """The hard state may be older than the commit; but the state store contains only committed entries."""
    raft = member(1, 1, commit=0, applied=2)
    assert (raft.commit, raft.applied) == (2, 2)


@pytest.mark.parametrize(
    "broken", [{"commit": 3}, {"applied": 3}, {"term": 0}, {"log_start": (5, 1), "applied": 4}], ids=str
)
def test_a_member_that_lost_something_does_not_start(broken: dict[str, Any]) -> None:
    """A member that has lost log entries must not vote."""
    with pytest.raises(ValueError, match=r"log|index"):
        member(1, 1, **broken)


def test_a_member_in_touch_with_its_leader_ignores_candidates() -> None:
    """Thesis 4.2.3, 6.2: neither term nor vote change; a transfer is exempt (3.10)."""
    raft = member(check_quorum=True)
    raft.step(Message(K.HEARTBEAT, to=1, sender=2, term=1))
    out(raft)
    raft.step(Message(K.VOTE, to=1, sender=3, term=5))
    raft.step(Message(K.PRE_VOTE, to=1, sender=3, term=5))
    assert out(raft) == []
    assert raft.term == 1
    raft.step(Message(K.VOTE, to=1, sender=3, term=5, transfer=True))
    assert raft.term == 5


def test_a_leader_without_a_quorum_steps_down() -> None:
    """Thesis 6.2: within an election timeout the leader notices that no member answers."""
    raft = leader(check_quorum=True)
    for _ in range(10):
        raft.tick()
        raft.step(Message(K.HEARTBEAT_RESPONSE, to=1, sender=2, term=2))
    assert role(raft) is Role.LEADER
    for _ in range(20):
        raft.tick()
    assert role(raft) is Role.FOLLOWER


def test_a_pre_vote_changes_nobodys_term_or_vote() -> None:
    """Thesis 9.6."""
    raft = member(1)
    raft.step(Message(K.PRE_VOTE, to=1, sender=2, term=2, index=1, log_term=1))
    raft.step(Message(K.PRE_VOTE, to=1, sender=3, term=2, index=1, log_term=1))
    assert [(m.to, m.term, m.reject) for m in out(raft)] == [(2, 2, False), (3, 2, False)]
    assert (raft.term, raft.vote) == (1, 0)


def test_a_stale_pre_candidate_and_a_stale_leader_learn_the_term() -> None:
    """With pre-vote or check-quorum they can learn it only from this response (etcd-io/raft)."""
    raft = member(term=5, pre_vote=True)
    raft.step(Message(K.PRE_VOTE, to=1, sender=2, term=3))
    raft.step(Message(K.HEARTBEAT, to=1, sender=3, term=3))
    assert [(m.kind, m.to, m.term) for m in out(raft)] == [(K.PRE_VOTE_RESPONSE, 2, 5), (K.APPEND_RESPONSE, 3, 5)]


def test_a_read_waits_for_the_first_commit_of_the_term_and_a_round_that_began_after_it() -> None:
    """Thesis 6.4; etcd 7331 (stale read by a new leader), 11483 (read dropped by a new leader)."""
    raft = leader(1)
    raft.read_index(b"r")
    raft.tick()
    assert all(m.index == 0 for m in out(raft) if m.kind is K.HEARTBEAT)
    answer(raft, 2, 2)
    rounds = [m.index for m in out(raft) if m.kind is K.HEARTBEAT]
    assert rounds == [1, 1]
    # An answer to the heartbeat before does not confirm it.
    raft.step(Message(K.HEARTBEAT_RESPONSE, to=1, sender=2, term=2, index=0))
    assert raft.ready().reads == []
    raft.step(Message(K.HEARTBEAT_RESPONSE, to=1, sender=2, term=2, index=1))
    assert raft.ready().reads == [(2, b"r")]


def test_reads_of_a_lost_leadership_are_handed_back() -> None:
    """etcd 11483: no read is dropped silently; a follower gets a refusal for its read."""
    raft = leader(1)
    raft.read_index(b"mine")
    raft.step(Message(K.READ_INDEX, to=1, sender=2, context=b"theirs"))
    raft.step_down()
    ready = raft.ready()
    assert ready.reads_dropped == [b"mine"]
    assert [(m.kind, m.to, m.context, m.reject) for m in ready.messages] == [
        (K.READ_INDEX_RESPONSE, 2, b"theirs", True)
    ]


def test_a_sole_voter_answers_reads_at_once() -> None:
    """Thesis 6.4: it is its own quorum, once it has committed an entry in its term."""
    node = single()
    node.raft.campaign()
    node.settle()
    node.raft.read_index(b"r")
    assert node.raft.ready().reads == [(1, b"r")]


def test_a_transfer_refuses_learners_and_strangers_and_drops_proposals() -> None:
    """Thesis 3.10."""
    raft = leader(1, conf=ConfState((1, 2), (3,)))
    for stranger in (3, 9):
        with pytest.raises(TransferRefused):
            raft.transfer_leader(stranger)
    raft.transfer_leader(2)
    with pytest.raises(ProposalDropped):
        raft.propose([b"a"])


@pytest.mark.parametrize("conf", [THREE, ConfState((2, 3), (1,))], ids=["voter", "learner"])
def test_forwarded_proposals_wait_at_most_one_election_timeout(conf: ConfState) -> None:
    """Their clients give up, and a write must not take effect long after that."""
    for ticks, sent in ((0, [b"a"]), (100, [])):
        raft = member(conf=conf)
        raft.step(Message(K.PROPOSE, to=1, sender=3, entries=[Entry(0, 1, EntryKind.NORMAL, b"a")]))
        for _ in range(ticks):
            raft.tick()
        raft.step(Message(K.HEARTBEAT, to=1, sender=2, term=raft.term + 1))
        assert [m.entries[0].data for m in out(raft) if m.kind is K.PROPOSE and m.to == 2] == sent


def test_timeout_now_counts_only_from_the_leader() -> None:
    """Thesis 3.10: from any other member, the message could start an election while the leader is alive."""
    raft = member(check_quorum=True, pre_vote=True)
    raft.step(Message(K.HEARTBEAT, to=1, sender=2, term=1))
    raft.step(Message(K.TIMEOUT_NOW, to=1, sender=3, term=1))
    assert role(raft) is Role.FOLLOWER
    raft.step(Message(K.TIMEOUT_NOW, to=1, sender=2, term=1))
    assert (raft.role, raft.term) == (Role.CANDIDATE, 2)
    assert all(m.transfer for m in out(raft) if m.kind is K.VOTE)


def test_no_configuration_change_before_an_entry_of_the_term_is_applied() -> None:
    """RaftDev 2015, "bug in single-server membership changes"."""
    raft = leader(1)
    change = ConfChange(((ConfChangeKind.ADD_VOTER, 4),))
    with pytest.raises(ConfChangePending):
        raft.propose_conf_change(change)
    answer(raft, 2, 2)
    out(raft)
    raft.propose_conf_change(change)
    with pytest.raises(ConfChangePending):
        raft.propose_conf_change(change)


def test_nobody_campaigns_with_a_committed_configuration_change_to_apply() -> None:
    """membership.py: the member would be elected with a configuration that may be two changes old."""
    change = Entry(1, 1, EntryKind.CONFIG, ConfChange(((ConfChangeKind.ADD_VOTER, 4),)).encode())
    raft = Raft(
        Config(1),
        hard_state=HardState(1, 0, 1),
        log_start=(0, 0),
        entries=[change],
        conf=THREE,
        applied=0,
        random=Fixed(),
    )
    raft.campaign()
    assert role(raft) is Role.FOLLOWER
    raft.ready()
    raft.apply_conf_change(ConfChange.decode(change.data))
    raft.applied_to(1)
    raft.campaign()
    assert role(raft) is Role.PRE_CANDIDATE


def test_a_change_that_removes_every_voter_is_refused_where_it_is_proposed_and_where_it_is_applied() -> None:
    """A configuration without voters could never change again."""
    node = single()
    node.raft.campaign()
    node.settle()
    change = ConfChange(((ConfChangeKind.REMOVE, 1),))
    with pytest.raises(ConfChangeError):
        node.raft.propose_conf_change(change)
    with pytest.raises(ConfChangeError):
        node.raft.apply_conf_change(change)
    assert node.raft.conf == ConfState((1,))


def test_learners_neither_count_nor_campaign_but_vote_when_asked() -> None:
    """Thesis 4.2.1; the learner may already be a voter by a change that it has not applied yet (etcd-io/raft)."""
    raft = leader(1, conf=ConfState((1, 2), (3,)))
    answer(raft, 3, 2)
    assert raft.commit == 0
    learner = member(conf=ConfState((2, 3), (1,)))
    for _ in range(100):
        learner.tick()
    learner.campaign()
    assert learner.role is Role.FOLLOWER
    learner.step(Message(K.VOTE, to=1, sender=2, term=2))
    assert [m.reject for m in out(learner)] == [False]


def test_a_joining_member_without_a_configuration_applies_no_entries() -> None:
    """The changes in the log build on a configuration that the member lacks: it asks for a snapshot instead."""
    raft = member(conf=ConfState())
    raft.step(Message(K.APPEND, to=1, sender=2, term=1, entries=entries(1), commit=1))
    assert [(m.reject, m.needs_snapshot) for m in out(raft)] == [(True, True)]
    assert (raft.last_index, raft.commit) == (0, 0)


def test_a_snapshot_replaces_the_log_and_the_configuration() -> None:
    """Paper 7."""
    raft = member(1, 1, term=2)
    meta = SnapshotMeta(9, 2, ConfState((1, 2, 4)))
    raft.step(Message(K.SNAPSHOT, to=1, sender=2, term=2, snapshot=meta))
    ready = raft.ready()
    assert ready.snapshot == meta
    assert ready.hard_state == HardState(2, 0, 9)
    assert [m.index for m in ready.messages_after_persist] == [9]
    assert not raft.promotable
    raft.persisted(ready.number)
    assert (raft.applied, raft.commit, raft.first_index, raft.conf) == (9, 9, 10, meta.conf)


def test_snapshot_of_existing_entries_truncates_nothing() -> None:
    """Paper 7: a repeated snapshot covers only the beginning of the log; the entries after it are kept."""
    raft = member(1, 1, 1, term=1)
    raft.step(Message(K.SNAPSHOT, to=1, sender=2, term=1, snapshot=SnapshotMeta(2, 1, THREE)))
    ready = raft.ready()
    assert (ready.snapshot, raft.last_index, raft.commit) == (None, 3, 2)


def test_a_second_snapshot_replaces_one_that_is_being_installed() -> None:
    """etcd 18055: two snapshots in quick succession."""
    raft = member(term=1)
    old, new = SnapshotMeta(5, 1, THREE), SnapshotMeta(8, 1, ConfState((1, 2)))
    raft.step(Message(K.SNAPSHOT, to=1, sender=2, term=1, snapshot=old))
    first = raft.ready()
    raft.step(Message(K.SNAPSHOT, to=1, sender=2, term=1, snapshot=new))
    second = raft.ready()
    raft.snapshot_installed(old)
    raft.persisted(first.number)
    assert raft.applied == 0
    raft.snapshot_installed(new)
    raft.persisted(second.number)
    assert (raft.applied, raft.durable_index, raft.conf) == (8, 8, new.conf)


@pytest.mark.parametrize(
    "message",
    [
        Message(K.HEARTBEAT, to=1, sender=2, term=1, commit=9),
        Message(K.APPEND, to=1, sender=2, term=1, index=2, log_term=1, entries=entries(1, start=4)),
        Message(K.APPEND, to=1, sender=2, term=1, index=2, log_term=1, entries=entries(9, start=3)),
        Message(K.APPEND, to=1, sender=3, term=1, index=2, log_term=1),
        Message(K.SNAPSHOT, to=1, sender=2, term=1),
        Message(K.VOTE, to=1, sender=2),
        Message(K.VOTE, to=2, sender=3, term=2),
        Message(K.VOTE, to=1, sender=1, term=2),
    ],
    ids=repr,
)
def test_invalid_message_is_a_protocol_error_and_changes_nothing(message: Message) -> None:
    """An invalid message from a peer raises another error than wrong use of the API."""
    raft = member(1, 1, commit=2, applied=2)
    raft.step(Message(K.HEARTBEAT, to=1, sender=2, term=1))  # so 2 leads, and 3 cannot
    before = raft.status()
    with pytest.raises(ProtocolError):
        raft.step(message)
    assert raft.status() == before


def test_leader_refuses_a_response_about_entries_it_never_sent() -> None:
    """A faulty peer must not make a member commit entries that its log does not have."""
    raft = leader(1)
    with pytest.raises(ProtocolError):
        answer(raft, 2, 9)
    with pytest.raises(ProtocolError):
        raft.step(Message(K.HEARTBEAT, to=1, sender=2, term=2))


def test_an_append_that_contradicts_a_committed_entry_is_refused() -> None:
    """Paper 5.4.3: committed entries are in every later leader's log; a leader without them has lost data."""
    log = Log((0, 0), entries(1, 1, 1), 2, 0)
    with pytest.raises(ProtocolError, match="committed"):
        log.accept(entries(2, start=2))
    assert [log.term(index) for index in (1, 2, 3)] == [1, 1, 1]


def test_without_a_leader_requests_are_refused_where_they_are_made() -> None:
    """The caller decides whether to wait; no message is sent."""
    raft = member()
    with pytest.raises(ProposalDropped):
        raft.propose([b"a"])
    with pytest.raises(LeaderUnknown):
        raft.read_index(b"r")
    with pytest.raises(LeaderUnknown):
        raft.transfer_leader(2)
    assert not raft.has_ready()


def test_a_batch_of_proposals_is_appended_whole_and_in_order_or_not_at_all() -> None:
    """The contract of propose()."""
    raft = leader(1, uncommitted_bytes_max=3)
    raft.propose([b"a", b"b", b"c"])
    with pytest.raises(ProposalDropped):
        raft.propose([b"d"])
    assert [entry.data for entry in raft.ready().entries] == [b"a", b"b", b"c"]
    raft.persisted(raft._number)
    answer(raft, 2, raft.last_index)
    raft.propose([b"much longer than the limit, but alone"])


def test_committed_entries_are_handed_out_in_slices() -> None:
    """The caller can do other work between two slices (apply_entries_max)."""
    raft = member(1, 1, 1, 1, 1, commit=5, apply_entries_max=2)
    sizes = []
    while raft.has_ready():
        sizes.append(len(raft.ready().committed))
    assert sizes == [2, 2, 1]


def test_a_report_for_a_ready_that_was_never_given_is_refused() -> None:
    """Wrong use of the API: to count entries that are not durable would lose acknowledged writes."""
    raft = leader(1)
    with pytest.raises(ValueError, match="reported durable"):
        raft.persisted(10**6)
    with pytest.raises(ValueError, match="handed out"):
        raft.applied_to(10**6)
    with pytest.raises(ValueError, match="cannot compact"):
        raft.compact(10**6)


def test_joint_elections_need_a_majority_of_both_halves() -> None:
    """Paper 6."""
    raft = member(conf=ConfState((1, 2, 3), (), (1, 4, 5)))
    raft.campaign()
    out(raft)
    raft.step(Message(K.VOTE_RESPONSE, to=1, sender=2, term=2))
    assert role(raft) is Role.CANDIDATE
    raft.step(Message(K.VOTE_RESPONSE, to=1, sender=5, term=2))
    assert role(raft) is Role.LEADER


def test_figure_8_of_the_paper() -> None:
    """Paper 5.4.2: an old entry on a majority may yet be replaced, so it is not committed, and no member applies it."""
    cluster = Cluster(5, **PLAIN)
    cluster.elect(1)
    # (a) 1 leads and replicates its entry to 2 alone.
    cluster.cut = {3, 4, 5}
    cluster[1].propose([b"old"])
    cluster.settle()
    # (b) 5 is elected by 3 and 4; its entry reaches no other member.
    cluster.cut = {1, 2}
    cluster[5].campaign()
    cluster.round()
    cluster.round()
    cluster.cut = {1, 2, 3, 4}
    assert cluster[5].role is Role.LEADER
    cluster.settle()
    # (c) 1 leads again. It brings its old entry to 3, so that a majority holds it, but 3 receives nothing later.
    cluster.cut = {4, 5}
    for _ in range(2):  # the first attempt's term is 5's
        cluster[1].step_down()
        cluster[1].campaign()
        cluster.round()
        cluster.round()
    assert (cluster[1].role, cluster[1].term) == (Role.LEADER, 3)
    cluster[3].step(
        Message(K.APPEND, to=3, sender=1, term=3, index=1, log_term=1, entries=cluster[1]._log.entries[1:2], commit=1)
    )
    cluster.nodes[3].settle()
    assert [cluster[at].term_at(2) for at in (1, 2, 3)] == [1, 1, 1]
    cluster.cut = {1, 2, 3, 4, 5}
    cluster[1].step(Message(K.APPEND_RESPONSE, to=1, sender=2, term=3, index=2))
    cluster[1].step(Message(K.APPEND_RESPONSE, to=1, sender=3, term=3, index=2))
    assert cluster[1].commit == 1
    # (d) 1 is gone, and 5's log is later than those of 3 and 4: it wins and replaces the entry everywhere.
    cluster.cut = {1, 2}
    for _ in range(2):
        cluster[5].step_down()
        cluster[5].campaign()
        cluster.settle()
    assert cluster[5].role is Role.LEADER
    cluster.cut = set()
    cluster.tick(3)
    assert all(entry.data != b"old" for node in cluster.nodes.values() for entry in node.applied)
    assert len({node.raft.commit for node in cluster.nodes.values()}) == 1


def test_a_heartbeat_past_the_end_of_the_log_shows_that_entries_were_lost() -> None:
    with pytest.raises(LogLostError):
        member(1, 1).step(Message(K.HEARTBEAT, to=1, sender=2, term=1, commit=3))


@pytest.mark.parametrize(("index", "log_term", "sent"), [(2, 2, []), (1, 1, entries(2, start=2))])
def test_a_leader_that_contradicts_a_committed_entry_gets_no_acknowledgement(index, log_term, sent) -> None:
    """The cluster has split. Acknowledging the commit index would hide that the two logs differ."""
    raft = member(1, 1, 1, commit=3)
    with pytest.raises(LogDivergedError):
        raft.step(Message(K.APPEND, to=1, sender=2, term=2, index=index, log_term=log_term, entries=sent))
    assert out(raft) == []


def test_a_refused_vote_tells_a_candidate_that_the_voter_was_removed() -> None:
    """An earlier release commits its own removal as the leader, and may be the only member that knows of it."""
    removal = ConfChange(((ConfChangeKind.REMOVE, 2),))
    raft = Raft(
        Config(id=1),
        hard_state=HardState(1, 2, 0),
        log_start=(0, 0),
        entries=[Entry(1, 1, EntryKind.CONFIG, removal.encode())],
        conf=ConfState((1, 2)),
        applied=0,
        random=Random(0),
    )
    raft.campaign()
    raft.step(Message(K.PRE_VOTE_RESPONSE, to=1, sender=2, term=1, commit=1, log_term=1, reject=True))
    out(raft)
    assert raft.commit == 1


def test_a_won_pre_vote_only_starts_the_election() -> None:
    """Thesis 9.6: a pre-vote promises nothing, so its grantor may still vote for another candidate."""
    raft = member(pre_vote=True)
    raft.campaign()
    out(raft)
    raft.step(Message(K.PRE_VOTE_RESPONSE, to=1, sender=2, term=2))
    assert (raft.role, raft.term) == (Role.CANDIDATE, 2)
    assert [(m.kind, m.to) for m in out(raft)] == [(K.VOTE, 2), (K.VOTE, 3)]


def test_half_of_the_voters_cannot_elect_a_leader() -> None:
    raft = member(conf=ConfState((1, 2, 3, 4)))
    raft.campaign()
    out(raft)
    raft.step(Message(K.VOTE_RESPONSE, to=1, sender=2, term=2))
    assert role(raft) is Role.CANDIDATE
    raft.step(Message(K.VOTE_RESPONSE, to=1, sender=3, term=2))
    assert role(raft) is Role.LEADER


def settled_leader() -> Raft:
    """The leader of term 2. All three members have its entries 1 and 2, and it has applied them."""
    raft = leader(1)
    answer(raft, 2, 2)
    answer(raft, 3, 2)
    out(raft)
    return raft


def forward_proposal(raft: Raft, sender: int) -> None:
    raft.step(Message(K.PROPOSE, to=1, sender=sender, entries=[Entry(0, 1, EntryKind.NORMAL, b"a")]))


def vouched(messages: list[Message]) -> list[tuple[int, int]]:
    """(follower, index) of each append which says that the leader's disk has the entries up to that index."""
    return [(m.to, m.leader_durable) for m in messages if m.kind is K.APPEND and m.leader_durable]


def test_a_leader_reports_entries_as_durable_only_after_its_write() -> None:
    """The follower that forwarded them commits them when they are on both disks."""
    raft = settled_leader()
    forward_proposal(raft, 2)
    ready = raft.ready()
    assert vouched(ready.messages) == []
    raft.persisted(ready.number)
    assert vouched(out(raft)) == [(2, 3)]


@pytest.mark.parametrize(("entry_term", "reported", "commit"), [(2, 2, 2), (2, 0, 0), (1, 2, 0)])
def test_a_follower_commits_an_entry_of_the_current_term_once_both_disks_have_it(entry_term, reported, commit) -> None:
    raft = member(1)
    new = entries(entry_term, start=2)
    raft.step(Message(K.APPEND, to=1, sender=2, term=2, index=1, log_term=1, entries=new, leader_durable=reported))
    ready = raft.ready()
    assert raft.commit == 0
    raft.persisted(ready.number)
    assert raft.commit == commit


def test_a_read_covers_entries_that_a_follower_may_commit_before_the_leader() -> None:
    """That follower may already have acknowledged the write to its client."""
    raft = settled_leader()
    forward_proposal(raft, 2)
    assert vouched(out(raft)) == [(2, 3)]
    assert raft.commit == 2
    raft.step(Message(K.READ_INDEX, to=1, sender=3, term=2, context=b"read"))
    assert [m.index for m in out(raft) if m.kind is K.READ_INDEX_RESPONSE] == [3]


def test_a_leader_confirms_a_read_only_after_a_quorum_responds() -> None:
    """Thesis 6.4: otherwise it may have been deposed without knowing it."""
    raft = settled_leader()
    raft.read_index(b"read")
    ready = raft.ready()
    assert not ready.reads
    heartbeat = next(m for m in ready.messages if m.kind is K.HEARTBEAT)
    raft.step(Message(K.HEARTBEAT_RESPONSE, to=1, sender=heartbeat.to, term=2, index=heartbeat.index))
    assert [(read.index, read.context) for read in raft.ready().reads] == [(2, b"read")]


def test_a_finished_write_does_not_count_for_the_leaders_later_entries() -> None:
    """etcd issue 14370."""
    raft = settled_leader()
    raft.propose([b"a"])
    first = raft.ready()
    raft.propose([b"b"])
    second = raft.ready()
    answer(raft, 2, 4)
    raft.persisted(first.number)
    assert raft.commit == 3
    raft.persisted(second.number)
    assert raft.commit == 4


def test_a_follower_applies_only_the_committed_entries_that_are_on_its_disk() -> None:
    raft = member(1)
    raft.step(Message(K.APPEND, to=1, sender=2, term=1, index=1, log_term=1, entries=entries(1, start=2), commit=2))
    ready = raft.ready()
    assert [entry.index for entry in ready.committed] == [1]
    raft.persisted(ready.number)
    assert [entry.index for entry in raft.ready().committed] == [2]


def test_each_proposal_is_appended_exactly_once() -> None:
    raft = settled_leader()
    payloads = [b"%d" % number for number in range(300)]
    for payload in payloads:
        raft.propose([payload])
    assert [entry.data for entry in raft.ready().entries] == payloads


def test_a_follower_forwards_a_proposal_exactly_once() -> None:
    """The leader cannot recognize a duplicate."""
    raft = member()
    raft.step(Message(K.HEARTBEAT, to=1, sender=2, term=1))
    out(raft)
    raft.propose([b"a"])
    assert [(m.kind, m.to, [entry.data for entry in m.entries]) for m in out(raft)] == [(K.PROPOSE, 2, [b"a"])]


def test_a_snapshot_older_than_the_commit_index_is_ignored() -> None:
    """A delayed snapshot must not roll the state back, even if the log no longer has the entry to compare it with."""
    raft = member(1, 1, log_start=(5, 1), commit=7, applied=7)
    raft.step(Message(K.SNAPSHOT, to=1, sender=2, term=1, snapshot=SnapshotMeta(3, 1, THREE)))
    assert (raft.installing, raft.commit, raft.last_index) == (None, 7, 7)
    assert [(m.kind, m.index) for m in out(raft)] == [(K.APPEND_RESPONSE, 7)]


def test_a_snapshot_has_the_configuration_of_its_index() -> None:
    raft = settled_leader()
    change = ConfChange(((ConfChangeKind.ADD_VOTER, 4),))
    raft.propose_conf_change(change)
    out(raft)
    answer(raft, 2, 3)
    raft.persisted(raft.ready().number)
    assert [entry.index for entry in raft.ready().committed] == [3]
    raft.apply_conf_change(change)
    assert raft.snapshot_meta() == SnapshotMeta(2, 2, THREE)
    raft.applied_to(3)
    assert raft.snapshot_meta() == SnapshotMeta(3, 2, ConfState((1, 2, 3, 4)))


def test_a_configuration_change_is_committed_only_when_its_commit_index_is_durable() -> None:
    """A removed member that learns of the commit may leave permanently, so a restart here must not forget it."""
    raft = settled_leader()
    raft.propose_conf_change(ConfChange(((ConfChangeKind.REMOVE, 3),)))
    out(raft)
    answer(raft, 2, 3)
    ready = raft.ready()
    assert (raft.commit, ready.hard_state) == (2, HardState(2, 1, 3))
    raft.persisted(ready.number)
    assert raft.commit == 3


def test_a_second_configuration_change_is_refused_until_the_first_is_applied() -> None:
    """Thesis 4.1: configurations that differ by two members can have disjoint majorities."""
    raft = settled_leader()
    first, second = (ConfChange(((ConfChangeKind.ADD_VOTER, added),)) for added in (4, 5))
    raft.propose_conf_change(first)
    with pytest.raises(ConfChangePending):
        raft.propose_conf_change(second)
    out(raft)
    answer(raft, 2, 3)
    raft.persisted(raft.ready().number)
    assert [entry.index for entry in raft.ready().committed] == [3]
    with pytest.raises(ConfChangePending):
        raft.propose_conf_change(second)
    raft.apply_conf_change(first)
    raft.applied_to(3)
    raft.propose_conf_change(second)
    assert raft.last_index == 4


def test_a_leader_transfers_leadership_instead_of_committing_its_own_removal() -> None:
    """Otherwise it could leave as the only member that knows of the commit, while the others still need its vote."""
    raft = settled_leader()
    raft.propose_conf_change(ConfChange(((ConfChangeKind.REMOVE, 1),)))
    out(raft)
    answer(raft, 2, 3)
    assert [m.to for m in out(raft) if m.kind is K.TIMEOUT_NOW] == [2]
    assert raft.commit == 2
