"""Appends and reads of one member over a shared log. The test decides when each call runs and when it returns."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from io import BytesIO
from random import Random
from typing import Any

import pytest

from tests.mocks import NoneMock
from trimaran.hooks.order import AwayError, Position, SharedLogError, TrimmedError
from trimaran.member.base.config import MemberConfig
from trimaran.order import UNKNOWN, Role
from trimaran_server.shared_log.appender import GATHER_THRESHOLD, Appender
from trimaran_server.shared_log.batch import decode_batch, encode_batch
from trimaran_server.shared_log.calls import Calls
from trimaran_server.shared_log.core import SharedJobs, SharedOrder
from trimaran_server.shared_log.retry_timer import RetryTimer
from trimaran_server.shared_log.snapshot import LoadedSnapshot
from trimaran_testing.sim.shared_log import MemoryLog

START = Position(0, 0, 0)


class ManualJobs:
    def __init__(self) -> None:
        self.waiting: deque[tuple[Callable[[], Any], Callable[[Any], None]]] = deque()

    def submit(self, job: Callable[[], Any], done: Callable[[Any], None], *, short: bool = False) -> None:
        self.waiting.append((job, done))

    def run_next(self) -> Callable[[], None]:
        """Run the oldest call at the log. Returns a function that delivers its response."""
        job, done = self.waiting.popleft()
        try:
            result = job()
        except (SharedLogError, TrimmedError) as error:
            result = error
        return lambda: done(result)

    def lose_response(self) -> None:
        """The oldest call takes effect, but its connection breaks."""
        job, done = self.waiting.popleft()
        job()
        done(AwayError("the connection broke"))

    def settle(self) -> None:
        while self.waiting:
            self.run_next()()


class Writer:
    """An appender over a log of its own."""

    def __init__(self) -> None:
        self.log = MemoryLog(1, lambda: 0.0)
        self.jobs = ManualJobs()
        self.owner = NoneMock(end=START)
        calls = Calls(self.log, self.jobs, self.jobs, None)
        self.appender = Appender(calls, Random(1), 100, RetryTimer(1), GATHER_THRESHOLD, self.owner)

    def tick(self) -> None:
        self.appender.tick()
        self.jobs.settle()

    def catch_up(self) -> None:
        self.owner.end = Position(self.log.last, 0, 0)

    def trim_everything(self) -> None:
        """Another member appends, and trims all earlier batches. Their marks are forgotten."""
        append_elsewhere(self.log)
        self.log.trim(self.log.last)

    def payloads(self) -> list[bytes]:
        return [payload for batch in self.log.read(0).batches for payload in decode_batch(batch.data, batch.count)]


def append_elsewhere(log: MemoryLog) -> None:
    log.append(log.last, log.last + 1, 1, encode_batch([b"other"]))


def test_a_batch_whose_response_is_lost_is_appended_once() -> None:
    writer = Writer()
    writer.appender.add([b"a"])
    writer.jobs.lose_response()
    writer.tick()
    assert writer.payloads() == [b"a"]
    assert writer.appender.idle


def test_a_batch_refused_at_its_first_attempt_is_appended_after_catching_up() -> None:
    writer = Writer()
    writer.trim_everything()
    writer.appender.add([b"a"])
    writer.jobs.settle()
    writer.catch_up()
    writer.tick()
    assert writer.payloads() == [b"other", b"a"]


def test_a_batch_that_may_have_been_appended_and_trimmed_is_given_up() -> None:
    writer = Writer()
    writer.appender.add([b"a"])
    writer.jobs.lose_response()
    writer.trim_everything()
    writer.tick()
    writer.catch_up()
    writer.tick()
    assert writer.payloads() == [b"other"]
    assert writer.appender.idle


def test_a_retry_names_the_position_of_the_first_attempt() -> None:
    """From a later position, the log could not tell that it has trimmed the first attempt."""
    writer = Writer()
    writer.appender.add([b"a"])
    writer.jobs.lose_response()
    writer.trim_everything()
    writer.catch_up()
    writer.tick()
    assert writer.payloads() == [b"other"]


def test_a_batch_stops_waiting_for_more_clients_when_its_timer_fires() -> None:
    writer = Writer()
    writer.appender.add([b"a"] * GATHER_THRESHOLD)
    writer.jobs.settle()
    writer.appender.add([b"late"])
    assert not writer.jobs.waiting
    _, timer = writer.owner.after.call_args.args
    timer()
    writer.jobs.settle()
    assert writer.payloads()[GATHER_THRESHOLD:] == [b"late"]


def leader_over(log: MemoryLog) -> tuple[SharedOrder, ManualJobs]:
    """The order of the log's leader, and its reading calls. It is never notified of other members' batches."""
    jobs = SharedJobs(ManualJobs(), ManualJobs(), ManualJobs(), ManualJobs())
    order = SharedOrder(1, log, jobs, LoadedSnapshot(START, BytesIO(), 0).progress, MemberConfig(), Random(1))
    order.begin(NoneMock())
    jobs.read.settle()
    assert order.role is Role.LEADER
    return order, jobs.read


def test_a_read_does_not_share_a_call_that_began_before_it() -> None:
    log = MemoryLog(1, lambda: 0.0)
    order, reading = leader_over(log)
    order.read_index(b"before")
    respond = reading.run_next()
    append_elsewhere(log)
    order.read_index(b"after")
    respond()
    reading.settle()
    assert [(read.context, read.index) for read in order.ready().reads] == [(b"before", 0), (b"after", 1)]


def test_the_leader_asks_the_log_before_it_serves_a_read() -> None:
    """Every member appends, so the leader does not know the log's end either."""
    log = MemoryLog(1, lambda: 0.0)
    order, reading = leader_over(log)
    append_elsewhere(log)
    assert order.index_at_once() == UNKNOWN
    order.read_index(b"read")
    reading.settle()
    assert [read.index for read in order.ready().reads] == [1]


