"""Programs and scripts for an earlier release keep working: every name that they can use still exists."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.released.surface import as_text, surface

RELEASED = Path(__file__).with_name("released.txt")


def parsed(text: str) -> dict[str, set[str]]:
    return {path: set(held.split()) for path, _, held in (line.partition(" |") for line in text.splitlines())}


@pytest.mark.source  # compiled methods have other signatures
def test_what_a_release_had_is_still_there() -> None:
    """New names and new optional arguments are allowed. `python -m tests.released.surface` prints a new list."""
    today, gone = parsed(as_text(surface())), []
    for path, held in parsed(RELEASED.read_text(encoding="utf-8")).items():
        if path not in today:
            gone.append(path)
            continue
        missing = {name.rstrip("?") for name in held} - {name.rstrip("?") for name in today[path]}
        demanded = {name for name in today[path] - held if name[0].isdigit() or name.endswith("=")} if held else set()
        gone += [f"{path}: {name} is gone" for name in sorted(missing)]
        gone += [f"{path}: {name} must now be given" for name in sorted(demanded) if not name.endswith("?")]
    assert not gone
