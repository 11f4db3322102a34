"""The benchmark of breadth runs every row, and prints the worst first."""

import pytest

from tests.benchmark.breadth.__main__ import ROWS, Result, summary, table
from tests.benchmark.breadth.sides import Cost, Row, Side


@pytest.mark.long
def test_every_row_records_a_cost(tmp_path):
    side = Side(tmp_path / "trimaran")
    with side.opened(100, seed=1):
        for row in ROWS:
            side.cost = None
            row.run(side)
            assert side.cost.cpu_s > 0, row


def test_table_starts_with_the_worst_wall_time_at_any_size_and_the_summary_has_medians():
    def at(speed):
        return Result(theirs=Cost(wall_s=speed, cpu_s=1), ours=Cost(1, 1))

    results = {
        Row("steady", "gRPC", None): [at(2), at(2)],
        Row("small only", "JSON", None): [at(4)],
        Row("extreme", "gRPC", None): [at(900), at(900)],
        Row("growing", "gRPC", None): [at(8), at(0.125)],
    }
    _, _, *rows = table(results, (100, 1000))
    assert [row.split(" | ")[0] for row in rows] == ["| growing", "| steady", "| small only", "| extreme"]
    _, _, *medians = summary(results, (100, 1000))
    assert medians == ["| gRPC | 8.0 | 0 of 3 | 2.0 | 1 of 3 |", "| JSON | 4.0 | 0 of 1 | | |"]
