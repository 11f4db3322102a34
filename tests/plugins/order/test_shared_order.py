"""Appends and reads of one member over a shared log. The test decides when each call runs and when it returns."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from io import BytesIO
from random import Random
from typing import Any

from tests.mocks import NoneMock
from trimaran.hooks.order import AwayError, Position, SharedLogError, TrimmedError
from trimaran.member.config import MemberConfig
from trimaran.order import UNKNOWN, Role
from trimaran_shared_log.appender import GATHER_THRESHOLD, Appender
from trimaran_shared_log.backoff import Backoff
from trimaran_shared_log.batch import decode_batch, encode_batch
from trimaran_shared_log.calls import Calls
from trimaran_shared_log.core import SharedJobs, SharedOrder
from trimaran_shared_log.snapshot import LoadedSnapshot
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
        self.appender = Appender(calls, Random(1), 100, Backoff(1), GATHER_THRESHOLD, self.owner)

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
