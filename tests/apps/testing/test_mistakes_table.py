"""The manual lists the mistakes that the contract suites find."""

from __future__ import annotations

from tests.apps.testing.mistakes_table import table
from tests.servers import REPOSITORY


def test_the_manual_has_every_mistake_and_its_test() -> None:
    """`python -m tests.apps.testing.mistakes_table` regenerates the table."""
    assert (REPOSITORY / "docs/reference/plugin-mistakes.md").read_text().endswith("\n\n" + table())
