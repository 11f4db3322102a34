"""Activates the build under test, and loads this project's pytest plugins."""

from __future__ import annotations

import gc
import os
import sys

import pytest
from hypothesis import HealthCheck, settings

from tests import build, servers
from tests.seeds import LANDING_SEED, SEED_VARIABLE

pytest_plugins = ["tests.costs", "tests.evidence", "tests.leaks", "tests.replay", "tests.selection", "tests.timeouts"]
if sys.platform == "win32":
    pytest_plugins.append("tests.platforms.windows")

# At import, because pytest may load the conftest.py of a subdirectory, which imports trimaran, before it calls any hook.
build.activate()

# By default Hypothesis fails an example that takes 200 ms, which any example can on a busy machine.
# With a landing's seed for the faults, it also tries the same examples in each run.
settings.register_profile(
    "untimed",
    deadline=None,
    print_blob=True,
    suppress_health_check=[HealthCheck.too_slow],
    derandomize=os.environ.get(SEED_VARIABLE) == LANDING_SEED,
)
settings.load_profile("untimed")


def pytest_collection_finish() -> None:
    """Thousands of collected tests would otherwise make each full garbage collection take most of a second."""
    gc.collect()
    gc.freeze()


@pytest.fixture(scope="session", autouse=True)
def _forked_servers():
    with servers.forking():
        yield
