"""The four folders of the source, their packages and the kernel's layers: which may import which. See docs/design.md."""

from __future__ import annotations

import ast
import pkgutil
import re
import tomllib
from collections.abc import Iterable, Iterator
from functools import cache
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

from tests.build import PACKAGES, REPOSITORY, SOURCE_FOLDERS, source_files
from tests.public import expand, public_names, resolve

KERNEL = PACKAGES["trimaran"]
SERVER = PACKAGES["trimaran_server"]
AROUND = {name: path for name, path in PACKAGES.items() if path != KERNEL}
#: The one exception to the order of the folders: these files only forward public names, such as `trimaran.open_store`.
FORWARDING = [
    KERNEL / name
    for name in (
        "__init__.pyi",
        "__main__.py",
        "client.py",
        "client.pyi",
        "errors.py",
        "node.pyi",
        "recipes.py",
        "recipes.pyi",
    )
]
FRONTS = ("trimaran.client", "trimaran.errors", "trimaran.node", "trimaran.recipes")

#: Lowest first: a layer may import itself and those before it.
LAYERS = ("api", "metrics", "order", "raft", "mvcc", "state", "member", "hooks", "disk", "runtime")
#: The packages that have a map in each `__init__.py`.
MAPPED = (KERNEL / "member", KERNEL / "runtime", SERVER, PACKAGES["trimaran_client"], PACKAGES["trimaran_host"])
#: The exceptions, whose `__init__.py` is the service itself.
UNMAPPED = (SERVER / "services" / "auth", SERVER / "services" / "maintenance")
#: The code around a node that runs in a program's own process.
IN_PROGRAMS = [
    PACKAGES["trimaran_client"],
    *(PACKAGES["trimaran_host"] / each for each in ("starting", "embedded", "shared")),
]
#: The layers without I/O. They must not import WORLD.
PURE = LAYERS[:7]
ENTRY_POINTS = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]["entry-points"]
#: The folders in plugins/ that have two related kinds.
KINDS_IN = {"auth": ["auth", "authorizer"], "storage": ["storage", "wrapper"]}

#: Internals that every built-in plugin may import, although they are not offered to others: the modules directly in
#: these packages, and these modules. As in a public module, only the names that a module defines or re-exports count.
SHARED_PACKAGES = ("trimaran.api", "trimaran.disk", "trimaran.hooks", "trimaran_support")
SHARED_MODULES = ("trimaran.node", "trimaran_tools")

