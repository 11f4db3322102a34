"""Periodic jobs. The tests set the time of day, and wait until the workers have read it."""

import asyncio
import gc
import os
import queue
import socket
import subprocess
import sys
import threading
from datetime import UTC, datetime, timedelta
from functools import partial
from textwrap import dedent
from types import SimpleNamespace

import anyio
import pytest

import trimaran
from tests.apps.host.shared.hosts import until
from tests.lib.client.blocking.ends import BlockingEnd, in_thread
from tests.lib.client.ends import SOON_S
from tests.lib.client.recipes.several import client_of
from trimaran import Put, errors
from trimaran_client import Client
from trimaran_client.calls.backend import View
from trimaran_client.periodic import worker
from trimaran_client.periodic.schedule import Schedule
from trimaran_client.process.system import SYSTEM

pytestmark = pytest.mark.anyio

HOUR, YEAR = 3600, 3600 * 24 * 365
START = datetime(2030, 1, 1, 0, 10, tzinfo=UTC).timestamp()


class Clock:
    now, readings = START, 0

    def read(self):
        self.readings += 1
        return self.now

    async def set(self, hours):
        """Also waits for more readings than a run needs."""
        self.now, self.readings = START + hours * HOUR, 0
        await soon(lambda: self.readings > 12)


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    monkeypatch.setattr(SYSTEM, "unix_time", (clock := Clock()).read)
    monkeypatch.setattr(worker, "CLOCK_POLL_S", 0.002)
    monkeypatch.setattr(worker, "GIVING_WAY_S", 0.002)
    monkeypatch.setattr("trimaran_client.background.worker.CLOCK_POLL_S", 0.002)
    return clock


async def soon(condition):
    with anyio.fail_after(SOON_S):
        while not condition():
            await anyio.sleep(0.002)


def hourly(after):
    return after.replace(minute=0, second=0, microsecond=0) + timedelta(hours=1)


def minutes(runs):
    return [(run.due_at.timestamp() - START) / 60 for run in runs]


@pytest.mark.parametrize(("every", "expected"), [(timedelta(hours=1), [0, 60, 300, 360]), (hourly, [50, 110, 350])])
async def test_deployments_neither_repeat_nor_skip_a_period_and_missed_ones_give_one_run(
    end, clock, monkeypatch, every, expected
):
    monkeypatch.setattr(worker.Worker, "_supersede", lambda *_: None)  # each job stands for a process
    runs = []
    async with client_of(end) as client:
        for hours in (0, 0.5, 1.1, 1.2, 5.5, 5.6, 6):
            jobs = [client.periodic("job", every, runs.append) for _ in range(3)]
            while jobs:  # the readings of the last worker show that none is starting a run
                await clock.set(hours)
                await jobs.pop().stop()
        assert minutes(runs) == expected
        assert [kv.key for kv in await client.get_prefix("")] == [b"job.periodic"]


async def test_only_the_last_worker_tries_a_run_and_another_replaces_it(end, clock, monkeypatch):
    async def give_way(_worker, _record, _now):
        waiting.append(moment := anyio.Event())
        await moment.wait()

    async def counted(self, stored):
        tries.append(self)
        await try_to_run(self, stored)

    def end_waits():
        while waiting:
            waiting.pop().set()

    runs, waiting, tries, try_to_run = [], [], [], worker.Worker._try_to_run
    monkeypatch.setattr(worker.Worker, "_supersede", lambda *_: None)  # each job stands for a process
    monkeypatch.setattr(worker.Worker, "_give_way", give_way)
    monkeypatch.setattr(worker.Worker, "_try_to_run", counted)
    async with client_of(end) as client:
        first = client.periodic("job", HOUR, runs.append)
        await soon(lambda: runs)
        for _ in range(5):
            client.periodic("job", HOUR, runs.append)
        await soon(lambda: not any(each._is_new for each in tries[0]._namesakes))
        clock.now += HOUR
        await soon(lambda: len(runs) == 2)
        await first.stop()
        clock.now += HOUR
        end_waits()  # those of the previous period, which must not count for this one
        await soon(lambda: len(waiting) == 5)
        assert len(tries) == 2
        waiting.pop().set()
        await soon(lambda: len(runs) == 3)
        end_waits()
        await clock.set(2)
        assert (minutes(runs), len(tries)) == ([0, 60, 120], 3)


