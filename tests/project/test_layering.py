"""The layers of the kernel and the packages around it: which may import which. docs/design.md has the diagram."""

from __future__ import annotations

import ast
import pkgutil
import re
import tomllib
from collections.abc import Iterable, Iterator
from functools import cache
from graphlib import TopologicalSorter
from itertools import pairwise
from pathlib import Path

import pytest

from tests.build import REPOSITORY
from tests.public import expand, public_names, resolve

KERNEL = REPOSITORY / "kernel" / "trimaran"
PLUGINS = {path.parent.name: path.parent for path in sorted(REPOSITORY.glob("plugins/*/trimaran_*/__init__.py"))}
#: The packages, but with each part of the node in place of trimaran_server: a part has its own libraries.
UNITS = {name: path for name, path in PLUGINS.items() if name != "trimaran_server"} | {
    f"trimaran_server.{path.stem}": path
    for path in sorted(PLUGINS["trimaran_server"].glob("[!_]*"))
    if path.suffix in ("", ".py")
}

#: Lowest first: a layer may import itself and those before it.
LAYERS = ("api", "metrics", "order", "raft", "mvcc", "state", "member", "hooks", "disk", "runtime")
#: The packages that have a map in each `__init__.py`.
MAPPED = (KERNEL / "member", KERNEL / "runtime", PLUGINS["trimaran_client"], PLUGINS["trimaran_host"])
#: The code around a node that runs in a program's own process.
IN_PROGRAMS = [
    PLUGINS["trimaran_client"],
    *(PLUGINS["trimaran_host"] / each for each in ("starting", "embedded", "shared")),
]
#: The main packages around the kernel, lowest first.
ORDER = ("client", "parts", "settings", "tools", "backup", "host", "testing", "cli")
#: The layers without I/O. They must not import WORLD.
PURE = LAYERS[:7]
#: Modules of `trimaran` that only give the client and the command line their public paths.
FACADES = {"__main__.py", "client.py", "errors.py", "recipes.py"}
CLIENT_PATHS = ("trimaran.client", "trimaran.errors", "trimaran.recipes")
ENTRY_POINTS = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]["entry-points"]
#: The folders in plugins/ that are not named after a kind of plugin, and those that have two related kinds.
NOT_KINDS = {"client", "parts", "support", "testing"}
KINDS_IN = {"auth": ["auth", "authorizer"], "storage": ["storage", "wrapper"]}

#: Internals that every built-in plugin may import, although they are not offered to others: the modules directly in
#: these packages, and these modules. As in a public module, only the names that a module defines or re-exports count.
SHARED_PACKAGES = ("trimaran.api", "trimaran.disk", "trimaran.hooks", "trimaran_support")
SHARED_MODULES = ("trimaran.node", "trimaran_tools")

