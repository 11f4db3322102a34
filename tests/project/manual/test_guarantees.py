"""Every promise names a test, and every named test exists."""

import re

import pytest

from tests.servers import REPOSITORY


@pytest.mark.parametrize("page", ["docs/guarantees.md", "tests/known-faults.md"])
def test_each_row_names_existing_tests(page):
    files = [*REPOSITORY.glob("tests/**/test_*.py"), *REPOSITORY.glob("plugins/testing/**/*.py")]
    defined = {name for file in files for name in re.findall(r"def (test_\w+)", file.read_text())}
    text = (REPOSITORY / page).read_text()
    assert set(re.findall(r"`(test_\w+)`", text)) - defined == set()
    rows = "".join(re.findall(r"\| test \|\n\|[-|]+\n((?:\|.*\n)+)", text)).splitlines()
    assert rows
    assert [row for row in rows if "`test_" not in row and "| none: " not in row] == []
