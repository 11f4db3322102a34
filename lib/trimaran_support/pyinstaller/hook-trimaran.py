# ruff: noqa: N999 - PyInstaller requires this name
"""What PyInstaller cannot find: lazy imports, those of compiled modules, plugins, their entry points, and data files."""

import ast
from collections.abc import Iterator
from importlib.metadata import distributions, files
from importlib.util import find_spec
from pathlib import Path
from pkgutil import iter_modules

from PyInstaller.utils.hooks import collect_data_files, copy_metadata

from trimaran.disk.listing import matching

#: The command line and the development tools, whose dependencies are large.
_OMITTED = (
    "trimaran_cli",
    "trimaran.__main__",
    "trimaran_testing",
    "trimaran_tools.api_build",
    "trimaran_support.pyinstaller",
)


def _modules(package: str) -> Iterator[str]:
    """Imports none of them, because a plugin's extra may be missing."""
    spec = find_spec(package)
    for root in map(Path, (spec and spec.submodule_search_locations) or ()):
        for source in matching(root, "**/*.py"):
            yield ".".join(source.relative_to(root.parent).with_suffix("").parts).removesuffix(".__init__")
            if any(matching(source.parent, f"{source.stem}.*.so")):
                yield from _imports(source)


def _imports(source: Path) -> Iterator[str]:
    for node in ast.walk(ast.parse(source.read_bytes())):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module:
            yield node.module


# mypyc puts the code of all compiled modules into one library.
hiddenimports = [file.name.partition(".")[0] for file in files("trimaran") or () if "__mypyc." in file.name]
# trio uses attrs, which imports some of its own modules lazily.
hiddenimports += [*_modules("attr"), *_modules("attrs")]
datas = []
for _, _name, _is_package in iter_modules():
    if _is_package and _name.partition("_")[0] == "trimaran" and _name not in _OMITTED:
        hiddenimports += _modules(_name)
        datas += collect_data_files(_name)
for _distribution in distributions():
    if _plugins := [entry.module for entry in _distribution.entry_points if entry.group.startswith("trimaran.")]:
        hiddenimports += _plugins
        datas += copy_metadata(_distribution.name)
hiddenimports = sorted(
    {name for name in hiddenimports if not any(f"{name}.".startswith(f"{each}.") for each in _OMITTED)}
)
