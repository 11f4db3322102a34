"""The one list of public imports. docs/reference/imports.md, the layering test and the released surfaces derive from it.

Imports no trimaran module itself, so it can describe whichever release is on `sys.path`.
"""

import ast
from functools import cache
from importlib import import_module
from inspect import ismodule
from pathlib import Path

#: By audience. Each entry is one module, without the modules below it, or one name in a module.
PUBLIC = {
    "applications": ["trimaran", "trimaran.client", "trimaran.errors", "trimaran.recipes"],
    "annotations in applications": ["trimaran_support.tls_files.FilePath", "trimaran_tools.Restored"],
    "Django projects": ["trimaran_django", "trimaran_django.testing"],
    "plugins": [
        "trimaran.hooks",
        "trimaran.hooks.activity",
        "trimaran.hooks.auth",
        "trimaran.hooks.commands",
        "trimaran.hooks.frontend",
        "trimaran.hooks.loader",
        "trimaran.hooks.log",
        "trimaran.hooks.order",
        "trimaran.hooks.pages",
        "trimaran.hooks.policy",
        "trimaran.hooks.services",
        "trimaran.hooks.spec",
        "trimaran.hooks.storage",
        "trimaran.hooks.tasks",
        "trimaran.hooks.transport",
        "trimaran.hooks.wrapper",
    ],
    "the types that plugins handle": [
        "trimaran.api.call",
        "trimaran.api.errors",
        "trimaran.api.messages",
        "trimaran.api.policy",
        "trimaran.api.keyrange.KeyRange",
        "trimaran.api.long_message.LongMessage",
        "trimaran.hooks.discovery.Loader",
        "trimaran.hooks.discovery.PluginError",
        "trimaran.hooks.discovery.PluginSource",
        "trimaran.order",
        "trimaran.order.conf_change",
        "trimaran.order.errors",
        "trimaran.order.interface",
        "trimaran.order.ready",
        "trimaran.order.types",
        "trimaran.mvcc.batch",
        "trimaran.mvcc.revision",
        "trimaran.metrics.family",
        "trimaran.metrics.histogram",
    ],
    "helpers for plugins": [
        "trimaran.disk.fsync",
        "trimaran_support.framing",
        "trimaran_support.ordered",
        "trimaran_support.ordered.database",
        "trimaran_support.sockets",
        "trimaran_support.tcp_frontend",
    ],
    "commands plugins": ["trimaran_cli.api"],
    "consensus plugins built on Raft": ["trimaran.raft.Config", "trimaran.raft.Raft"],
    "the settings of a test cluster": ["trimaran.node.AutoCompactionMode", "trimaran.node.NodeConfig"],
    "files encrypted with a member's keys": [
        "trimaran_encrypted.Keyring",
        "trimaran_encrypted.Encryption",
        "trimaran_encrypted.cipher.Key",
        "trimaran_encrypted.files.StreamEncoder",
        "trimaran_support.key_report.KeyReport",
    ],
    "the metrics of an embedded node": ["trimaran_etcd.metrics.exposition.Exposition"],
    "tests": [
        "trimaran_testing",
        "trimaran_testing.fixtures",
        "trimaran_testing.failover",
        "trimaran_testing.backends",
        "trimaran_testing.recording",
        "trimaran_testing.frontend_member.FakeMember",
    ],
}
#: Of these classes, only the members of an interface are public.
INTERFACES = {"trimaran.raft.Raft": "trimaran.order.Consensus"}

ENTRIES = [entry for entries in PUBLIC.values() for entry in entries]


@cache
def public_names():
    """The full path of every public module and name."""
    return frozenset(path for entry in ENTRIES for path in expand(entry))


def expand(entry):
    """The entry, and the full paths of its public names if it is a module."""
    yield entry
    if ismodule(value := resolve(entry)):
        yield from (f"{entry}.{name}" for name in _exported(value))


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
