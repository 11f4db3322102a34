"""Makes modules available under their names in earlier releases.

`import trimaran.client.recipes.queue` returns the module trimaran_client.recipes.queue itself, so an error class is the
same under both names. The stubs `client.pyi`, `recipes.pyi` and `testing/` describe this to type checkers.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import ModuleType

#: A row also applies to all modules below a package.
MOVED = {
    "trimaran.cli": "trimaran_cli",
    "trimaran.client": "trimaran_client",
    "trimaran.errors": "trimaran_client.errors",
    "trimaran.member.call": "trimaran.api.call",
    "trimaran.raft.errors": "trimaran.order.errors",
    "trimaran.raft.ready": "trimaran.order.ready",
    "trimaran.raft.types": "trimaran.order.types",
    "trimaran.recipes": "trimaran_client.recipes",
    "trimaran.testing": "trimaran_testing",
    "trimaran.runtime.check": "trimaran_tools.check",
    "trimaran.runtime.restore": "trimaran_tools.restore",
    "trimaran.runtime.following": "trimaran_tools.catch_up",
    "trimaran.runtime.revision_bump": "trimaran_tools.revision_bump",
    "trimaran.runtime.new_directory": "trimaran_tools.new_directory",
    "trimaran.runtime.snapshot_file": "trimaran_tools.snapshot_file",
    "trimaran.runtime.shared.fill": "trimaran_tools.fill_log",
    "trimaran.api.build": "trimaran_tools.api_build",
    "trimaran.api.stub": "trimaran_tools.api_stub",
    "trimaran.runtime.shared": "trimaran_shared_log",
    "trimaran.runtime.shared.answers": "trimaran_shared_log.responses",
    "trimaran.runtime.shared.appender": "trimaran_shared_log.appender",
    "trimaran.runtime.shared.batch": "trimaran_shared_log.batch",
    "trimaran.runtime.shared.calls": "trimaran_shared_log.calls",
    "trimaran.runtime.shared.exchange": "trimaran_shared_log.exchange",
    "trimaran.runtime.shared.first": "trimaran_shared_log.initial_state",
    "trimaran.runtime.shared.order": "trimaran_shared_log.core",
    "trimaran.runtime.shared.pause": "trimaran_shared_log.backoff",
    "trimaran.runtime.shared.snapshot": "trimaran_shared_log.snapshot",
    "trimaran.runtime.shared.start": "trimaran_shared_log.start",
    "trimaran.state.bolt": "trimaran_snapshot.bolt",
    "trimaran.state.bolt_writer": "trimaran_snapshot.bolt_writer",
    "trimaran.state.etcd_database": "trimaran_snapshot.etcd_database",
    "trimaran.state.etcd_dump": "trimaran_snapshot.etcd_dump",
    "trimaran.hooks.sockets": "trimaran_support.sockets",
    "trimaran.hooks.framing": "trimaran_support.framing",
    "trimaran.hooks.text": "trimaran_support.text",
    "trimaran.hooks.names": "trimaran_support.certificate_names",
    "trimaran.hooks.tls": "trimaran_support.tls",
    "trimaran.tls": "trimaran_support.tls_files",
    "trimaran.hooks.datadir": "trimaran.disk.datadir",
    "trimaran.hooks.fsync": "trimaran.disk.fsync",
    "trimaran.member.services.lock": "trimaran_concurrency.lock",
    "trimaran.member.services.election": "trimaran_concurrency.election",
    "trimaran.member.services.waiting": "trimaran_concurrency.waiting",
    "trimaran.member.services.health": "trimaran_health",
    "trimaran.order.order": "trimaran.order.interface",
    "trimaran.raft.confchange": "trimaran.raft.reconfigure",
    "trimaran.runtime.figures": "trimaran_metrics",
    "trimaran.runtime.variables": "trimaran.runtime.debug_vars",
    "trimaran.runtime.own_certificates": "trimaran_support.self_signed",
    "trimaran_client.blocking.following": "trimaran_client.blocking.prefix_recipes",
    "trimaran_client.embedded.following": "trimaran_client.embedded.tracing",
    "trimaran_client.recipes.following": "trimaran_client.recipes.prefix_feed",
    "trimaran_client.blocking.faces": "trimaran_client.blocking.adapters",
    "trimaran_client.blocking.errands": "trimaran_client.blocking.callbacks",
    "trimaran_client.remote.lasting": "trimaran_client.remote.persistent_stream",
    "trimaran_client.recipes.unbroken": "trimaran_client.recipes.shielded",
    "trimaran_client.embedded.answers": "trimaran_client.embedded.responses",
    "trimaran_cli.migration.following": "trimaran_cli.migration.cutover",
    "trimaran_testing.sim.judge": "trimaran_testing.sim.checks",
    "trimaran_etcd.h2.commons": "trimaran_etcd.h2.shared_limits",
    "trimaran_argon2.kept": "trimaran_argon2.hashes",
    "trimaran_console.reading": "trimaran_console.read_only",
}


def todays_name(name: str) -> str | None:
    """The module's current name; None if it has not moved."""
    for old, new in sorted(MOVED.items(), reverse=True):
        if name == old or name.startswith(f"{old}."):
            return new + name[len(old) :]
    return None


class _Finder(MetaPathFinder, Loader):
    def find_spec(
        self,
        name: str,
        path: Sequence[str] | None,  # noqa: ARG002
        target: ModuleType | None = None,  # noqa: ARG002
    ) -> ModuleSpec | None:
        today = todays_name(name) if name.startswith("trimaran.") else None
        if today is None:
            return None
        try:
            found = import_module(today).__spec__
        except ModuleNotFoundError as exc:
            if exc.name != today:
                raise
            return None
        assert found is not None
        spec = ModuleSpec(name, self, origin=found.origin, loader_state=found)
        spec.submodule_search_locations = found.submodule_search_locations
        return spec

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        return sys.modules[spec.loader_state.name]

    def exec_module(self, module: ModuleType) -> None:
        """Nothing to execute: the module has run already. The import system has set the old name's spec on it."""
        assert module.__spec__ is not None
        module.__spec__ = module.__spec__.loader_state


def install() -> None:
    """Install the finder before Python's own, which would load the files a second time."""
    sys.meta_path.insert(0, _Finder())
