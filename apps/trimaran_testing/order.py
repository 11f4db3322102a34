"""The contract tests for order plugins, as pytest classes to subclass.

For a shared log, define how a member opens it, and pytest collects the tests:

    class TestMyLog(SharedLogContract):
        def open(self, path: Path) -> SharedLog:
            return MyLog(path / "log")

Each call opens the log for a different member. The same path must open the same log, and a new path an empty one; a log
on a server derives its name from the path. A consensus plugin is tested in the simulator instead, by name:

    class TestMyConsensus(ConsensusContract):
        order = "paxos"

Source: the docstrings in hooks/order.py are the contract. Nothing here imports pytest.
"""

from __future__ import annotations

import itertools
import random
import threading
import time
from abc import abstractmethod
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from concurrent.futures import wait as wait_for_all
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from pathlib import Path
from select import select
from typing import Any, ClassVar
from unittest import SkipTest

from trimaran.hooks import order as seam
from trimaran.hooks.order import (
    AskableLog,
    AwayError,
    Batch,
    ChainedPosition,
    PendingCall,
    Position,
    SharedLog,
    TrimmedError,
    View,
    chain_of,
)
from trimaran.order import interface as consensus_seam
from trimaran_testing.power import PowerCut
from trimaran_testing.promises import equal, fail, promised, short
from trimaran_testing.sim.plan_types import RunSettings
from trimaran_testing.sim.run import run
from trimaran_testing.spawned import spawned

#: The timeout for anything that the contract says happens "soon". Only a broken plugin reaches it.
_SOON_S = 30.0
#: The highest member ID, and the highest mark.
_ID_MAX = (1 << 63) - 1
#: Ten years: longer than any plausible expiry.
_LONG_S = 10 * 365 * 24 * 3600.0
#: The test for consistent views makes at least this many appends and reads.
_RACING_CALLS = 200
#: These calls may return normally during an outage: they are best effort, or a log may know that they change nothing.
_BEST_EFFORT = ("leave", "post", "wait", "save", "trim")