def test_the_log_is_read_only_now_and_then_while_the_state_store_is_far_behind() -> None:
    log = MemoryLog(1, lambda: 0.0)
    order, reading = leader_over(log)
    for _ in range(100):
        append_elsewhere(log)
    order.is_backlogged = lambda: True
    while not order.end.index:
        order.tick()
        reading.settle()
    assert order.end.index < log.last
    order.is_backlogged = lambda: False
    order.tick()
    reading.settle()
    assert order.end.index == log.last


def order_over(log: MemoryLog) -> tuple[SharedOrder, SharedJobs, NoneMock]:
    """A member that has started from the log's first snapshot, its calls, and its owner."""
    log.save(START, iter([b"state"]))
    jobs, owner = SharedJobs(ManualJobs(), ManualJobs(), ManualJobs(), ManualJobs()), NoneMock()
    order = SharedOrder(1, log, jobs, LoadedSnapshot(START, BytesIO(), 0).progress, MemberConfig(), Random(1))
    order.begin(owner)
    jobs.read.settle()
    return order, jobs, owner


@pytest.mark.parametrize("stage", ["loading", "loaded", "offered", "failed", "installing"])
def test_a_reload_offers_an_unread_snapshot_at_any_stage_of_an_earlier_one(stage: str) -> None:
    log = MemoryLog(1, lambda: 0.0)
    append_elsewhere(log)
    order, jobs, _ = order_over(log)
    order.reload()
    if stage != "loading":
        jobs.snapshot.settle()
    first = order.ready() if stage in ("offered", "failed", "installing") else None
    if stage in ("failed", "installing"):
        order.claim().close()
    order.reload()
    jobs.snapshot.settle()
    if stage == "installing":
        order.persisted(first.number)
        jobs.read.settle()
    assert order.has_ready()
    ready = order.ready()
    assert (ready.snapshot.index, ready.committed) == (0, [])
    with order.claim().file as file:
        assert file.read() == b"state"
    order.persisted(ready.number)
    jobs.read.settle()
    ready = order.ready()
    assert (ready.snapshot, [entry.data for entry in ready.committed]) == (None, [b"other"])


def write_history(log: MemoryLog, first_mark: int) -> None:
    """Replace all batches. Only the first depends on `first_mark`: the others are retries and probes."""
    log._batches.clear()
    for mark in (first_mark, *range(100, 130)):
        log.append(0, mark, 2, encode_batch([b"%d" % mark] * 2))


def read_all(order: SharedOrder, jobs: SharedJobs) -> None:
    order.read_index(b"read")
    jobs.read.settle()


@pytest.mark.parametrize("call", ["read", "append"])
def test_a_lost_history_is_noticed_although_its_last_batches_were_repeated(call: str) -> None:
    log = MemoryLog(1, lambda: 0.0)
    order, jobs, owner = order_over(log)
    write_history(log, 1)
    read_all(order, jobs)
    order.ready()
    write_history(log, 2)
    if call == "read":
        read_all(order, jobs)
    else:
        order.propose([b"own"])
        jobs.append.settle()
    owner.history_lost.assert_called_once()
    ready = order.ready()
    assert (ready.reads, ready.committed) == ([], [])


def test_a_history_that_is_lost_while_its_snapshot_is_installed_is_noticed() -> None:
    log = MemoryLog(1, lambda: 0.0)
    order, jobs, owner = order_over(log)
    write_history(log, 1)
    log.save(Position(5, 1, 101), iter([b"lost"]))
    order.reload()
    jobs.snapshot.settle()
    number = order.ready().number
    order.claim().close()
    write_history(log, 2)
    order.persisted(number)
    jobs.read.settle()
    owner.history_lost.assert_called_once()


@pytest.mark.parametrize("index", [5, 6])
def test_a_snapshot_of_a_lost_history_is_not_saved(index: int) -> None:
    log = MemoryLog(1, lambda: 0.0)
    order, jobs, _ = order_over(log)
    write_history(log, 1)
    read_all(order, jobs)
    order.applied_to(index)
    write_history(log, 2)
    with pytest.raises(TrimmedError):
        log.save(order.applied, iter([b"lost"]))


def test_entries_after_a_missing_batch_are_not_delivered() -> None:
    log = MemoryLog(1, lambda: 0.0)
    order, jobs, owner = order_over(log)
    write_history(log, 1)
    del log._batches[1]
    read_all(order, jobs)
    assert "lacks entry 3" in str(owner.order_failed.call_args.args[0])
    assert [entry.index for entry in order.ready().committed] == [1, 2]
