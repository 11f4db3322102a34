"""The one list of public imports. docs/reference/imports.md, the layering test and the released surfaces derive from it.

Imports no trimaran module itself, so it can describe whichever release is on `sys.path`.
"""

import ast
import pkgutil
from functools import cache
from importlib import import_module
from inspect import ismodule
from pathlib import Path

#: By audience. `a.b.*` is a package with all its modules. Any other entry is one module, or one name in a module.
PUBLIC = {
    "applications": ["trimaran", "trimaran.client", "trimaran.errors", "trimaran.recipes"],
    "Django projects": ["trimaran_django", "trimaran_django.testing"],
    "plugins": [
        "trimaran.hooks.*",
        "trimaran.api.*",
        "trimaran.order.*",
        "trimaran.disk.*",
        "trimaran.mvcc.batch",
        "trimaran.mvcc.revision",
        "trimaran.metrics.family",
        "trimaran.metrics.histogram",
        "trimaran_support.*",
    ],
    "commands plugins": ["trimaran_cli.api"],
    "consensus plugins built on Raft": ["trimaran.raft.Config", "trimaran.raft.Raft"],
    "launchers and offline tools": ["trimaran.node", "trimaran_tools"],
    "files encrypted with a member's keys": [
        "trimaran_encrypted.Keyring",
        "trimaran_encrypted.Encryption",
        "trimaran_encrypted.cipher.Key",
        "trimaran_encrypted.files.StreamEncoder",
        "trimaran_encrypted.files.open_stream",
    ],
    "the metrics of an embedded node": ["trimaran_etcd.metrics.exposition.Exposition"],
    "tests": [
        "trimaran_testing",
        "trimaran_testing.fixtures",
        "trimaran_testing.failover",
        "trimaran_testing.cluster",
        "trimaran_testing.local.LocalNet",
        "trimaran_testing.backends",
        "trimaran_testing.recording",
        "trimaran_testing.frontend_member.FakeMember",
    ],
}
#: Documented by earlier releases. They keep working, but new code should use the paths above.
FORMER = ["trimaran.member.call", "trimaran.runtime.node.NodeError"]
#: Internal modules of public packages.
INTERNAL = [
    "trimaran_support.pyinstaller",
    "trimaran_support.self_signed",
    *(f"trimaran_support.ordered.{name}" for name in ("folders", "rows", "state")),
]
#: Of these classes, only the members of an interface are public.
INTERFACES = {"trimaran.raft.Raft": "trimaran.order.Consensus"}

ENTRIES = [entry for entries in PUBLIC.values() for entry in entries]


@cache
def public_names():
    """The full path of every public module and name."""
    return frozenset(path for entry in ENTRIES for path in expand(entry))


def modules_and_single_names():
    """Every public module, and the names that are public although their module is not."""
    modules = {path for path in public_names() if ismodule(value := resolve(path)) and value.__name__ == path}
    return sorted(modules | {entry.removesuffix(".*") for entry in ENTRIES})


def expand(entry):
    """The full paths of the modules and names that an entry covers."""
    path = entry.removesuffix(".*")
    value = resolve(path)
    yield path
    if ismodule(value):
        yield from (f"{path}.{name}" for name in _exported(value))
    if entry.endswith(".*"):
        for module in pkgutil.iter_modules(value.__path__, f"{path}."):
            if module.name not in INTERNAL:
                yield from expand(module.name + ".*" * module.ispkg)


def resolve(path):
    """The module or name at a dotted path, as `from ... import ...` finds it. Raises ImportError."""
    parent, _, name = path.rpartition(".")
    if parent and hasattr(owner := resolve(parent), name):
        return getattr(owner, name)
    return import_module(path)


def _exported(module):
    """`__all__`, or the names that the module's stub or source defines or re-exports."""
    if hasattr(module, "__all__"):
        return module.__all__
    file = Path(module.__file__)
    stem = file.with_name(file.name.partition(".")[0])  # a compiled module's file has two suffixes
    source = next(path for path in map(stem.with_suffix, (".pyi", ".py")) if path.exists()).read_text(encoding="utf-8")
    imports = [node for node in ast.parse(source).body if isinstance(node, ast.ImportFrom)]
    reexported = [alias.name for node in imports for alias in node.names if alias.asname == alias.name]
    return [name for name in [*defined(source), *reexported] if hasattr(module, name)]


def defined(source):
    """The names that a module's source defines, except private names and type variables."""
    for node in ast.parse(source).body:
        targets = getattr(node, "targets", [getattr(node, "target", None)])
        for name in [getattr(node, "name", ""), *(each.id for each in targets if isinstance(each, ast.Name))]:
            if len(name) > 1 and not name.startswith("_"):  # a single letter is a type variable
                yield name
