"""The syntax of times on the command line and in the client."""

import time

import pytest

from tests.lib.support.typed_times import INVALID, NOW, VALID
from trimaran_support.times import format_time, parse_time


@pytest.fixture(autouse=True)
def central_europe(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(("text", "age_s"), VALID)
def test_times_are_parsed(text, age_s):
    assert parse_time(text, NOW) == NOW - age_s


@pytest.mark.parametrize(("text", "message"), INVALID)
def test_invalid_times_are_reported(text, message):
    with pytest.raises(ValueError, match=message):
        parse_time(text, NOW)


@pytest.mark.parametrize("second", [0, NOW, NOW + 0.9, 1792888200, 1792891800])
def test_a_printed_time_is_accepted_again(second):
    assert parse_time(format_time(second), 0) == int(second)
