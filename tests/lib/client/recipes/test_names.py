"""trimaran.recipes: the names that a program imports, and the errors that it catches."""

from __future__ import annotations

import inspect
import pkgutil
import subprocess
import sys
from importlib import import_module

import trimaran.recipes


def test_every_listed_name_can_be_imported() -> None:
    for name in trimaran.recipes.__all__:
        assert getattr(trimaran.recipes, name).__name__ == name
    assert not hasattr(trimaran.recipes, "Nonesuch")


def test_every_recipe_error_is_exported() -> None:
    raised = set()
    packages = [import_module(f"trimaran_client.{name}") for name in ("locks", "following", "recipes")]
    for found in (found for each in packages for found in pkgutil.iter_modules(each.__path__, f"{each.__name__}.")):
        module = import_module(found.name)
        for name, value in vars(module).items():
            if inspect.isclass(value) and issubclass(value, BaseException) and value.__module__ == module.__name__:
                raised.add(value.__bases__[0].__name__ if name.startswith("_") else name)
    assert {"LockLost", "TooManyConflicts"} <= raised <= set(trimaran.recipes.__all__)


def test_recipe_is_imported_on_first_use() -> None:
    asked = (
        "import sys, trimaran.recipes as r; assert 'trimaran_client.client' not in sys.modules; print(r.Queue.__name__)"
    )
    assert subprocess.check_output([sys.executable, "-c", asked], text=True) == "Queue\n"
