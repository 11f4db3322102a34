"""Every storm runs, at a small scale, and costs the bystanders nothing."""

import pytest

from tests.benchmark import storms
from tests.servers import go_program

# The first may download and compile etcd's Go client.
pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def load(tmp_path_factory):
    return go_program(storms.SOURCE, tmp_path_factory.mktemp("go") / "storms")


@pytest.mark.parametrize("storm", storms.STORMS)
def test_bystanders_lose_nothing(load, storm, tmp_path):
    found = storms.measure(load, storm, "", tmp_path / "servers", scale=0.03, seconds=1.0)
    assert found["succeeded"] > 0
    assert [found[name] for name in ("failed", "leases_lost", "elections", "storm_failed")] == [0, 0, 0, 0]
    assert storms.STORMS[storm] in storms.line(storm, "trimaran", found)
