"""The growth benchmark measures, and draws its charts."""

from __future__ import annotations

from pathlib import Path
from xml.etree import ElementTree

import pytest

from tests.benchmark.growth import Growth
from tests.benchmark.plot import chart
from tests.servers import require_tool

pytestmark = pytest.mark.long

_SVG = "{http://www.w3.org/2000/svg}"


def test_a_chart_is_an_svg_with_one_line_per_series_and_an_upward_y_axis() -> None:
    drawn = ElementTree.fromstring(
        chart("A & B", "keys", "a second", {"etcd": [(1, 10), (1_000, 5)], "trimaran": [(1, 0), (1_000, 20)]})
    )
    lines = [line.attrib["points"] for line in drawn.iter(f"{_SVG}polyline")]
    assert len(lines) == 2
    (x0, y0), (x1, y1) = (map(float, point.split(",")) for point in lines[1].split())
    assert x0 < x1
    assert y0 > y1
    assert "A & B" in [text.text for text in drawn.iter(f"{_SVG}text")]


def test_a_key_with_more_revisions_is_read_and_written_on_both_servers(tmp_path: Path) -> None:
    require_tool("h2load")
    lines = Growth(1, 0.01, tmp_path / "work").by_revisions((1, 3))
    assert {name.rpartition(", ")[2] for name in lines} == {"etcd", "trimaran"}
    assert all([x for x, _ in line] == [1, 3] and all(y > 0 for _, y in line) for line in lines.values())
