"""Plugins written for earlier releases work, and pass the current suites.

templates/ is what `trimaran plugin new` wrote in the first release. Those of the second release come from the history.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from unittest import SkipTest

import pytest

from tests.compatibility.released.released_build import released_build
from tests.plugins.testing.generated import generated
from tests.plugins.testing.mistakes import run
from trimaran_cli import scaffold
from trimaran_testing.renamed import RENAMED

#: Mistakes that these plugins have had from the start, and that newer tests find.
FOUND = {
    "storage": {"test_power_cut_leaves_a_prefix_of_the_batches"},
    "transport": {"test_killed_member_can_rebind_its_address"},
}


@pytest.mark.long
@pytest.mark.parametrize("kind", ["auth", "frontend", "storage", "transport"])
def test_a_plugin_of_the_first_release_passes(kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scaffold, "_TEMPLATES", Path(__file__).with_name("templates"))
    check(kind, FOUND.get(kind, set()), tmp_path)


@pytest.mark.long
@pytest.mark.parametrize("kind", ["auth", "frontend", "order", "storage", "transport"])
def test_a_plugin_of_the_second_release_passes(kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        scaffold, "_TEMPLATES", released_build(tmp_path / "release", "5aff342") / "kernel/trimaran_cli/templates"
    )
    check(kind, set(), tmp_path)


def check(kind: str, failing: set[str], tmp_path: Path) -> None:
    (tmp_path / "package").mkdir()
    suite = generated(kind, {}, tmp_path / "package")
    tests = {name for name in dir(suite) if name.startswith("test_")} - RENAMED.keys()
    assert failing < tests
    for number, test in enumerate(sorted(tests - failing)):
        folder = tmp_path / str(number)
        folder.mkdir()
        with suppress(SkipTest):
            run(suite, test, folder)
