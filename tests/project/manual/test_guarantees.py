"""Every promise names a test, and every named test exists."""

import re

import pytest

from tests.servers import REPOSITORY


@pytest.mark.parametrize(
    ("page", "header"), [("docs/guarantees.md", "(?:limit|beyond that)"), ("tests/known-faults.md", "test")]
)
def test_each_row_names_existing_tests(page, header):
    files = [*REPOSITORY.glob("tests/**/test_*.py"), *REPOSITORY.glob("apps/trimaran_testing/**/*.py")]
    defined = {name for file in files for name in re.findall(r"def (test_\w+)", file.read_text())}
    text = (REPOSITORY / page).read_text()
    assert set(re.findall(r"\btest_\w+", text)) - defined == set()
    rows = "".join(re.findall(rf"{header} \|\n\|[-|]+\n((?:\|.*\n)+)", text)).splitlines()
    assert rows
    assert [row for row in rows if not re.search(r"\btest_|<!-- untested: |\| none: ", row)] == []


def test_readers_of_the_guarantees_see_no_test_names():
    assert "test_" not in re.sub("<!--.*?-->", "", (REPOSITORY / "docs/guarantees.md").read_text())
