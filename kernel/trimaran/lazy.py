"""Modules that import their names on first use.

The names are listed once, in the module's stub, one per line: `from trimaran_client.admin.auth import Auth as Auth`. Type
checkers and editors read the same lines. `from trimaran_client import *` adds the names of another such module.

lazy_loader 0.6 cannot replace this: it only loads names from below the calling package, and its `attach_stub` rejects
several of our stubs, which re-export names of other packages (`trimaran.connect`, for example).
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable
from importlib import import_module
from pkgutil import get_data
from typing import Any

_LINE = re.compile(r"^from (\S+) import (\w+) as \2\b", re.MULTILINE)
_STAR = re.compile(r"^from (\S+) import \*", re.MULTILINE)


def lazy(package: str, stub: str = "__init__.pyi") -> tuple[Callable[[str], Any], Callable[[], list[str]], list[str]]:
    """`__getattr__`, `__dir__` and `__all__` for the module that the stub describes. Call it in that module."""
    module = package if stub == "__init__.pyi" else f"{package}.{stub.removesuffix('.pyi')}"
    text = get_data(package, stub)
    assert text is not None, f"{package} is installed without {stub}"
    home = {name: source for source in _STAR.findall(text.decode()) for name in import_module(source).__all__}
    home |= {name: source for source, name in _LINE.findall(text.decode())}

    def get(name: str) -> Any:
        source = home.get(name)
        if source is None:
            raise AttributeError(f"module {module!r} has no attribute {name!r}")
        if source == module:  # a module of this package
            return import_module(f"{source}.{name}")
        value = getattr(import_module(source), name)
        setattr(sys.modules[module], name, value)  # later lookups do not call this function
        return value

    return get, lambda: sorted(home), sorted(home)
