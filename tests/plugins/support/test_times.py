"""The syntax of times on the command line and in the client."""

import time

import pytest

from trimaran_support.times import format_time, parse_time

#: 2026-03-14T09:26:53Z
NOW = 1773480413


@pytest.fixture(autouse=True)
def central_europe(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("text", "age_s"),
    [
        ("2026-03-14T09:26:53Z", 0),
        ("2026-03-14t09:26:53z", 0),
        ("2026-03-14T09:26:53.500000000Z", -0.5),
        ("20260314T092653Z", 0),
        ("2026-03-14T10:26:53+01:00", 0),
        ("2026-03-14 04:26:53 -0500", 0),
        ("2026-03-14 10:26:53 +0100 CET", 0),
        ("2026-03-14 09:26:53 +0000 UTC", 0),
        (" 2026-03-14  09:26:53 UTC\n", 0),
        ("2026-03-14 10:26", 53),
        ("2026-03-14", 10 * 3600 + 26 * 60 + 53),
        ("10:26", 53),
        ("9:26:50Z", 3),
        ("@1773480410", 3),
        ("0s", 0),
        ("10m", 600),
        ("-10m", 600),
        ("1h 30m ago", 5400),
        ("1.5h", 5400),
        ("1w2d", 9 * 86400),
    ],
)
def test_times_are_parsed(text, age_s):
    assert parse_time(text, NOW) == NOW - age_s


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "use ISO 8601"),
        ("yesterday", "such as 2026-03-14T10:26:53\\+01:00"),
        ("10M", "use ISO 8601"),
        ("10ms", "use ISO 8601"),
        ("25:00", "use ISO 8601"),
        ("2026-02-30", "use ISO 8601"),
        ("2026-03-14 10:26 EST", "use ISO 8601"),
        ("20260314", "add a unit"),
        ("9999w", "out of range"),
        ("@" + "9" * 400, "out of range"),
        ("2026-10-25 02:30", "write 2026-10-25T02:30:00\\+02:00 or 2026-10-25T02:30:00\\+01:00"),
        ("2026-03-29 02:30", "ambiguous"),
    ],
)
def test_invalid_times_are_reported(text, message):
    with pytest.raises(ValueError, match=message):
        parse_time(text, NOW)


@pytest.mark.parametrize("second", [0, NOW, NOW + 0.9, 1792888200, 1792891800])
def test_a_printed_time_is_accepted_again(second):
    assert parse_time(format_time(second), 0) == int(second)