_PART = "a part of the node"
_FORMATS = "reads or writes the kernel's stored formats"
#: The modules and packages that may use the kernel's internals, each with its reason.
INSIDERS = {
    **{name: _PART for name in UNITS if name.startswith("trimaran_server.")},
    "trimaran_server.self_signed": _PART,
    "trimaran_settings.preflight": "opens the plugins as a starting node does",
    "trimaran_testing.sim": "the simulator replaces the node's clock, threads and disk, and checks its internal state",
    "trimaran_host.closed_store": _FORMATS,
    "trimaran_host.counters": "must act in the very step in which the store commits",
    "trimaran_host.rollback": "reads the member's versions, which a policy may hide from the program",
    "trimaran_host.shared.restore_check": "reads whether the member is alone",
    "trimaran_host.starting.sequence": "records which observers are required, and reads whether the member is alone",
    "trimaran_snapshot.etcd_database": _FORMATS,
    "trimaran_snapshot.etcd_deadlines": _FORMATS,
    "trimaran_snapshot.etcd_dump": _FORMATS,
    "trimaran_tools.catch_up": _FORMATS,
    "trimaran_tools.check": _FORMATS,
    "trimaran_tools.aging": _FORMATS,
    "trimaran_cli.deployment.closed_store": _FORMATS,
    "trimaran_tools.fill_log": _FORMATS,
    "trimaran_tools.restore": _FORMATS,
    "trimaran_tools.revision_bump": _FORMATS,
    "trimaran_cli.salvage": _FORMATS,
    "trimaran_tools.snapshot_file": _FORMATS,
    "trimaran_tools.state_digest": _FORMATS,
    "trimaran_tools.stored_state": _FORMATS,
}
PARTS = [insider for insider, reason in INSIDERS.items() if reason == _PART]
#: For each package, the others whose internal modules it may import. Apart from the first two, none is a plugin.
LIBRARIES = {
    # Its own HTTP/2, which is a separate package only because the client shares it.
    "trimaran_etcd": {"trimaran_h2"},
    # The `trimaran` program itself: the command line of all these packages, and the host of command plugins.
    "trimaran_cli": {
        "trimaran_backup", "trimaran_client", "trimaran_diagnostics", "trimaran_encrypted", "trimaran_settings",
        "trimaran_console", "trimaran_etcd", "trimaran_host", "trimaran_nacl", "trimaran_policy", "trimaran_testing",
        "trimaran_tools",
    },
    "trimaran_server.callers": {"trimaran_client"},
    "trimaran_client": {"trimaran_h2"},
    "trimaran_django": {"trimaran_client"},
    "trimaran_host": {
        "trimaran_backup", "trimaran_client", "trimaran_etcd", "trimaran_server.shared_log", "trimaran_settings", "trimaran_tools",
    },
    "trimaran_server.metrics": {"trimaran_server.upkeep"},
    "trimaran_server.services.maintenance": {"trimaran_snapshot", "trimaran_server.upkeep"},
    "trimaran_server.assembly": {*PARTS, "trimaran_support"},
    "trimaran_server.plugins.services": {"trimaran_server.callers", "trimaran_client"},
    "trimaran_settings": {"trimaran_server.assembly", "trimaran_server.plugins.frontends"},
    "trimaran_server.shared_log": {"trimaran_server.upkeep"},
    "trimaran_server.plugins.tasks": {"trimaran_server.callers", "trimaran_client", "trimaran_server.services.maintenance"},
    "trimaran_testing": {
        "trimaran_backup", "trimaran_client", "trimaran_encrypted", "trimaran_etcd", "trimaran_settings",
        "trimaran_h2", "trimaran_host", "trimaran_server.shared_log", "trimaran_tools",
    },
    "trimaran_tools": {
        "trimaran_encrypted", "trimaran_lmdb", "trimaran_server.assembly", "trimaran_segments", "trimaran_server.plugins.services",
        "trimaran_server.shared_log", "trimaran_snapshot", "trimaran_sqlite",
    },
}  # fmt: skip
WORLD = {
    "anyio", "asyncio", "logging", "os", "pluggy", "random", "select", "signal", "socket", "sqlite3",
    "ssl", "structlog", "subprocess", "threading", "time", "trio",
}  # fmt: skip


def imports(path: Path) -> Iterator[str]:
    """The full names of the modules, and of the names in modules, that a file imports."""
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, f"{path}: imports are written in full"
            yield from (f"{node.module}.{alias.name}" for alias in node.names)


@cache
def imported(folder: Path) -> list[tuple[Path, str]]:
    """(file, name) for every import in the folder, or in a single file."""
    files = sorted(folder.rglob("*.py")) if folder.is_dir() else [folder]
    found = [(path.relative_to(REPOSITORY), name) for path in files for name in imports(path)]
    assert found, f"{folder} has no modules"
    return found


def layer_of(name: str) -> str | None:
    """The layer of a module; None for external modules, and for shared ones such as trimaran.failures."""
    return next((layer for layer in LAYERS if f"{name}.".startswith(f"trimaran.{layer}.")), None)


def test_every_kernel_package_is_a_layer() -> None:
    assert [path.name for path in KERNEL.parent.iterdir()] == ["trimaran"]
    assert {path.parent.name for path in KERNEL.glob("*/__init__.py")} == set(LAYERS)


@pytest.mark.parametrize("layer", LAYERS)
def test_layer_imports_only_lower_layers(layer: str) -> None:
    # Raft does not even import the API, so it could be used alone.
    alone = {"order": {layer}, "raft": {layer, "order"}}
    allowed = alone.get(layer) or set(LAYERS[: LAYERS.index(layer) + 1])
    assert not [(path, name) for path, name in imported(KERNEL / layer) if layer_of(name) not in allowed | {None}]


@pytest.mark.parametrize(
    "folder",
    [*(KERNEL / layer for layer in PURE), PLUGINS["trimaran_h2"], PLUGINS["trimaran_etcd"] / "h2"],
    ids=lambda path: path.name,
)
def test_pure_code_imports_no_io(folder: Path) -> None:
    assert not [(path, name) for path, name in imported(folder) if name.split(".")[0] in WORLD]


@pytest.mark.parametrize("duty", ["auto_compaction", "corruption", "promotion", "reach", "space_alarm", "verdict"])
def test_duty_imports_no_io(duty: str) -> None:
    assert not [name for name in imports(UNITS["trimaran_server.upkeep"] / f"{duty}.py") if name.split(".")[0] in WORLD]


