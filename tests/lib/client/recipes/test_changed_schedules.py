"""A deployment that changes a periodic job's schedule function."""

from datetime import UTC, datetime, timedelta
from random import Random

import pytest

import trimaran
from tests.apps.host.shared.hosts import until
from trimaran_client.periodic import worker
from trimaran_client.periodic.record import Record
from trimaran_client.periodic.schedule import Schedule
from trimaran_client.process.system import SYSTEM

MIDNIGHT = datetime(2030, 1, 2, tzinfo=UTC)


def at(hour):
    return (MIDNIGHT + timedelta(hours=hour)).timestamp()


def every(hours, first=0):
    start, period = MIDNIGHT + timedelta(hours=first), timedelta(hours=hours)
    return lambda after: start + period * ((after - start) // period + 1)


def late(schedule, minutes):
    """One draw of a schedule with jitter."""
    return lambda after: schedule(after) + timedelta(minutes=minutes)


def after_a_run(function, hour):
    schedule = Schedule(function)
    return schedule.started(schedule.first(at(hour - 0.5)), at(hour), "", 1)


#: The record, the new schedule, the hour of the deployment, and the hour for which the next run is due.
CASES = {
    "08:00 to 09:00": (after_a_run(every(24, 8), 8), every(24, 9), 12, 33),
    "15:00 to 09:00": (after_a_run(every(24, 15), -9), every(24, 9), 12, 9),
    "15:00 to 09:00, without a run": (Schedule(every(24, 15)).first(at(-8)), every(24, 9), 12, 33),
    "08:00 to 14:00": (after_a_run(every(24, 8), 8), every(24, 14), 12, 14),
    "daily to hourly": (after_a_run(every(24, 8), 8), every(1), 12.5, 13),
    "an outage": (after_a_run(every(24, 8), 8), every(24, 8), 60, 32),
    "an outage and a change": (after_a_run(every(24, 8), 8), every(24, 9), 60, 9),
    "unchanged, with jitter": (after_a_run(late(every(24, 8), 30), 8.5), late(every(24, 8), 15), 32.4, 32.25),
    "an interval": (after_a_run(every(24, 8), 8), 3600, 12, 9),
}


@pytest.mark.parametrize(("record", "new", "deployed", "due"), CASES.values(), ids=CASES)
def test_next_run(record, new, deployed, due):
    schedule = Schedule(new)
    adopted = schedule.adopted(record, at(deployed))
    assert schedule.due_at(adopted, at(deployed)) == pytest.approx(at(due), abs=1)
    assert adopted.last == record.last


@pytest.mark.parametrize("has_run", [False, True])
@pytest.mark.parametrize("is_relative", [False, True])
def test_restarts_never_postpone_an_unchanged_schedule_with_jitter(is_relative, has_run):
    def jittery(after):
        return (after + timedelta(hours=1) if is_relative else every(24, 8)(after)) + timedelta(hours=random.random())

    random = Random(1)
    for _ in range(50):
        first = Schedule(jittery)
        record = first.started(first.first(at(-20)), at(-10), "", 1) if has_run else first.first(at(-10))
        assert Schedule(jittery).adopted(record, record.next_at - 60) == record


def test_changed_schedule_with_jitter_counts_from_the_deployment():
    random = Random(1)
    schedule = Schedule(lambda after: late(every(24, 9), 10 * random.random())(after))
    assert schedule.adopted(after_a_run(every(24, 8), 8), at(12)).since == at(12)


def test_time_that_is_missed_after_the_deployment_is_made_up():
    deployed = Schedule(every(24, 9)).adopted(after_a_run(every(7 * 24, 8), 8), at(8.5))
    restarted = Schedule(every(24, 9))
    assert restarted.due_at(restarted.adopted(deployed, at(9.1)), at(9.1)) == at(9)


def test_rollback_restores_the_later_time():
    weekly = after_a_run(every(7 * 24, 8), 8)
    daily = Schedule(every(24, 9)).adopted(weekly, at(8.25))
    assert daily.next_at < weekly.next_at
    assert Schedule(every(7 * 24, 8)).adopted(daily, at(8.5)) == weekly


def test_worker_compares_only_when_it_starts(monkeypatch):
    """Later, the record of an old worker with a longer period must not postpone it."""
    now, runs = [at(12.5)], []
    monkeypatch.setattr(SYSTEM, "unix_time", lambda: now[0])
    monkeypatch.setattr(worker, "CLOCK_POLL_S", 0.002)
    with trimaran.open_node_blocking(storage="memory") as node:
        node.put("job.periodic", (old := after_a_run(every(24, 8), 8)).encode())
        node.periodic("job", every(1), runs.append)
        until(lambda: Record.decode(node.get("job.periodic").value).since == at(12.5))
        now[0] = at(13.5)
        until(lambda: runs and Record.decode(node.get("job.periodic").value).last.ended_at)
        node.put("job.periodic", old._replace(since=at(13.5)).encode())
        now[0] = at(14.5)
        until(lambda: len(runs) == 2)
    assert [run.due_at.hour for run in runs] == [13, 14]
