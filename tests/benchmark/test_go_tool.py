"""The output of etcd's benchmark tool, in the forms of its versions."""

from __future__ import annotations

import pytest

from tests.benchmark.go_tool import result_of
from tests.benchmark.load import LoadError, Result

SUMMARY = "\nSummary:\n  Requests/sec:\t{}\n\nLatency distribution:\n  90% in {}.\n  99% in {}.\n  99.9% in {}.\n"


@pytest.mark.parametrize("unit", ["0.0014 secs", "1.400 ms"])
def test_rate_and_latency_come_from_the_last_summary(unit: str) -> None:
    text = SUMMARY.format("10.5", "7 ms", "8 ms", "9 ms") + SUMMARY.format("2150.25", "1 ms", unit, "9 ms")
    assert result_of(text) == Result(2150.25, pytest.approx(1.4))


def test_a_summary_may_have_only_a_rate() -> None:
    assert result_of(" Requests/sec:\t77.0\n") == Result(77.0)


def test_an_output_without_a_rate_is_an_error() -> None:
    with pytest.raises(LoadError, match="no rate"):
        result_of("panic: no such host")
