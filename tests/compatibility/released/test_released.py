"""Programs and scripts for an earlier release keep working: every name that they can use still exists."""

from __future__ import annotations

from importlib import import_module
from pathlib import Path

import pytest

from tests.compatibility.released.surface import as_text, surface

HERE = Path(__file__).parent


def rows(name: str) -> dict[str, set[str]]:
    lines = [line.split() for line in (HERE / name).read_text(encoding="utf-8").splitlines() if line[:1] not in "#"]
    return {module: set(names) for module, *names in lines}


def test_modules_and_names_of_the_releases_still_import() -> None:
    missing = {}
    for module, names in rows("importable.txt").items():
        imported = import_module(module)
        if gone := {name for name in names if not hasattr(imported, name)}:
            missing[module] = gone
    assert missing == rows("removed.txt")


def test_old_path_gives_the_same_module() -> None:
    old, new = import_module("trimaran.client.blocking.faces"), import_module("trimaran_client.blocking.adapters")
    assert old is new
    assert (new.__name__, new.__spec__.name) == ("trimaran_client.blocking.adapters",) * 2
    assert old.Face is new.Adapter
    with pytest.raises(AttributeError, match="has no attribute 'Unknown'"):
        _ = old.Unknown
    with pytest.raises(ModuleNotFoundError):
        import_module("trimaran.client.unknown")


def test_old_module_does_not_replace_a_function_of_the_same_name() -> None:
    assert import_module("trimaran.client.recipes.stm").stm is import_module("trimaran.recipes").stm


def parsed(text: str) -> dict[str, set[str]]:
    return {path: set(held.split()) for path, _, held in (line.partition(" |") for line in text.splitlines())}


@pytest.mark.source  # compiled methods have other signatures
@pytest.mark.parametrize("release", ["81089b5", "5aff342"])
def test_public_interface_of_the_release_is_kept(release: str) -> None:
    """New names and new optional arguments are allowed. `python -m tests.compatibility.released.surface` prints a new list."""
    today, gone = parsed(as_text(surface())), []
    for path, held in parsed((HERE / f"{release}.txt").read_text(encoding="utf-8")).items():
        if path not in today:
            gone.append(path)
            continue
        missing = {name.rstrip("?") for name in held} - {name.rstrip("?") for name in today[path]}
        demanded = {name for name in today[path] - held if name[0].isdigit() or name.endswith("=")} if held else set()
        gone += [f"{path}: {name} is gone" for name in sorted(missing)]
        gone += [f"{path}: {name} must now be given" for name in sorted(demanded) if not name.endswith("?")]
    assert not gone
