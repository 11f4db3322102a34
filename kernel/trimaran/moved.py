"""Keeps the modules and names of earlier releases importable. moved.txt lists them.

`import trimaran.client.recipes.queue` returns the module trimaran_client.recipes.queue itself, so an error class is the
same under both names.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import ModuleType
from typing import Any

_LINES = Path(__file__).with_name("moved.txt").read_text(encoding="utf-8").splitlines()
_MOVED = dict(line.split() for line in _LINES if line and not line.startswith("#"))
#: Its package has a function of the same name, which importing the module would replace. So it is registered early.
_SHADOWED = "trimaran.client.recipes.stm"


def current_name(module: str) -> str:
    """A row for a package also applies to the modules in it."""
    if module in _MOVED:
        return _MOVED[module]
    package, dot, name = module.rpartition(".")
    inside = current_name(package) + dot + name if package else module
    return _MOVED.get(inside, inside)


def keep_old_names(name: str) -> None:
    """Make the module's former names available. A module that has kept its path but not all its names calls this."""
    attributes = vars(sys.modules[name])

    def get(old: str) -> Any:
        new = _MOVED.get(f"{name}:{old}")
        if new is None:
            raise AttributeError(f"module {name!r} has no attribute {old!r}")
        module, _, attribute = new.rpartition(":")
        return getattr(import_module(module or name), attribute)

    attributes.setdefault("__getattr__", get)


class _Finder(MetaPathFinder, Loader):
    def find_spec(
        self,
        name: str,
        path: Sequence[str] | None,  # noqa: ARG002
        target: ModuleType | None = None,  # noqa: ARG002
    ) -> ModuleSpec | None:
        today = current_name(name) if name.startswith("trimaran") else name
        if today == name:
            return None
        try:
            found = import_module(today).__spec__
        except ModuleNotFoundError as exc:
            if exc.name != today:
                raise
            return None
        assert found is not None
        keep_old_names(today)
        spec = ModuleSpec(name, self, origin=found.origin, loader_state=found)
        spec.submodule_search_locations = found.submodule_search_locations
        return spec

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        return sys.modules[spec.loader_state.name]

    def exec_module(self, module: ModuleType) -> None:
        """Nothing to execute: the module has run already. The import system has set the old name's spec on it."""
        assert module.__spec__ is not None
        name, module.__spec__ = module.__spec__.name, module.__spec__.loader_state
        if name == _SHADOWED.rpartition(".")[0]:
            sys.modules[_SHADOWED] = import_module(_MOVED[_SHADOWED])


def install() -> None:
    """Install the finder before Python's own, which would load the files a second time."""
    sys.meta_path.insert(0, _Finder())


keep_old_names(__name__)