class SharedLogContract:
    """Subclass it with `open`. Override `later`, `unreachable` and `unresponsive` too, or their tests are skipped.

    Attributes:
        kills: the number of processes that are killed while they append; 0 for a log that only one process can reach.
        retained_batches: the number of batches that are appended to find a limit on the log's length.
        call_deadline_s: how long a call may take to fail during an outage.
    """

    kills: ClassVar[int] = 4
    retained_batches: ClassVar[int] = 2500
    call_deadline_s: ClassVar[float] = 60.0

    @abstractmethod
    def open(self, path: Path) -> SharedLog: ...

    def later(self, path: Path, seconds: float) -> AbstractContextManager[object]:  # noqa: ARG002
        """Inside the block, the backend's clock is `seconds` ahead: whatever would expire in that time has expired."""
        raise SkipTest("override later() to test that nothing expires")

    def unreachable(self, path: Path) -> AbstractContextManager[object]:  # noqa: ARG002
        """Inside the block, open connections are broken and new ones are refused. The data is kept."""
        raise SkipTest("override unreachable() to test broken connections")

    def unresponsive(self, path: Path) -> AbstractContextManager[object]:  # noqa: ARG002
        """Inside the block, connections stay open but the server does not respond, as after SIGSTOP."""
        raise SkipTest("override unresponsive() to test the deadlines of calls")

    @contextmanager
    def _members(self, path: Path, count: int) -> Iterator[list[SharedLog]]:
        with ExitStack() as stack:
            logs = [self.open(path) for _ in range(count)]
            for log in logs:
                stack.callback(log.close)
            yield logs

    @promised(seam.SharedLog, "Every method may block")
    def test_members_of_one_log_are_one_cluster(self, tmp_path: Path) -> None:
        with self._members(tmp_path / "one", 2) as (one, other), self._members(tmp_path / "another", 1) as (foreign,):
            equal(other.cluster_id, one.cluster_id, "the cluster ID on the second member")
            if not 0 < one.cluster_id < 1 << 64 or one.cluster_id == foreign.cluster_id:
                fail(f"invalid cluster IDs: {one.cluster_id} for one log, {foreign.cluster_id} for another")
            one.attend(1)
            one.append(0, 5, 1, b"x")
            equal(foreign.read(0).last, 0, "the last index of another log")

    # --- append

    @promised(seam.SharedLog.append, "The batch gets the next `count` indices without a gap, and the current term")
    def test_batches_of_several_members_are_contiguous(self, tmp_path: Path) -> None:
        rounds = 25
        with self._members(tmp_path, 3) as logs:
            logs[0].attend(1)

            def add(member: int) -> None:
                after = 0
                for at in range(rounds):
                    mark = 1000 * member + at + 1
                    view = logs[member].append(after, mark, 1 + (at * member) % 3, b"%d" % member)
                    for batch in view.batches:
                        if batch.last > after and batch.mark != mark:
                            equal(batch.data, b"%d" % (batch.mark // 1000), "the data of another member's batch")
                    after = view.batches[-1].last

            with ThreadPoolExecutor(3) as threads:
                list(threads.map(add, range(3)))
            batches = _all(logs[0])
            last = 0
            for batch in batches:
                equal(batch.last, last + batch.count, f"the last index of a batch of {batch.count} after entry {last}")
                last = batch.last
            marks = {1000 * member + at + 1 for member in range(3) for at in range(rounds)}
            equal({batch.mark for batch in batches}, marks, "the marks of all batches")

    @promised(seam.SharedLog.append, "If a batch with this mark is in the log, nothing is added")
    def test_a_repeated_batch_is_added_once(self, tmp_path: Path) -> None:
        with self._members(tmp_path, 2) as (one, other):
            one.attend(1)
            one.append(0, 7, 2, b"ab")
            one.append(0, 8, 1, b"c")
            equal(one.append(0, 7, 2, b"ab").last, 3, "the last index after a batch was repeated")
            # The first attempt may still be in progress, on a connection that the member has abandoned.
            with ThreadPoolExecutor(2) as threads:
                tries = [threads.submit(log.append, 0, 100 + at, 1, b"d") for at in range(20) for log in (one, other)]
                for each in tries:
                    each.result()
            equal(one.read(0).last, 23, "the last index after 20 batches were added twice at the same time")

    @promised(
        seam.SharedLog.append, "the call fails with TrimmedError if any entry after index `after` has been trimmed"
    )
    def test_a_late_attempt_is_refused(self, tmp_path: Path) -> None:
        """The first attempt may have succeeded, and been trimmed since."""
        with self._members(tmp_path, 1) as (log,):
            self._trimmed(log)
            _refused(lambda: log.append(3, 999, 1, b"x"), "a batch of a member that has only seen entry 3")
            equal(log.append(4, 999, 1, b"x").last, 6, "the next entry of a member that has seen entry 4")

    def _trimmed(self, log: SharedLog) -> None:
        """Five entries, with a snapshot at the fourth."""
        log.attend(1)
        for number in range(1, 6):
            log.append(0, number, 1, b"%d" % number)
        log.save(Position(4, log.read(0).term, 4), iter([b"state"]))
        log.trim(4)

    @promised(seam.SharedLog.append, "Add a batch of `count` entries, durably")
    def test_data_is_read_back_unchanged(self, tmp_path: Path) -> None:
        contents = [b"", b"\0", bytes(range(256)), b"'\"\\%s;--", random.Random(1).randbytes(3 << 20)]  # noqa: S311
        with self._members(tmp_path, 1) as (log,):
            log.attend(_ID_MAX)
            for at, data in enumerate(contents):
                log.append(0, _ID_MAX - at, 1, data)
        with self._members(tmp_path, 1) as (log,):  # opened again
            found = _all(log)
        equal([batch.mark for batch in found], [_ID_MAX - at for at in range(len(contents))], "marks")
        for batch, data in zip(found, contents, strict=True):
            equal(batch.data, data, "data")

    @promised(seam.SharedLog.append, "on return it is as safe as the log promises")
    def test_appended_entries_survive_a_kill(self, tmp_path: Path) -> None:
        """`kill -9` at a random moment, which must not block the other members either."""
        chance = random.Random(3)  # noqa: S311 -- replayable
        for kill in range(self.kills):
            with spawned(self, partial(self._append_for_ever, tmp_path, kill)) as child:
                for _ in range(chance.randint(2, 40)):
                    child.read_line()
                child.kill()
                reported = int(child.rest()[-1])
            with self._members(tmp_path, 1) as (log,):
                if log.append(0, 10**9 + kill, 1, b"after").last <= reported:
                    fail(f"entry {reported} was reported as durable, but is missing")

    @promised(seam.SharedLog.append, "on return it is as safe as the log promises")
    def test_appended_entries_survive_a_power_cut(self, tmp_path: Path) -> None:
        """Applies only to a file-based log; otherwise the server is responsible."""
        live = tmp_path / "live"
        live.mkdir()
        power = PowerCut(live)
        with self._members(live, 1) as (log,):
            log.attend(1)
            for last in range(1, 9):
                log.append(0, last, 1, b"%d" % last)
                power.look()
                with self._members(power.leave(tmp_path / str(last)), 1) as (left,):
                    equal([batch.data for batch in _all(left)], [b"%d" % n for n in range(1, last + 1)], "batches left")

    def _append_for_ever(self, path: Path, kill: int, emit: Callable[[str], None]) -> None:
        log = self.open(path)
        log.attend(kill + 1)
        for mark in range(10**6 * (kill + 1), 10**6 * (kill + 2)):
            emit(str(log.append(0, mark, 1, b"x" * 100).last))

    # --- read

    @promised(seam.SharedLog.read, "`last` must include everything that any member's `append` has added before")
    def test_read_sees_all_earlier_appends(self, tmp_path: Path) -> None:
        with self._members(tmp_path, 2) as (one, other):
            one.attend(1)
            for number in range(1, 60):
                last = one.append(0, number, 1, b"").last
                if other.read(last).last < last:
                    fail(f"entry {last} was added, and another member read {other.read(last).last} as the last one")

    @promised(seam.SharedLog.read, "The batches with entries after index `after`, and the one with that entry")
    def test_read_resumes_from_any_entry(self, tmp_path: Path) -> None:
        with self._members(tmp_path, 1) as (log,):
            log.attend(1)
            for mark in (1, 2, 3):
                log.append(0, mark, 2, b"%d" % mark)
            for after, marks in ((0, [1, 2, 3]), (1, [1, 2, 3]), (2, [1, 2, 3]), (3, [2, 3]), (6, [3])):
                view = log.read(after)
                equal(view.last, 6, "the last index")
                found = [batch.mark for batch in view.batches]
                if found != marks[: len(found)] or (after < 6 and view.batches[-1].last <= after):
                    fail(f"a read after entry {after} returned the batches {found} of {marks}")
            equal(log.read(7).batches, [], "batches after an entry that does not exist")
            # As after a backup was restored: the member then learns that its history is lost.
            equal(log.append(20, 4, 1, b"4").last, 7, "the last index after a batch of a member that has seen entry 20")

    @promised(seam.View, "All fields come from one atomic read")
    def test_a_view_is_consistent_while_the_log_changes(self, tmp_path: Path) -> None:
        with self._members(tmp_path, 2) as (writer, reader), ThreadPoolExecutor(1) as thread:
            writer.attend(1)
            enough = threading.Event()
            writing = thread.submit(_keep_changing, writer, enough)
            after = reads = 0
            try:
                while (reads < _RACING_CALLS or after < _RACING_CALLS) and not writing.done():
                    view = reader.read(after)
                    _check_view(view, after)
                    after, reads = view.last, reads + 1
            finally:
                enough.set()
            writing.result()

    # --- retention

    @promised(seam.SharedLog, "nothing is evicted to limit the log's length or memory")
    def test_a_long_log_keeps_its_oldest_batches(self, tmp_path: Path) -> None:
        count = self.retained_batches
        with self._members(tmp_path, 1) as (log,):
            log.attend(1)
            for mark in range(1, count + 1):
                log.append(mark - 1, mark, 1, b"x" * 100)
            equal(log.read(0).trimmed, 0, "the trimmed index of a log that was never trimmed")
            equal([batch.mark for batch in _all(log)], list(range(1, count + 1)), "the marks of all batches")
            equal(log.append(0, 1, 1, b"x" * 100).last, count, "the last index after the oldest batch was repeated")

    @promised(seam.SharedLog, "Only `trim` removes batches and their marks")
    def test_batches_and_their_marks_do_not_expire(self, tmp_path: Path) -> None:
        with self._members(tmp_path, 1) as (log,):
            log.attend(1)
            log.append(0, 7, 2, b"old")
            with self.later(tmp_path, _LONG_S):
                # A log may clean up in any of these calls.
                log.attend(1)
                log.append(2, 8, 1, b"new")
                equal([batch.data for batch in _all(log)], [b"old", b"new"], "the batches after ten years")
                equal(log.append(0, 7, 2, b"old").last, 3, "the last index after a ten-year-old batch was repeated")

    @promised(seam.SharedLog, "only `save` replaces the snapshot. Nothing expires")
    def test_the_snapshot_does_not_expire(self, tmp_path: Path) -> None:
        with self._members(tmp_path, 1) as (log,):
            self._trimmed(log)
            with self.later(tmp_path, _LONG_S):
                log.attend(1)
                equal(_loaded(log), (Position(4, 1, 4), b"state"), "the snapshot after ten years")

    # --- outages

    @promised(seam.SharedLog, "A refused, broken or timed-out connection is an AwayError")
    def test_a_broken_connection_raises_away_error_and_is_reopened(self, tmp_path: Path) -> None:
        self._check_outage(tmp_path, self.unreachable)

    @promised(seam.SharedLog, "Every call, including an asked one, must end within a bounded time")
    def test_every_call_has_a_deadline(self, tmp_path: Path) -> None:
        self._check_outage(tmp_path, self.unresponsive)

    def _check_outage(self, path: Path, outage: Callable[[Path], AbstractContextManager[object]]) -> None:
        """Each kind of call has its own member, so that they all wait for their deadlines concurrently."""
        with self._members(path, 1) as (log,):
            self._trimmed(log)
            kinds = _calls(askable=isinstance(log, AskableLog))
            with self._members(path, len(kinds)) as members:
                calls = {
                    name: partial(call, member) for (name, call), member in zip(kinds.items(), members, strict=True)
                }
                for call in calls.values():
                    call(100)  # opens the connection
                with outage(path):
                    outcomes = {name: _in_background(partial(call, 101)) for name, call in calls.items()}
                    wait_for_all(outcomes.values(), self.call_deadline_s)
                    for name, outcome in outcomes.items():
                        _check_outcome(name, outcome, self.call_deadline_s)
                for name, call in calls.items():
                    _until(partial(_succeeds, partial(call, 101)), f"{name} still raises AwayError")
                _until(partial(_succeeds, partial(log.read, 5)), "read still raises AwayError")
                equal(log.read(5).last, 7, "the last index after a batch was repeated following an outage")

    # --- without a thread

    @promised(seam.PendingCall.view, "Raises what the call raises")
    def test_call_started_with_ask_returns_the_same_result(self, tmp_path: Path) -> None:
        """For a log that supports non-blocking (`ask_*`) calls."""
        with self._members(tmp_path, 2) as (log, other):
            if not isinstance(log, AskableLog):
                return
            self._trimmed(log)
            last, asked = 5, 0
            for mark in range(100, 160):
                append = log.ask_append(last, mark, 2, b"%d" % mark)
                added = log.append(last, mark, 2, b"%d" % mark) if append is None else _result(append)
                last += 2
                equal((added.last, other.read(last).last), (last, last), "the last index after an append")
                read = log.ask_read(4)
                found = log.read(4) if read is None else _result(read)
                equal(found, other.read(4), "the result of a non-blocking read")
                asked += (append is not None) + (read is not None)
            if not asked:
                fail("every non-blocking call was declined, although the log was already connected")
            late = log.ask_append(3, 999, 1, b"x")
            _refused(
                lambda: log.append(3, 999, 1, b"x") if late is None else _result(late), "a late non-blocking append"
            )

    # --- leaders

    @promised(seam.SharedLog.attend, "If the leader is not among them, this member becomes the leader")
    def test_the_first_member_leads_until_it_leaves(self, tmp_path: Path) -> None:
        with self._members(tmp_path, 2) as (one, other):
            equal((one.read(0).term, one.read(0).leader), (0, 0), "term and leader of a new log")
            equal(sorted(one.attend(11)), [11], "members that are alive")
            equal(sorted(other.attend(22)), [11, 22], "members that are alive")
            equal((other.read(0).term, other.read(0).leader), (1, 11), "term and leader")
            one.leave(11)
            equal(sorted(other.attend(22)), [22], "members that are alive after one has left")
            equal((other.read(0).term, other.read(0).leader), (2, 22), "term and leader after the first leader left")
            equal(other.append(0, 1, 1, b"").batches[0].term, 2, "the term of a new batch")

    @promised(seam.SharedLog.attend, "Returns the IDs of the members that have called this in the last few seconds")
    def test_a_silent_leader_is_replaced(self, tmp_path: Path) -> None:
        with self._members(tmp_path, 1) as (log,):
            log.attend(11)
            _until(lambda: sorted(log.attend(22)) == [22], "a silent member still counts as alive")
            equal((log.read(0).term, log.read(0).leader), (2, 22), "term and leader after the first leader went silent")

    # --- messages

    @promised(seam.SharedLog.wait, "Returns the messages, each only once")
    def test_messages_reach_their_recipient(self, tmp_path: Path) -> None:
        with self._members(tmp_path, 3) as (one, two, three):
            equal((list(two.wait(2, 0.0)), list(three.wait(3, 0.0))), ([], []), "messages before any were sent")
            one.post([(2, b"a"), (3, b"b"), (2, b"\0c")])
            one.post([(2, b"d")])
            equal(_messages(two, 2, 3), [b"a", b"\0c", b"d"], "messages to member 2")
            equal(_messages(three, 3, 1), [b"b"], "messages to member 3")
            equal(list(two.wait(2, 0.1)), [], "messages to member 2 after they were taken")

    @promised(seam.SharedLog.wait, "Another member's `append` ends the wait.")
    def test_an_append_wakes_a_waiting_member(self, tmp_path: Path) -> None:
        """Appends are repeated because one may precede the wait, and waits because they may return spuriously."""
        with self._members(tmp_path, 2) as (waiter, writer):
            writer.attend(1)
            marks = itertools.count(1)

            def woken(waiting: Future[object]) -> bool:
                mark = next(marks)
                writer.append(mark - 1, mark, 1, b"")
                return bool(wait_for_all([waiting], 0.05).done)

            for _ in range(10):
                waiting = _in_background(partial(waiter.wait, 2, 10 * _SOON_S))
                _until(partial(woken, waiting), "a waiting member was not woken by another member's append")
                waiting.result()

    @promised(seam.SharedLog.close, "End the calls in progress on other threads")
    def test_closing_ends_a_wait(self, tmp_path: Path) -> None:
        log = self.open(tmp_path)
        log.wait(1, 0.0)
        waiting = threading.Thread(target=_ignoring, args=(lambda: log.wait(1, 10 * _SOON_S),), daemon=True)
        waiting.start()
        log.close()
        waiting.join(_SOON_S)
        if waiting.is_alive():
            fail("wait() did not return after close()")
        log.close()

    # --- snapshots

    @promised(seam.SharedLog.save, "Replace the snapshot, atomically, unless the saved one is as new")
    def test_the_newest_snapshot_is_kept(self, tmp_path: Path) -> None:
        with self._members(tmp_path, 2) as (one, other):
            equal(_loaded(one), (None, b""), "the snapshot of a new log")
            equal(one.save(Position(0, 0, 0), iter([b"first"])), True, "whether the first snapshot was saved")
            equal(other.save(Position(0, 0, 0), iter([b"again"])), False, "whether a second initial snapshot was saved")
            equal(_loaded(other), (Position(0, 0, 0), b"first"), "the snapshot without entries")
            one.attend(1)
            one.append(0, 7, 4, b"")
            large = [bytes([at]) * (1 << 20) for at in range(10)]
            one.save(Position(3, 1, 7), iter(large))
            equal(_loaded(other), (Position(3, 1, 7), b"".join(large)), "the snapshot at entry 3")
            other.save(Position(2, 1, 7), iter([b"older"]))
            equal(_loaded(other)[0], Position(3, 1, 7), "the position of the snapshot after an older one was offered")

    @promised(seam.SharedLog.save, "Raises TrimmedError, with nothing changed, if the log has no such position")
    def test_a_snapshot_of_another_history_is_refused(self, tmp_path: Path) -> None:
        with self._members(tmp_path, 1) as (log,):
            log.attend(1)
            log.append(0, 7, 2, b"")
            for wrong in (Position(2, 1, 8), Position(2, 2, 7), Position(3, 1, 7)):
                _refused(partial(log.save, wrong, iter([b"x"])), f"a snapshot at {wrong}")
            equal(_loaded(log)[0], None, "the position of the snapshot")

    @promised(seam.SharedLog.trim, "Remove batches that only have entries before `index`")
    def test_trimmed_log_keeps_the_entries_after_its_snapshot(self, tmp_path: Path) -> None:
        with self._members(tmp_path, 1) as (log,):
            self._trimmed(log)
            view = log.read(4)
            equal((view.last, view.trimmed), (5, 4), "the last and the trimmed index")
            equal([batch.mark for batch in view.batches], [4, 5], "the batches from entry 4 on")

    # --- the chain, if the log has one

    @promised(seam.SharedLog, "a hash of the batch's index, term and mark and of the previous batch's chain")
    def test_a_chain_depends_on_all_earlier_batches(self, tmp_path: Path) -> None:
        chains = []
        for first in (1, 2):
            with self._members(tmp_path / str(first), 2) as (one, other):
                one.attend(1)
                appended = [one.append(at, mark, 1, b"x").batches[-1].chain for at, mark in enumerate((first, 8, 9))]
                equal([batch.chain for batch in _all(other)], appended, "the chains that another member reads")
                chains += appended
        if any(chains) and (0 in chains or len(set(chains)) < len(chains)):
            fail(f"two logs that differ in their first batch have the chains {chains[:3]} and {chains[3:]}")

    @promised(
        seam.SharedLog, "`load` returns a `ChainedPosition`, and `save` refuses a position whose chain is neither"
    )
    def test_a_snapshot_has_the_chain_of_its_batch(self, tmp_path: Path) -> None:
        with self._members(tmp_path, 1) as (log,):
            log.attend(1)
            for mark in (6, 7, 8):
                log.append(0, mark, 2, b"x")
            earlier, chain, _ = [batch.chain for batch in _all(log)]
            if chain:
                wrong = ChainedPosition(3, 1, 7, earlier)
                _refused(partial(log.save, wrong, iter([b"x"])), "a snapshot with the chain of another batch")
            for position in (ChainedPosition(3, 1, 7, chain), Position(4, 1, 7)):
                equal(log.save(position, iter([b"state"])), True, f"whether a snapshot at {position} was saved")
                log.trim(position.index)
                equal(chain_of(_loaded(log)[0] or position), chain, "the chain of the loaded snapshot")


class ConsensusContract:
    """Subclass it with `order`, the name of an installed plugin. Each seed simulates a cluster under faults."""

    order: ClassVar[str]
    seeds: ClassVar[int] = 20

    @promised(consensus_seam, "every member gets the same entries, with the same indices and terms, without a gap")
    def test_simulator_finds_no_violation(self) -> None:
        for seed in range(self.seeds):
            report = run(seed, RunSettings(3 if seed % 2 else 5, order=self.order))
            if report.violation is not None:
                fail(f"{report.violation}; to reproduce: trimaran sim --order {self.order} --seed {seed}")


def _all(log: SharedLog) -> Sequence[Batch]:
    found: list[Batch] = []
    while True:
        after = found[-1].last if found else 0
        view = log.read(after)
        found += [batch for batch in view.batches if batch.last > after]
        reached = found[-1].last if found else 0
        if view.last == reached:
            return found
        if reached == after:
            fail(f"a read after entry {after} has no new batch, although the last index is {view.last}")


def _keep_changing(log: SharedLog, enough: threading.Event) -> None:
    """Append, trim, and change the leader so that member N leads in term N."""
    term, last = 1, 0
    while not enough.is_set():
        _check_view(log.append(last, last + 1, 1, b"x"), last)
        last += 1
        if last % 10 == 0:
            log.save(Position(last, term, last), iter([b"state"]))
            log.trim(last)
        if last % 4 == 0:
            log.leave(term)
            term += 1
            log.attend(term)


def _check_view(view: View, after: int) -> None:
    """For a log that `_keep_changing` writes, where each batch has one entry."""
    indices = [batch.last for batch in view.batches]
    what = f"a view after entry {after} with last={view.last}, trimmed={view.trimmed} and the batches {short(indices)}"
    if max([view.trimmed, *indices]) > view.last:
        fail(f"{what} extends beyond its last index")
    if any(batch.term > view.term for batch in view.batches) or view.leader not in (0, view.term):
        fail(f"{what} has term {view.term} and leader {view.leader}, which contradict its batches or each other")
    if view.trimmed <= after:
        first = max(after, 1)
        if indices != list(range(first, first + len(indices))) or max(indices, default=0) < min(after + 1, view.last):
            fail(f"{what} lacks a batch")


def _calls(*, askable: bool) -> dict[str, Callable[[Any, int], object]]:
    """One of each call, for a log that `_trimmed` has filled. Each takes a log, and the mark to use if it appends."""
    calls: dict[str, Callable[[Any, int], object]] = {
        "append": lambda log, mark: log.append(5, mark, 1, b"x"),
        "read": lambda log, _: log.read(5),
        "attend": lambda log, _: log.attend(1),
        "leave": lambda log, _: log.leave(2),
        "post": lambda log, _: log.post([(3, b"message")]),
        "wait": lambda log, _: log.wait(4, 0.1),
        "load": lambda log, _: _loaded(log),
        "save": lambda log, _: log.save(Position(5, 1, 5), iter([b"state"])),
        "trim": lambda log, _: log.trim(4),
    }
    if askable:
        calls["ask_append"] = lambda log, mark: _ask(log.ask_append, log.append, 5, mark, 1, b"x")
        calls["ask_read"] = lambda log, _: _ask(log.ask_read, log.read, 5)
    return calls


def _ask(ask: Callable[..., PendingCall | None], blocking: Callable[..., View], *arguments: object) -> View:
    """Make a call as the kernel does: without a timeout."""
    asked = ask(*arguments)
    if asked is None:
        return blocking(*arguments)
    while True:
        select([asked], [], [])
        if (view := asked.view()) is not None:
            return view


def _in_background(call: Callable[[], object]) -> Future[object]:
    """Run the call on a daemon thread: unlike with an executor, a call that never returns does not block the exit."""
    outcome: Future[object] = Future()

    def call_and_report() -> None:
        try:
            outcome.set_result(call())
        except Exception as error:
            outcome.set_exception(error)

    threading.Thread(target=call_and_report, daemon=True).start()
    return outcome


def _check_outcome(name: str, outcome: Future[object], deadline_s: float) -> None:
    if not outcome.done():
        fail(f"{name} did not end within {deadline_s:g} s during an outage")
    error = outcome.exception()
    if error is None and name not in _BEST_EFFORT:
        fail(f"{name} returned {short(outcome.result())} during an outage")
    if error is not None and not isinstance(error, AwayError):
        raise AssertionError(f"{name} raised {error!r} during an outage, instead of AwayError") from error


def _succeeds(call: Callable[[], object]) -> bool:
    try:
        call()
    except AwayError:
        return False
    return True


def _result(asked: PendingCall) -> View:
    while (view := asked.view()) is None:
        if not select([asked], [], [], _SOON_S)[0]:
            fail(f"a non-blocking call has no result after {_SOON_S:g} s")
    return view


def _messages(log: SharedLog, member: int, count: int) -> list[bytes]:
    got: list[bytes] = []

    def all_there() -> bool:
        got.extend(log.wait(member, 0.1))
        return len(got) >= count

    _until(all_there, f"only {len(got)} of {count} messages arrived")
    return got


def _loaded(log: SharedLog) -> tuple[Position | None, bytes]:
    parts: list[bytes] = []
    return log.load(parts.append), b"".join(parts)


def _refused(call: Callable[[], Any], what: str) -> None:
    try:
        result = call()
    except TrimmedError:
        return
    fail(f"{what} was accepted: {result}")


def _until(condition: Callable[[], Any], otherwise: str) -> None:
    deadline = time.monotonic() + _SOON_S
    while not condition():
        if time.monotonic() > deadline:
            fail(f"{otherwise} after {_SOON_S:g} s")
        time.sleep(0.05)


def _ignoring(call: Callable[[], Any]) -> None:
    try:
        call()
    except AwayError:
        return