@pytest.mark.parametrize("module", ["decision", "terms"])
def test_decisions_of_a_shared_store_import_no_io(module: str) -> None:
    names = imports(PLUGINS["trimaran_host"] / "shared" / f"{module}.py")
    assert not [name for name in names if name.split(".")[0] in {*WORLD, "pathlib", "trimaran_client"}]


def test_client_takes_clocks_and_randomness_from_its_system() -> None:
    """Otherwise a simulated run would not repeat. The simulator runs no thread, and reverts without a spool."""
    exempt = ("trimaran_client.system", "trimaran_client.blocking", "trimaran_client.undo.spool")
    exempt += ("trimaran_client.loop_clock",)  # it leaves the simulator's clocks alone
    exempt += ("trimaran_host.shared.head_start",)  # only for the blocking client
    found = [
        (path, name) for each in IN_PROGRAMS for path, name in imported(each) if not is_below(module_of(path), exempt)
    ]
    assert not [(path, name) for path, name in found if name.split(".")[0] in ("random", "secrets", "time", "uuid")]


def test_client_logs_only_through_its_relay() -> None:
    """Any other logger would run the program's handlers in a blocking client's own thread."""
    files = [path for folder in IN_PROGRAMS for path in folder.rglob("*.py")]
    assert [path.name for path in files if "getLogger" in path.read_text()] == ["log_relay.py"]


def test_only_its_plugin_and_the_simulator_import_raft() -> None:
    """All other code uses the interfaces in trimaran.order, so that another consensus can replace Raft."""
    for path, name in imported(KERNEL) + imported(REPOSITORY / "plugins"):
        if layer_of(name) == "raft":
            assert {"raft", "trimaran_raft", "sim"} & set(path.parts), f"{path} imports {name}"


@cache
def fronts() -> dict[str, str]:
    """For each name that a stub re-exports lazily, such as trimaran.node.check_plugins: where it comes from."""
    found = {}
    for stub in [*KERNEL.rglob("*.pyi"), *REPOSITORY.glob("plugins/*/trimaran_*/**/*.pyi")]:
        module = f"{package_name(stub.parent)}.{stub.stem}".removesuffix(".__init__")
        found |= {f"{module}.{name.rpartition('.')[2]}": name for name in imports(stub)}
    return found


def package_behind(name: str) -> str:
    if is_below(name, CLIENT_PATHS):
        return "trimaran_client"
    return package_behind(fronts()[name]) if fronts().get(name, name) != name else name.split(".")[0]


def test_packages_import_each_other_in_one_order() -> None:
    """Delayed imports count, and so do those through a public front such as `trimaran.client`."""
    uses = {
        package: {package_behind(name) for _, name in imported(folder)} & PLUGINS.keys() - {package}
        for package, folder in PLUGINS.items()
    }
    for lower, higher in pairwise(ORDER):
        uses[f"trimaran_{higher}"].add(f"trimaran_{lower}")
    assert set(TopologicalSorter(uses).static_order()) == PLUGINS.keys()  # or CycleError, which lists the cycle


def test_kernel_imports_no_plugin() -> None:
    assert not [
        (path, name)
        for path, name in imported(KERNEL)
        if name.split(".")[0] in PLUGINS and not (path.name in FACADES and path.parent.name == "trimaran")
    ]


def module_of(path: Path) -> str:
    """The name of a file below plugins/KIND/."""
    return ".".join(path.with_suffix("").parts[2:])


def is_below(name: str, parents: Iterable[str]) -> bool:
    return f"{name}.".startswith(tuple(f"{parent}." for parent in parents))


@cache
def shared_names() -> frozenset[str]:
    """What a package may import from any other: the public names, and the shared internals."""
    modules = [*SHARED_PACKAGES, *SHARED_MODULES]
    for package in SHARED_PACKAGES:
        found = pkgutil.iter_modules(resolve(package).__path__, f"{package}.")
        modules += [module.name for module in found if not module.ispkg and module.name not in INSIDERS]
    return public_names().union(*map(expand, modules))


def kernel_internals(package: str) -> list[tuple[str, str]]:
    """(module, name) for the package's imports from the kernel's layers that are not shared."""
    return [
        (module_of(path), name)
        for path, name in imported(UNITS[package])
        if layer_of(name) and name not in shared_names()
    ]


@pytest.mark.parametrize("package", UNITS)
def test_package_imports_internals_only_from_its_libraries(package: str) -> None:
    others = UNITS.keys() - {package} - LIBRARIES.get(package, set())
    found = imported(UNITS[package])
    assert not [(path, name) for path, name in found if is_below(name, others) and name not in shared_names()]