@pytest.mark.parametrize(("every", "late_s", "longest_s"), [(HOUR, 0, 1), (2, 0, 0.5), (HOUR, HOUR - 1, 0.25)])
async def test_giving_way_ends_within_the_period(monkeypatch, every, late_s, longest_s):
    async def sleep(seconds):
        waits.append(seconds)

    waits, schedule = [], Schedule(every)
    monkeypatch.setattr(worker, "GIVING_WAY_S", 1)
    monkeypatch.setattr(worker, "anyio", SimpleNamespace(sleep=sleep))
    waiter = SimpleNamespace(_job=SimpleNamespace(schedule=schedule))
    for _ in range(100):
        await worker.Worker._give_way(waiter, schedule.first(START), START + late_s)
    assert 0 <= min(waits) < max(waits) <= longest_s


async def test_job_replaces_the_clients_earlier_one_with_its_key_after_the_current_run(end, clock):
    async def old():
        runs.append("old")
        await finish.wait()

    runs, finish = [], anyio.Event()
    async with client_of(end) as client:
        first = client.periodic("a/job", HOUR, old)
        await soon(lambda: runs)
        client.namespace("a/").periodic("job", HOUR, lambda: runs.append("new"))
        client.namespace("b/").periodic("job", HOUR, lambda: None)
        finish.set()
        await first.wait()
        assert (await first.last_run()).state == "succeeded"
        clock.now += HOUR
        await soon(lambda: runs == ["old", "new"])


def test_job_of_another_client_continues_with_a_warning(trimaran_url, tmp_path, clock, caplog):
    runs = []
    with trimaran.connect_blocking(trimaran_url) as first:
        first.periodic(str(tmp_path), HOUR, runs.append)
        until(lambda: runs)
        for other in (trimaran.open_node_blocking(storage="memory"), trimaran.connect_blocking(trimaran_url)):
            with other:
                other.periodic(str(tmp_path), HOUR, lambda: None)
        clock.now += HOUR
        until(lambda: len(runs) == 2)
    assert caplog.text.count("another client in this process") == 1


@pytest.mark.parametrize("variable", ["WERKZEUG_RUN_MAIN", "RUN_MAIN", "UNRELATED"])
async def test_reloaders_child_warns_once_if_its_parent_has_run_the_job(end, clock, monkeypatch, caplog, variable):
    async with client_of(end) as client:
        parent = client.periodic("job", HOUR, lambda: None, label=f"{socket.gethostname()}:{os.getppid()}")
        await clock.set(0)
        await parent.stop()
        monkeypatch.setenv(variable, "true")
        client.periodic("job", HOUR, lambda: None)
        await clock.set(0)
    assert caplog.text.count("reloader's parent") == (variable != "UNRELATED")


async def test_run_that_outlasts_its_period_is_not_overlapped(end, clock):
    async def slow(run):
        runs.append(run)
        await finish.wait()
        async with client.lock("job"):
            assert await client.txn(compare=[run.held], success=[Put("k")])

    runs, finish = [], anyio.Event()
    async with client_of(end) as client:
        job = client.periodic("job", HOUR, slow, label="first")
        await soon(lambda: runs)
        clock.now += 3 * HOUR
        client.periodic("job", HOUR, slow)
        clock.readings = 0
        await soon(lambda: clock.readings)
        last = await job.last_run()
        assert (last.state, last.label, last.ended_at, len(runs)) == ("running", "first", None, 1)
        finish.set()
        await clock.set(3)
        assert (minutes(runs), (await job.last_run()).state) == ([0, 180], "succeeded")


async def raise_cancellation():
    raise asyncio.CancelledError


async def leave():
    sys.exit(3)


async def leave_a_group():
    async with anyio.create_task_group():
        sys.exit(3)


