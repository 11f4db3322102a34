"""The benchmark of waits during heavy operations runs, on a little data."""

import pytest

from tests.benchmark import stalls
from tests.servers import go_program


@pytest.mark.long
@pytest.mark.timeout(900)  # may download and compile etcd's Go client
def test_every_operation_is_measured_without_a_failed_request(tmp_path):
    data = stalls.Data(keys=2000, value_bytes=2048)
    runs = stalls.compare(go_program(stalls.SOURCE, tmp_path / "stalls"), data, {}, 1, tmp_path / "servers")
    [run] = runs["trimaran"]
    assert {"list", "compaction", "snapshot", "defragmentation", "delete the other keys"} < set(run)
    assert all(each["wait_ms"] > 0 and each["failed"] == 0 for each in run.values())
    assert len(list(stalls.lines(data, runs))) == 2 + len(run)