@pytest.mark.parametrize("package", UNITS)
def test_only_insiders_import_internals_of_the_kernel(package: str) -> None:
    assert not [(module, name) for module, name in kernel_internals(package) if not is_below(module, INSIDERS)]


@pytest.mark.parametrize("insider", INSIDERS)
def test_insider_needs_its_exemption(insider: str) -> None:
    package = next(unit for unit in UNITS if is_below(insider, [unit]))
    assert any(is_below(module, [insider]) for module, _ in kernel_internals(package))


def test_parts_are_those_that_the_kernel_loads() -> None:
    assert ENTRY_POINTS["trimaran.kernel"] == {"parts": "trimaran_server.assembly:PARTS"}
    loaded = ["trimaran_server.assembly", *(name for _, name in imported(UNITS["trimaran_server.assembly"]))]
    assert not [part for part in PARTS if not any(is_below(name, [part]) for name in loaded)]


def test_map_of_the_parts_is_complete() -> None:
    rows = re.findall(r"(?m)^(\w+)(?:\.py|/)  ", (PLUGINS["trimaran_server"] / "__init__.py").read_text())
    assert {f"trimaran_server.{row}" for row in rows} == UNITS.keys() - PLUGINS.keys()


def test_plugins_have_no_exemptions() -> None:
    groups = [points for group, points in ENTRY_POINTS.items() if re.match(r"trimaran\.(?!kernel)", group)]
    plugins = {re.split("[.:]", target)[0] for points in groups for target in points.values()}
    assert not [insider for insider in INSIDERS if is_below(insider, plugins)]
    assert plugins & LIBRARIES.keys() == {"trimaran_etcd", "trimaran_cli"}


def test_layers_do_not_import_the_public_front() -> None:
    assert not [(path, name) for path, name in imported(KERNEL) if is_below(name, ["trimaran.node"])]


def test_no_test_module_imports_another() -> None:
    assert not [(path, name) for path, name in imported(REPOSITORY / "tests") if is_test_module(name)]


def is_test_module(name: str) -> bool:
    """`name` is a module, or a name in one."""
    paths = [REPOSITORY / f"{each.replace('.', '/')}.py" for each in (name, name.rpartition(".")[0])]
    return any(path.name.startswith("test_") and path.exists() for path in paths)


def test_client_imports_no_server_code() -> None:
    """The exception is `embedded`, which calls a node."""
    for path, name in imported(PLUGINS["trimaran_client"]):
        if path.parent.name != "embedded":
            assert layer_of(name) in ("api", None) or name.startswith(("trimaran.disk.fsync", "trimaran.disk.forks")), (
                f"{path} imports {name}"
            )
            assert not name.startswith(("trimaran_client.embedded", "trimaran_tools", "trimaran.node")), (
                f"{path} imports {name}"
            )


def package_name(folder: Path) -> str:
    return f"{package_name(folder.parent)}.{folder.name}" if (folder.parent / "__init__.py").exists() else folder.name


@pytest.mark.parametrize(
    "package",
    [path.parent for root in MAPPED for path in sorted(root.rglob("__init__.py"))],
    ids=package_name,
)
def test_map_of_a_package_is_complete_and_each_row_imports_only_those_above_it(package: Path) -> None:
    """Imports inside functions, and those that are only for the type checker, count too."""
    rows = re.findall(r"(?m)^(\w+)(?:\.py|/)  ", (package / "__init__.py").read_text())
    contents = [path.stem for path in package.glob("[!_]*.py")] + [p.parent.name for p in package.glob("*/__init__.py")]
    assert sorted(rows) == sorted(contents)
    prefix = package_name(package)
    for path, name in imported(package):
        row = (REPOSITORY / path).relative_to(package).parts[0].removesuffix(".py")
        above = rows[: rows.index(row) + 1] if row in rows else []
        if is_below(name, [prefix]):
            assert is_below(name, [f"{prefix}.{each}" for each in above]), f"{path}: {name}"


def test_client_does_not_import_itself_by_its_public_paths() -> None:
    assert not [(path, name) for path, name in imported(PLUGINS["trimaran_client"]) if is_below(name, CLIENT_PATHS)]


@pytest.mark.parametrize("folder", sorted({path.parent.name for path in PLUGINS.values()} - NOT_KINDS))
def test_folder_of_a_kind_has_exactly_the_plugins_of_that_kind(folder: str) -> None:
    targets = [each for kind in KINDS_IN.get(folder, [folder]) for each in ENTRY_POINTS[f"trimaran.{kind}"].values()]
    assert {name for name, path in PLUGINS.items() if path.parent.name == folder} == {
        each.split(".")[0] for each in targets
    }
