"""A new plugin, as `trimaran plugin new` writes it, with parts of its code replaced."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Mapping
from itertools import count
from pathlib import Path
from typing import Any

from trimaran_cli.scaffold import render

_NUMBERS = count()


def generated(kind: str, changes: Mapping[str, str], folder: Path) -> Any:
    """The contract suite of a plugin package in `folder`. Each change must fit one file of its source."""
    files = render(kind, f"mistaken{next(_NUMBERS)}", "0")
    for old, new in changes.items():
        found = [path for path, text in files.items() if path.startswith("src") and old in text]
        assert len(found) == 1, (old, found)
        files[found[0]] = files[found[0]].replace(old, new, 1)
    for path, text in files.items():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_text(text)
    places = [str(folder / "src"), str(folder / "tests")]
    sys.path[:0] = places
    try:
        tests = importlib.import_module("test_contract")
    finally:
        del sys.path[: len(places)]
        sys.modules.pop("test_contract", None)
    return next(each for name, each in vars(tests).items() if name.startswith("Test") and name != "TestKernel")()