_FORMATS = "reads or writes the kernel's stored formats"
#: The modules and packages that may use the kernel's internals, each with its reason.
INSIDERS = {
    "trimaran_server": "makes a node of the kernel's replica",
    "trimaran_settings.preflight": "opens the plugins as a starting node does",
    "trimaran_testing.sim": "the simulator replaces the node's clock, threads and disk, and checks its internal state",
    "trimaran_host.closed_store": _FORMATS,
    "trimaran_host.counters": "must act in the very step in which the store commits",
    "trimaran_host.rollback": "reads the member's versions, which a policy may hide from the program",
    "trimaran_host.shared.restore_check": "reads whether the member is alone",
    "trimaran_host.starting.copies": "reads whether the member is alone",
    "trimaran_settings.limits": "compares a quota with the default",
    "trimaran_host.starting.sequence": "records which observers are required, and reads whether the member is alone",
    "trimaran_snapshot.etcd_database": _FORMATS,
    "trimaran_snapshot.etcd_deadlines": _FORMATS,
    "trimaran_snapshot.etcd_dump": _FORMATS,
    "trimaran_tools.catch_up": _FORMATS,
    "trimaran_tools.check": _FORMATS,
    "trimaran_tools.aging": _FORMATS,
    "trimaran_cli.deployment.closed_store": _FORMATS,
    "trimaran_cli.deployment.omissions": "reads whether the member is alone",
    "trimaran_tools.fill_log": _FORMATS,
    "trimaran_tools.restore": _FORMATS,
    "trimaran_tools.revision_bump": _FORMATS,
    "trimaran_cli.ctl.defrag": _FORMATS,
    "trimaran_cli.salvage": _FORMATS,
    "trimaran_tools.snapshot_file": _FORMATS,
    "trimaran_tools.state_digest": _FORMATS,
    "trimaran_tools.stored_state": _FORMATS,
}
#: For each package, the others whose internal modules it may import.
LIBRARIES = {
    "trimaran_client": {"trimaran_h2"},
    "trimaran_server": {"trimaran_client", "trimaran_snapshot"},
    "trimaran_settings": {"trimaran_server"},
    "trimaran_tools": {"trimaran_cipher", "trimaran_server", "trimaran_snapshot"},
    # These plugins share code of their own through a library: HTTP/2 with the client, and the cipher with the tools.
    "trimaran_etcd": {"trimaran_h2"},
    "trimaran_encrypted": {"trimaran_cipher"},
    "trimaran_backup": {"trimaran_cipher"},
    # It runs the console's scans and reverts with the code that the command line uses.
    "trimaran_diagnostics": {"trimaran_client"},
    "trimaran_django": {"trimaran_client", "trimaran_host", "trimaran_settings"},
    "trimaran_host": {
        "trimaran_backup", "trimaran_client", "trimaran_etcd", "trimaran_server", "trimaran_settings", "trimaran_tools",
    },
    "trimaran_testing": {
        "trimaran_backup", "trimaran_cipher", "trimaran_client", "trimaran_etcd", "trimaran_h2",
        "trimaran_host", "trimaran_server", "trimaran_settings", "trimaran_tools",
    },
    # The command line of all these packages.
    "trimaran_cli": {
        "trimaran_backup", "trimaran_cipher", "trimaran_client", "trimaran_console", "trimaran_diagnostics",
        "trimaran_etcd", "trimaran_host", "trimaran_lmdb", "trimaran_nacl", "trimaran_policy", "trimaran_segments",
        "trimaran_settings", "trimaran_sqlite", "trimaran_testing", "trimaran_tools",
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
    [*(KERNEL / layer for layer in PURE), PACKAGES["trimaran_h2"], PACKAGES["trimaran_etcd"] / "h2"],
    ids=lambda path: path.name,
)
def test_pure_code_imports_no_io(folder: Path) -> None:
    assert not [(path, name) for path, name in imported(folder) if name.split(".")[0] in WORLD]


@pytest.mark.parametrize("duty", ["auto_compaction", "corruption", "promotion", "reach", "space_alarm", "verdict"])
def test_duty_imports_no_io(duty: str) -> None:
    assert not [name for name in imports(SERVER / "upkeep" / f"{duty}.py") if name.split(".")[0] in WORLD]


@pytest.mark.parametrize("module", ["decision", "terms"])
def test_decisions_of_a_shared_store_import_no_io(module: str) -> None:
    names = imports(PACKAGES["trimaran_host"] / "shared" / f"{module}.py")
    assert not [name for name in names if name.split(".")[0] in {*WORLD, "pathlib", "trimaran_client"}]


def test_client_takes_clocks_and_randomness_from_its_system() -> None:
    """Otherwise a simulated run would not repeat. The simulator runs no thread, and reverts without a spool."""
    exempt = ("trimaran_client.process.system", "trimaran_client.blocking", "trimaran_client.undo.spool")
    exempt += ("trimaran_host.shared.head_start",)  # only for the blocking client
    exempt += ("trimaran_host.shared.foreign_folder",)  # a simulated directory has one owner
    found = [
        (path, name) for each in IN_PROGRAMS for path, name in imported(each) if not is_below(module_of(path), exempt)
    ]
    assert not [(path, name) for path, name in found if name.split(".")[0] in ("random", "secrets", "time", "uuid")]


def test_client_uses_no_private_name_of_another_module() -> None:
    """A subclass may use those of its bases, through `self`. frames.md and the comments explain those of libraries."""
    of_libraries = {"_get_running_loop", "_unregister_task", "_register_atexit", "_getframe", "_ki_protected"}
    of_libraries |= {"_cancelled_caught", "_bootstrap", "_from_testcase", "_replace", "_asdict", "_fields", "_make"}
    found = []
    for path in PACKAGES["trimaran_client"].rglob("*.py"):
        nodes = list(ast.walk(ast.parse(path.read_text())))
        private = [node for node in nodes if isinstance(node, ast.Attribute) and re.match("_[a-z]", node.attr)]
        by_self = [node for node in private if ast.unparse(node.value) in ("self", "cls", "super()")]
        own = {node.attr for node in by_self if isinstance(node.ctx, ast.Store)}
        own |= {node.name for node in nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)}
        found += [(path, node.attr) for node in private if node not in by_self and node.attr not in own | of_libraries]
    assert not found


