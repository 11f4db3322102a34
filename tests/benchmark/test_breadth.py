"""The benchmark of breadth runs every row, and prints the worst first."""

import pytest

from tests.benchmark.breadth.__main__ import ROWS, Result, table
from tests.benchmark.breadth.sides import Cost, Row, Side


@pytest.mark.long
def test_every_row_records_a_cost(tmp_path):
    side = Side(tmp_path / "trimaran")
    with side.opened(100, seed=1):
        for row in ROWS:
            side.cost = None
            row.run(side)
            assert side.cost.cpu_s > 0, row


def test_table_starts_with_the_worst_row_at_any_size():
    def at(speed):
        return Result(theirs=Cost(speed, speed), ours=Cost(1, 1))

    results = {
        Row("steady", "gRPC", None): [at(2), at(2)],
        Row("small only", "JSON", None): [at(4)],
        Row("growing", "gRPC", None): [at(8), at(0.125)],
    }
    _, _, *rows, small, large = table(results, (100, 1000))
    assert [row.split(" | ")[0] for row in rows] == ["| growing", "| steady", "| small only"]
    assert small == "\nWith 100 keys, the geometric mean is 4.00; 0 of 3 are slower."
    assert large == "\nWith 1,000 keys, the geometric mean is 0.50; 1 of 2 are slower."
