"""The loads on an embedded node really do the work that is counted."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.benchmark.embedded import COMPARISONS, embedded
from tests.benchmark.load import LoadError
from tests.benchmark.node import KEYS, shares

pytestmark = pytest.mark.long


@pytest.mark.parametrize("kind", sorted({comparison.kind for comparison in COMPARISONS}))
def test_a_small_load_runs_in_every_embedding_mode(kind: str, tmp_path: Path) -> None:
    with embedded(kind, tmp_path / "node") as node:
        node.prepare()
        assert node.load("put", 250, 100) > 0
        assert node.load("get", 1_500, 1) > 0
        assert 0 < node.opened_s < node.started_s


def test_a_read_that_finds_nothing_does_not_count(tmp_path: Path) -> None:
    with pytest.raises(LoadError), embedded("trio", tmp_path / "node") as node:
        node.load("get", 10, 1)


@pytest.mark.parametrize(("requests", "tasks"), [(1, 1), (250, 100), (100, 250), (2_000, 3)])
def test_tasks_share_a_load_and_start_at_different_keys(requests: int, tasks: int) -> None:
    parts = shares(requests, tasks)
    assert len(parts) == tasks
    assert sum(share for share, _ in parts) == requests
    assert len({start for _, start in parts}) == tasks
    assert all(0 <= start < len(KEYS) for _, start in parts)
