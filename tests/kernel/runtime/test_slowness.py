"""A slow disk, network or processor is logged with measurements, but not so often that the log is hard to read."""

from __future__ import annotations

import pytest

from trimaran.runtime.base.slowness import QUIET_S, Slowness


class Log:
    def __init__(self) -> None:
        self.events: list[tuple[str, dict[str, object]]] = []

    def warning(self, event: str, **values: object) -> None:
        self.events.append((event, values))

    def debug(self, event: str, **values: object) -> None:
        raise AssertionError(event)

    info = error = debug


@pytest.fixture
def log() -> Log:
    return Log()


@pytest.fixture
def slowness(log: Log) -> Slowness:
    return Slowness(log, heartbeat_s=0.1, election_s=1.0)


def test_timely_operations_are_not_reported(log: Log, slowness: Slowness) -> None:
    slowness.written(0.5, 3, 1.0)
    slowness.ticked(0.1, 1.0)
    slowness.beat(7, 1.0)
    slowness.answered(7, 1.5)
    assert not log.events
    assert slowness.round_trips == {7: 0.5}


def test_slow_write_is_reported_with_its_duration(log: Log, slowness: Slowness) -> None:
    slowness.written(0.6, 3, 1.0)
    ((event, values),) = log.events
    assert event == "slow_disk"
    assert (values["seconds"], values["limit"], values["entries"], values["times"]) == (0.6, 0.5, 3, 1)
    assert values["next_step"]


def test_repeated_warnings_are_summarized(log: Log, slowness: Slowness) -> None:
    for n in range(50):
        slowness.written(0.6 + n / 100, 1, 1.0 + n / 10)
    assert len(log.events) == 1
    slowness.written(0.7, 1, 1.0 + QUIET_S)
    assert len(log.events) == 2
    assert (log.events[1][1]["times"], log.events[1][1]["worst"]) == (50, 1.09)


def test_slow_response_names_the_member(log: Log, slowness: Slowness) -> None:
    """The time counts from the first unanswered heartbeat; later heartbeats do not shorten it."""
    slowness.beat(0xAB, 1.0)
    slowness.beat(0xAB, 1.9)
    slowness.answered(0xAB, 2.0)
    ((event, values),) = log.events
    assert (event, values["peer"], values["seconds"]) == ("slow_network", "ab", 1.0)


def test_responses_to_a_former_leader_are_ignored(log: Log, slowness: Slowness) -> None:
    slowness.beat(7, 1.0)
    slowness.forget_all()
    slowness.answered(7, 9.0)
    assert not log.events


def test_a_member_that_could_not_be_reached_is_not_slow(log: Log, slowness: Slowness) -> None:
    slowness.beat(7, 1.0)
    slowness.beat(8, 1.0)
    slowness.forget(7)
    slowness.answered(7, 9.0)
    slowness.answered(8, 9.0)
    assert [values["peer"] for _, values in log.events] == ["8"]


def test_late_turn_is_reported(log: Log, slowness: Slowness) -> None:
    slowness.ticked(0.25, 1.0)
    assert [event for event, _ in log.events] == ["slow_turn"]