@pytest.mark.parametrize(
    "function", [leave, leave_a_group, lambda: 1 / 0, partial(sys.exit, 3), raise_cancellation, iter(()).__next__]
)
async def test_failed_run_is_recorded_and_the_next_period_runs(end, clock, function, caplog):
    async with client_of(end) as client:
        job = client.periodic("job", HOUR, function)
        for hours in (0, 1):
            await clock.set(hours)
            last = await job.last_run()
            assert (last.state, "Error" in last.error, minutes([last])) == ("failed", True, [60 * hours])
    assert caplog.text.count("'job' failed") == 2


async def test_schedule_may_end(end, clock):
    runs = []
    async with client_of(end) as client:
        client.periodic("job", lambda after: hourly(after) if after.hour < 2 else None, runs.append)
        for hours in range(4):
            await clock.set(hours)
    assert minutes(runs) == [50, 110]


@pytest.mark.long
def test_signal_handler_can_end_the_program_during_an_async_run(tmp_path, trimaran_url):
    program = f"""
        import asyncio, signal, sys, trimaran
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())

        async def work():
            signal.raise_signal(signal.SIGTERM)

        async def main():
            async with trimaran.connect("{trimaran_url}") as client:
                client.periodic("{tmp_path}", 60, work)
                await asyncio.Future()

        asyncio.run(main())
    """
    assert subprocess.call([sys.executable, "-c", dedent(program)], timeout=3 * SOON_S) == 0


@pytest.mark.long
@pytest.mark.posix
def test_run_can_use_thread_pools_while_the_program_exits(tmp_path):
    program = """
        import asyncio, threading, trimaran, trimaran_client.life.closing
        trimaran_client.life.closing.DRAIN_S = 120
        started = threading.Event()

        @trimaran.open_node_blocking(storage="memory").periodic("job", 60)
        async def work():
            started.set()
            while not threading._SHUTTING_DOWN:
                await asyncio.sleep(0.01)
            await asyncio.to_thread(print, "finished")

        started.wait()
    """
    assert subprocess.check_output([sys.executable, "-c", dedent(program)], cwd=tmp_path) == b"finished\n"


async def test_run_that_loses_its_lock_is_cancelled_and_not_repeated(end, clock):
    async def work(run):
        try:
            await client.delete_prefix("job.periodic/")
            await anyio.sleep_forever()
        finally:
            runs.append(run.lost)

    runs = []
    async with client_of(end) as client:
        job = client.periodic("job", HOUR, work)
        await clock.set(0)
        assert (runs, (await job.last_run()).state) == ([True], "interrupted")


async def test_lost_responses_skip_no_period(end, clock):
    class Lossy(View):
        async def do(self, op, *, endpoint=None):
            result = await self.inner.do(op, endpoint=endpoint)
            if "started_at" in repr(op) and result:
                lost.append(op)
                raise errors.DeadlineExceeded
            return result

    runs, lost = [], []
    async with client_of(end) as client:
        job = Client(Lossy(client.backend)).periodic("job", HOUR, runs.append)
        await clock.set(0)
        assert (len(runs), len(lost), (await job.last_run()).state) == (1, 2, "succeeded")


async def test_clock_that_was_ahead_delays_a_job_by_one_period_across_restarts(end, clock):
    runs = []
    async with client_of(end) as client:
        for hours in (10_000, 0, 0.5, 1.5, 2.5):
            clock.now = START + hours * HOUR
            job = client.periodic("job", HOUR, runs.append)
            await clock.set(hours)
            await job.stop()
    assert minutes(runs) == [600_000, 90, 150]


@pytest.mark.parametrize("every", [HOUR, hourly])
@pytest.mark.parametrize("offset", [-YEAR, -5000, -30, 30, 3000, 5000, YEAR])
def test_workers_with_different_clocks_do_not_trigger_each_other(every, offset):
    schedule, starts = Schedule(every), []
    record = schedule.first(START)
    for second in range(0, 30 * HOUR, 20):
        for now in [START + second + offset] * (second < 20 * HOUR) + [START + second]:
            record = schedule.noted(record, now)
            if schedule.due_at(record, now) <= now:
                record = schedule.started(record, now, "", 1)
                starts.append(second)
    gaps = [later - earlier for earlier, later in zip(starts, [*starts[1:], 30 * HOUR], strict=True)]
    assert sum(gap < HOUR - 20 for gap in gaps[:-1]) <= 2
    assert max(gaps) <= 3 * HOUR


