"""Activates the build under test, and adds the running servers' logs to a failed test's report.

Tests marked `source` are deselected on the compiled build. A quick run does not import files that have only
long tests. With `--no-loadscope-reorder`, files start in an order that leaves no worker alone at the end.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Generator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from tests import build
from tests.servers import running_server_logs
from tests.timeouts import pytest_timeout_set_timer  # noqa: F401 - a hook

# At import, because pytest may load the conftest.py of a subdirectory, which imports trimaran, before it calls any hook.
build.activate()

# By default Hypothesis fails an example that takes 200 ms, which any example can on a busy machine.
settings.register_profile("untimed", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("untimed")

#: Files with at most this many tests start first, because some take minutes. The others follow, largest first.
_FEW_TESTS = 10
#: Its other files start last: they are many and short, so all workers finish at about the same time.
_SHORT_FILES = Path(__file__).parent / "plugins" / "client"


@pytest.hookimpl(trylast=True)  # after tests were left out
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if build.is_compiled():
        config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("source")])
        items[:] = [item for item in items if not item.get_closest_marker("source")]
    if config.getoption("loadscopereorder", True):
        return
    tests = Counter(item.path for item in items)
    items.sort(key=lambda item: (_phase(item.path, tests[item.path]), -tests[item.path], item.path))


def _phase(path: Path, tests: int) -> int:
    if tests <= _FEW_TESTS:
        return 0
    return 2 if path.is_relative_to(_SHORT_FILES) else 1


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed:
        report.sections += running_server_logs()
    return report


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not import files whose tests are all left out: the import alone takes as long as some tests."""
    if config.option.markexpr != "not long" or collection_path.suffix != ".py":
        return None
    return b"\npytestmark = pytest.mark.long\n" in collection_path.read_bytes() or None
