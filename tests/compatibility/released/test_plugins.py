"""The plugins that the previous release's `trimaran plugin new` writes work, and pass the current contract suites."""

from __future__ import annotations

import gc
from contextlib import suppress
from pathlib import Path
from unittest import SkipTest

import pytest

from tests.apps.testing.generated import generated
from tests.apps.testing.mistakes import run
from tests.compatibility.released.released_build import released_build
from trimaran_cli import scaffold


@pytest.fixture(scope="module")
def templates(tmp_path_factory: pytest.TempPathFactory) -> Path:
    release = released_build(tmp_path_factory.mktemp("release") / "checkout")
    [found] = release.rglob("trimaran_cli/templates")
    return found


@pytest.mark.long
@pytest.mark.filterwarnings("ignore:unclosed database:ResourceWarning")  # the templates of 0.9, since Python 3.13
@pytest.mark.parametrize("kind", ["auth", "frontend", "order", "storage", "transport", "wrapper"])
def test_plugin_of_the_previous_release_passes(
    kind: str, templates: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(scaffold, "_TEMPLATES", templates)
    suite = generated(kind, {}, tmp_path / "package")
    tests = [name for name in dir(suite) if name.startswith("test_")]
    assert tests
    for number, test in enumerate(tests):
        folder = tmp_path / str(number)
        folder.mkdir()
        with suppress(SkipTest):
            run(suite, test, folder)
    gc.collect()