def test_clock_beyond_the_end_of_a_schedule_does_not_end_the_job():
    schedule = Schedule(lambda after: hourly(after) if after.year == 2030 else None)
    record = schedule.noted(schedule.started(schedule.first(START), START + 2 * YEAR, "", 1), START)
    assert schedule.due_at(record, START) == START + HOUR + 5
    assert schedule.noted(record._replace(noticed_at=START + YEAR), START) == record


async def test_worker_whose_clock_is_past_the_end_of_a_schedule_runs_it_only_once(end, clock):
    def in_2030(after):
        return hourly(after) if after.year == 2030 else None

    runs, clock.now = [], START + 2 * YEAR
    async with client_of(end) as client:
        client.periodic("job", in_2030, runs.append)
        for hours in range(3):  # as a worker with the right time records its runs
            await client.put("job.periodic", Schedule(in_2030).first(START + hours * HOUR).encode())
            await clock.set(2 * YEAR / HOUR + hours)
        await clock.set(3)  # corrected
    assert minutes(runs) == [50, 170]


async def test_cancelled_stop_lets_the_run_finish_and_starts_no_other(end, clock):
    async def work(run):
        runs.append(run)
        await finish.wait()

    runs, finish = [], anyio.Event()
    async with client_of(end) as client:
        job = client.periodic("job", HOUR, work)
        await soon(lambda: runs)
        with anyio.move_on_after(0) as scope:
            await job.stop()
        assert (scope.cancelled_caught, runs[0].lost) == (True, False)
        clock.now += HOUR
        finish.set()
        await soon(lambda: all(each.ended.is_set() for each in job._workers.values()))
        assert (len(runs), (await job.last_run()).state) == (1, "succeeded")


@pytest.mark.long
@pytest.mark.parametrize("library", ["trio", "asyncio"])
def test_loop_that_ends_with_the_client_open_renews_the_lock_until_the_function_returns(
    trimaran_url, tmp_path, library
):
    def work(run):
        runs.append(run)
        until(lambda: run.lost)
        other.put(f"{name}.timer", b"", lease=other.lease_grant(3).id)
        until(lambda: not other.get(f"{name}.timer"))
        states.append(job.last_run().state)

    async def main():
        (await trimaran.connect(trimaran_url)).periodic(name, HOUR, work, ttl_s=2)
        await soon(lambda: runs)

    runs, states, name = [], [], str(tmp_path)
    with trimaran.connect_blocking(trimaran_url) as other:
        job = other.periodic(name, HOUR)
        with pytest.warns(ResourceWarning, match="not closed"):
            anyio.run(main, backend=library)
        assert [*states, job.last_run().state] == ["running", "succeeded"]


def test_short_lived_client_finishes_its_run_or_does_not_start_it(trimaran_url, tmp_path, clock):
    runs, name = [], str(tmp_path)
    with trimaran.connect_blocking(trimaran_url) as other:
        for calls in range(12):
            with trimaran.connect_blocking(trimaran_url) as client:
                client.periodic(name, HOUR, runs.append)
                for _ in range(calls):
                    client.get(name)
            job = other.periodic(name, HOUR, runs.append)
            until(lambda calls=calls: len(runs) > calls)
            job.stop()
            clock.now += HOUR
    assert minutes(runs) == [60 * hours for hours in range(12)]


@pytest.mark.parametrize("value", [b"", b"[]", b'{"since": 1e99, "next_at": 0, "last": null, "noticed_at": null}'])
async def test_damaged_record_stops_the_job_until_it_is_deleted(clock, caplog, trimaran_url, tmp_path, value):
    runs = []
    async with trimaran.connect(trimaran_url) as client:
        await client.put(f"{tmp_path}.periodic", value)
        client.periodic(str(tmp_path), HOUR, runs.append)
        await clock.set(0)
        assert (runs, caplog.text.count("record is damaged")) == ([], 1)
        await client.delete(f"{tmp_path}.periodic")
        await soon(lambda: runs)