def test_client_logs_only_through_its_relay() -> None:
    """Any other logger would run the program's handlers in a blocking client's own thread."""
    files = [path for folder in IN_PROGRAMS for path in folder.rglob("*.py")]
    assert [path.name for path in files if "getLogger" in path.read_text()] == ["log_relay.py"]


def test_only_its_plugin_and_the_simulator_import_raft() -> None:
    """All other code uses the interfaces in trimaran.order, so that another consensus can replace Raft."""
    for path, name in [each for folder in PACKAGES.values() for each in imported(folder)]:
        if layer_of(name) == "raft":
            assert {"raft", "trimaran_raft", "sim"} & set(path.parts), f"{path} imports {name}"


@cache
def fronts() -> dict[str, str]:
    """For each name that a stub re-exports lazily, such as trimaran.node.check_plugins: where it comes from."""
    found = {}
    for stub in source_files("*.pyi"):
        module = module_of(stub)
        found |= {f"{module}.{name.rpartition('.')[2]}": name for name in imports(stub)}
    return found


def home_of(name: str) -> str:
    """The name behind a public one: trimaran_host.shared.store.open_store for trimaran.open_store."""
    module, _, last = name.rpartition(".")
    if name in fronts():
        return name if fronts()[name] == name else home_of(fronts()[name])
    if f"{module}.*" in fronts():
        return home_of(fronts()[f"{module}.*"].replace("*", last))
    return f"trimaran_client.errors.{last}" if module == "trimaran.errors" else name


def packages_used_by(path: Path) -> set[str]:
    return {home_of(name).partition(".")[0] for name in imports(path)} & PACKAGES.keys()


def folder_of(package: str) -> str:
    return PACKAGES[package].relative_to(REPOSITORY).parts[0]


def files_of(package: str) -> list[Path]:
    return [
        path for path in PACKAGES[package].rglob("*.py*") if path.suffix in (".py", ".pyi") and path not in FORWARDING
    ]


def test_name_is_traced_through_the_public_fronts() -> None:
    assert home_of("trimaran.open_store") == "trimaran_host.shared.store.open_store"
    assert home_of("trimaran.client.KeyValue").startswith("trimaran_client.")


@pytest.mark.parametrize("package", PACKAGES)
def test_package_imports_only_from_its_own_folder_and_those_before_it(package: str) -> None:
    """Delayed and type-only imports count, and so do those through a public front such as `trimaran.client`."""
    allowed = SOURCE_FOLDERS[: SOURCE_FOLDERS.index(folder_of(package)) + 1]
    found = [(path, used) for path in files_of(package) for used in packages_used_by(path)]
    assert not [(path, used) for path, used in found if folder_of(used) not in allowed]


@pytest.mark.parametrize("path", FORWARDING, ids=lambda path: path.name)
def test_forwarding_file_defines_nothing(path: Path) -> None:
    assert not [
        node for node in ast.walk(ast.parse(path.read_text())) if isinstance(node, ast.FunctionDef | ast.ClassDef)
    ]


@pytest.mark.parametrize("folder", ["kernel", "lib"])
def test_code_before_the_plugins_imports_names_from_their_homes(folder: str) -> None:
    found = [(path, name) for path, name in imported(REPOSITORY / folder) if REPOSITORY / path not in FORWARDING]
    assert not [(path, name) for path, name in found if name == "trimaran" or is_below(name, FRONTS)]


