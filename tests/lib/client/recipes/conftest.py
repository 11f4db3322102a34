from types import SimpleNamespace

import pytest


@pytest.fixture
def clock(monkeypatch):
    """The consumers' time of day."""
    clock = SimpleNamespace(now=1e9)
    monkeypatch.setattr("trimaran_client.process.system.SYSTEM.unix_time_ns", lambda: int(clock.now * 1000) * 10**6)
    return clock
