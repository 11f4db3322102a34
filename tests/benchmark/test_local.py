"""The comparison of local stores runs every load."""

import pytest

from tests.benchmark import jobs, locks
from tests.benchmark.local import one_round
from tests.benchmark.local_stores import STORES
from tests.servers import require_tool


@pytest.mark.long
@pytest.mark.parametrize("name", STORES)
def test_round_measures_each_call(name, tmp_path):
    if name == "Redis":
        require_tool("redis-server")
    found = one_round(name, tmp_path, 0.2)
    assert all(found[f"{call}, CPU µs"] > 0 for call in ("get", "get from asyncio", "put", "increment"))


@pytest.mark.long
def test_comparison_of_locks_has_every_ratio(tmp_path):
    require_tool("redis-server")
    found = locks.measure(tmp_path, 1, 0.05)
    assert all(found[" / ".join(pair)] > 0 for pair in locks.RATIOS)


@pytest.mark.long
def test_comparison_of_jobs_runs_every_queue(tmp_path):
    found = jobs.measure(tmp_path, 1, 10, [2])
    assert {name for (_, name), (rate,) in found.items() if rate > 0} == {*jobs.PAIRS, *jobs.PAIRS.values()}