def test_packages_have_no_cycle() -> None:
    uses = {
        package: {used for path in files_of(package) for used in packages_used_by(path)} - {package}
        for package in PACKAGES
    }
    assert set(TopologicalSorter(uses).static_order()) == PACKAGES.keys()  # or CycleError, which lists the cycle


def module_of(path: Path) -> str:
    path = REPOSITORY / path
    return f"{package_name(path.parent)}.{path.stem}".removesuffix(".__init__")


def is_below(name: str, parents: Iterable[str]) -> bool:
    return f"{name}.".startswith(tuple(f"{parent}." for parent in parents))


@cache
def shared_names() -> frozenset[str]:
    """What a package may import from any other: the public names, and the shared internals."""
    modules = [*SHARED_PACKAGES, *SHARED_MODULES]
    for package in SHARED_PACKAGES:
        found = pkgutil.iter_modules(resolve(package).__path__, f"{package}.")
        modules += [module.name for module in found if not module.ispkg and module.name not in INSIDERS]
    names = public_names().union(*map(expand, modules))
    return names.union(map(home_of, names))


def kernel_internals(package: str) -> list[tuple[str, str]]:
    """(module, name) for the package's imports from the kernel's layers that are not shared."""
    return [
        (module_of(path), name)
        for path, name in imported(AROUND[package])
        if layer_of(name) and name not in shared_names()
    ]


@pytest.mark.parametrize("package", AROUND)
def test_package_imports_internals_only_from_its_libraries(package: str) -> None:
    others = AROUND.keys() - {package} - LIBRARIES.get(package, set())
    found = imported(AROUND[package])
    assert not [(path, name) for path, name in found if is_below(name, others) and name not in shared_names()]


@pytest.mark.parametrize("package", AROUND)
def test_only_insiders_import_internals_of_the_kernel(package: str) -> None:
    assert not [(module, name) for module, name in kernel_internals(package) if not is_below(module, INSIDERS)]


@pytest.mark.parametrize("insider", INSIDERS)
def test_insider_needs_its_exemption(insider: str) -> None:
    package = insider.partition(".")[0]
    assert any(is_below(module, [insider]) for module, _ in kernel_internals(package))


@pytest.mark.parametrize("package", LIBRARIES)
def test_package_needs_each_of_its_libraries(package: str) -> None:
    internals = {name.partition(".")[0] for _, name in imported(AROUND[package]) if name not in shared_names()}
    assert not LIBRARIES[package] - internals


def test_plugins_have_no_exemptions() -> None:
    plugins = {package for package in PACKAGES if folder_of(package) == "plugins"}
    assert not [insider for insider in INSIDERS if is_below(insider, plugins)]
    assert plugins & LIBRARIES.keys() == {
        "trimaran_etcd",
        "trimaran_encrypted",
        "trimaran_backup",
        "trimaran_diagnostics",
    }


def test_no_test_module_imports_another() -> None:
    assert not [(path, name) for path, name in imported(REPOSITORY / "tests") if is_test_module(name)]


def is_test_module(name: str) -> bool:
    """`name` is a module, or a name in one."""
    paths = [REPOSITORY / f"{each.replace('.', '/')}.py" for each in (name, name.rpartition(".")[0])]
    return any(path.name.startswith("test_") and path.exists() for path in paths)


def test_client_imports_no_server_code() -> None:
    """The exception is `embedded`, which calls a node."""
    for path, name in imported(PACKAGES["trimaran_client"]):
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
    [path.parent for root in MAPPED for path in sorted(root.rglob("__init__.py")) if path.parent not in UNMAPPED],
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


@pytest.mark.parametrize("folder", sorted(path.name for path in (REPOSITORY / "plugins").iterdir()))
def test_folder_of_a_kind_has_exactly_the_plugins_of_that_kind(folder: str) -> None:
    targets = [each for kind in KINDS_IN.get(folder, [folder]) for each in ENTRY_POINTS[f"trimaran.{kind}"].values()]
    assert {name for name, path in PACKAGES.items() if path.parent.name == folder} == {
        each.split(".")[0] for each in targets
    }