async def test_closing_cancels_an_async_run_that_takes_too_long(end, monkeypatch):
    async def work():
        try:
            events.append("started")
            await anyio.sleep_forever()
        finally:
            with anyio.CancelScope(shield=True):
                events.append((await job.last_run()).state)

    events = []
    monkeypatch.setattr("trimaran_client.life.closing.DRAIN_S", 0)
    async with client_of(end) as client:
        job = client.periodic("job", HOUR, lambda: work())
        await soon(lambda: events)
    assert events == ["started", "running"]


def test_closing_lets_a_run_finish_with_a_working_client(end, monkeypatch):
    results = queue.Queue()
    monkeypatch.setattr("trimaran_client.life.closing.DRAIN_S", SOON_S)
    with BlockingEnd.open(end) as opened:
        client = opened.client

        @client.periodic(end.key("job"), HOUR)
        def work():
            results.put("started")
            until(lambda: client._portal.is_closing)
            with client.lock(end.key("lock")):
                results.put((client.increment(end.key("n")), client.get(end.key("n")).value))

        results.get(timeout=SOON_S)
    assert results.get_nowait() == (1, b"1")


def test_closing_keeps_the_lock_until_a_thread_has_ended(trimaran_url, tmp_path, monkeypatch):
    runs, finish = [], threading.Event()
    monkeypatch.setattr("trimaran_client.life.closing.DRAIN_S", 0)
    with trimaran.connect_blocking(trimaran_url) as client, trimaran.connect_blocking(trimaran_url) as other:
        client.periodic(str(tmp_path), HOUR, lambda run: (runs.append(run), finish.wait(SOON_S)))
        until(lambda: runs)
        closing = in_thread(client.close)
        until(lambda: runs[0].lost)
        assert (other.periodic(str(tmp_path), HOUR).last_run().state, closing.done()) == ("running", False)
        finish.set()
        closing.result(SOON_S)
        assert other.periodic(str(tmp_path), HOUR).last_run().state == "succeeded"


def test_async_function_of_a_blocking_client_runs_under_asyncio_and_is_cancelled():
    with trimaran.open_node_blocking(storage="memory") as node:
        job = node.periodic("job", HOUR)

        @job
        async def work():
            node.delete_prefix("job.periodic/")
            try:
                await asyncio.Future()
            finally:
                node.put("cancelled", b"")

        until(lambda: node.get("cancelled"))
        job.stop()
        assert job.last_run().state == "interrupted"


def test_job_can_stop_itself_but_not_close_its_client():
    with trimaran.open_node_blocking(storage="memory") as node:
        job = node.periodic("job", HOUR)
        job.start(lambda: (job.stop(), node.close()))
        assert "cannot close its own client" in until(lambda: job.last_run() and job.last_run().error)
    job.stop()


def test_job_keeps_its_client_open(clock):
    runs, node = [], trimaran.open_node_blocking(storage="memory")
    node.periodic("job", HOUR, runs.append)
    runner, node = node._portal._runner, None
    gc.collect()
    until(lambda: runs)
    assert not runner.is_closing
    runner.close().result(SOON_S)


def test_job_waits_out_a_full_store(caplog):
    runs = []
    with trimaran.open_node_blocking(storage="memory", quota_backend_bytes=100_000, auto_disarm_nospace=False) as node:
        with pytest.raises(errors.NoSpace):
            node.put("k", bytes(200_000))
        [alarm] = until(node.maintenance.alarms)
        node.periodic("job", HOUR, runs.append)
        until(lambda: "cannot run: NoSpace" in caplog.text)
        assert not runs
        node.maintenance.disarm(alarm)
        until(lambda: runs)


@pytest.mark.parametrize(
    ("every", "function", "text"),
    [
        (0, print, "every must be between"),
        (float("nan"), print, "every must be between"),
        ("* * * * *", print, "function for the next time"),
        (lambda after: after, print, "must return a time after"),
        (lambda after: hourly(after).replace(tzinfo=None), print, "with a time zone"),
        (HOUR, lambda _a, _b: None, "no argument"),
        (HOUR, lambda: (yield), "ordinary or async"),
    ],
)
def test_mistakes_are_raised_at_the_call(every, function, text):
    with trimaran.open_node_blocking(storage="memory") as node, pytest.raises((TypeError, ValueError), match=text):
        node.periodic("job", every, function)
