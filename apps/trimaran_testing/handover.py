"""Hands a test's work over to a new interpreter, with the state that its fixtures have prepared.

The child imports each module from the file that the test's process used, so pytest's import mode does not matter.
It gets the suite's attributes, those of its classes and their modules, and active patches. Other modules are as their
import leaves them. Fixtures do not run again, because they may start servers.
"""

from __future__ import annotations

import gc
import os
import pickle
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from importlib.machinery import ModuleSpec
from importlib.util import spec_from_file_location
from types import ModuleType
from typing import Any

from trimaran.file_status import is_file
from trimaran_testing.pickling import NotTransferableError, dumps, loads

#: By module name: its file, and its folders if it is a package.
_Places = dict[str, tuple[str | None, list[str] | None]]
_MISSING = object()


def pack(suite: object, work: Callable[..., None]) -> bytes:
    """Raises NotTransferableError, or any error of pickle."""
    attributes = [each for owner in _owners(suite) for each in _attributes(owner)]
    state = dumps((attributes, list(_patches()))), dumps(work)
    return pickle.dumps((os.getcwd(), dict(os.environ), sys.path, _places(), *state))


def unpack(data: bytes) -> Any:
    """Prepare this process, and return the work."""
    folder, environment, sys.path[:], places, state, work = loads(data)
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environment)
    sys.meta_path[:] = [_FileFinder(places), *sys.meta_path, _PackageFinder(places)]
    attributes, patches = loads(state)
    for attribute in attributes:
        _restore(*attribute)
    for owner, name, value in patches:
        setattr(owner, name, value)
    os.environ.update(environment)  # importing the test's module may have changed it
    return loads(work)


def _owners(suite: object) -> list[object]:
    """The author's modules and classes."""
    others = {"trimaran_testing", *sys.stdlib_module_names}
    classes = [each for each in type(suite).__mro__ if each.__module__.partition(".")[0] not in others]
    return [*dict.fromkeys(sys.modules[each.__module__] for each in classes), *classes]


def _attributes(owner: object) -> Iterator[tuple[object, str, str, bytes | None]]:
    for name, value in list(vars(owner).items()):
        if name.startswith(("__", "@", "_abc_", "_pytest", "pytestmark")):
            continue
        try:
            data = dumps(value)
        except NotTransferableError:
            raise
        except Exception:
            data = None  # importing the module must create it again
        yield owner, name, _kind(value), data


def _restore(owner: object, name: str, kind: str, data: bytes | None) -> None:
    imported = vars(owner).get(name, _MISSING)
    if data is None:
        if _kind(imported) != kind or _is_picklable(imported):
            raise NotTransferableError(f"cannot pickle {name} of {owner}")
        return
    with suppress(Exception):
        if imported is not _MISSING and dumps(imported) == data:
            return  # keeps the identity of sentinels
    value = loads(data)
    if type(imported) is type(value) is dict:  # another module may share it
        imported.clear()
        imported.update(value)
    else:
        setattr(owner, name, value)


def _kind(value: object) -> str:
    return type(value).__qualname__


def _patches() -> Iterator[tuple[object, str, object]]:
    """The attributes that `monkeypatch` and `mock.patch` have replaced. Neither keeps a list of all its patches."""
    names = [("pytest", "MonkeyPatch"), ("unittest.mock", "_patch"), ("unittest.mock", "_patch_dict")]
    kinds = tuple(getattr(sys.modules[module], name) for module, name in names if module in sys.modules)
    for state in [vars(each) for each in gc.get_referrers(*kinds) if type(each) in kinds]:
        is_patched = state.get("_original") not in (None, state.get("in_dict"))  # an ended patch keeps its copy
        changed = [(state["in_dict"],)] if is_patched else state.get("_setitem", ())
        if any(mapping is not os.environ for mapping, *_ in changed):
            raise NotTransferableError("a patch has changed a dictionary")
        patched = [(state["target"], state["attribute"])] if "target" in state else state.get("_setattr", ())
        for owner, name, *_ in patched:
            if not getattr(owner, "__module__", "").startswith(("_pytest", "pytest")):
                yield owner, name, vars(owner)[name]


def _is_picklable(value: object) -> bool:
    try:
        dumps(value)
    except Exception:
        return False
    return True


def _places() -> _Places:
    places: _Places = {}
    others = {"trimaran", "__main__", *sys.stdlib_module_names}
    for name, module in list(sys.modules.items()):
        found = vars(module) if type(module) is ModuleType else {}
        if found.get("__name__") == name and name.partition(".")[0] not in others:
            folders = found.get("__path__")
            places[name] = found.get("__file__"), folders if isinstance(folders, list) else None
    return places


class _FileFinder:
    def __init__(self, places: _Places) -> None:
        self._places = places

    def find_spec(self, name: str, *_: object) -> ModuleSpec | None:
        file, folders = self._places.get(name, (None, None))
        if file is None or not is_file(file):
            return None
        return spec_from_file_location(name, file, submodule_search_locations=folders)


class _PackageFinder(_FileFinder):
    """Creates the empty packages that `--import-mode=importlib` puts above a test module."""

    def find_spec(self, name: str, *_: object) -> ModuleSpec | None:
        is_parent = any(each.startswith(f"{name}.") for each in self._places)
        return ModuleSpec(name, None, is_package=True) if is_parent else None
