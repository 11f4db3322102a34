"""The layers of the kernel and the packages around it: which may import which. docs/design.md has the diagram."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent
KERNEL = ROOT / "kernel" / "trimaran"
PLUGINS = {path.name: path for path in sorted((ROOT / "plugins").glob("*/trimaran_*")) if path.is_dir()}

#: Lowest first: a layer may import itself and those before it.
LAYERS = ("api", "metrics", "order", "raft", "mvcc", "state", "member", "hooks", "disk", "runtime")
#: The layers without I/O. They must not import WORLD.
PURE = LAYERS[:7]
#: Modules of `trimaran` that only give the client and the command line their public paths.
FACADES = {"__main__.py", "client.py", "errors.py", "recipes.py"}
#: Packages that others may import. No package imports any other one.
LIBRARIES = {
    "trimaran_support": set(PLUGINS),
    "trimaran_settings": {"trimaran_client", "trimaran_testing", "trimaran_cli"},
    "trimaran_h2": {"trimaran_etcd", "trimaran_client"},
    "trimaran_snapshot": {"trimaran_maintenance", "trimaran_tools"},
    "trimaran_encrypted": {"trimaran_testing", "trimaran_tools", "trimaran_cli", "trimaran_backup"},
    "trimaran_shared_log": {"trimaran_tools", "trimaran_testing"},
    "trimaran_tools": {"trimaran_client", "trimaran_testing", "trimaran_cli", "trimaran_backup"},
    "trimaran_backup": {"trimaran_cli"},
    "trimaran_sqlite": {"trimaran_backup"},
    "trimaran_client": {"trimaran_testing", "trimaran_cli", "trimaran_tasks", "trimaran_backup"},
    "trimaran_maintenance": {"trimaran_tasks", "trimaran_backup"},
    "trimaran_testing": {"trimaran_cli"},
}
#: Packages that are built on the kernel's internals. All others use only PUBLIC.
INSIDERS = {
    "trimaran_maintenance",
    "trimaran_users",
    "trimaran_metrics",
    "trimaran_support",
    "trimaran_settings",
    "trimaran_shared_log",
    "trimaran_autojoin",
    "trimaran_snapshot",
    "trimaran_tools",
    "trimaran_client",
    "trimaran_testing",
    "trimaran_cli",
    "trimaran_etcd",
    "trimaran_raft",
    "trimaran_tasks",
    "trimaran_backup",
}
PUBLIC = ("api", "hooks", "disk", "order", "mvcc.batch", "mvcc.revision", "failures", "moved")
WORLD = {
    "anyio", "asyncio", "logging", "os", "pluggy", "random", "select", "signal", "socket", "sqlite3",
    "ssl", "structlog", "subprocess", "threading", "time", "trio",
}  # fmt: skip


def imports(path: Path) -> Iterator[str]:
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, f"{path}: imports are written in full"
            yield node.module or ""
            yield from (f"{node.module}.{alias.name}" for alias in node.names)


def imported(folder: Path) -> list[tuple[Path, str]]:
    """(file, module) for every import in the folder."""
    found = [(path.relative_to(ROOT), name) for path in sorted(folder.rglob("*.py")) for name in imports(path)]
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


def test_only_its_plugin_and_the_simulator_import_raft() -> None:
    """All other code uses the interfaces in trimaran.order, so that another consensus can replace Raft."""
    for path, name in imported(KERNEL) + imported(ROOT / "plugins"):
        if layer_of(name) == "raft":
            assert {"raft", "trimaran_raft", "sim"} & set(path.parts), f"{path} imports {name}"


def test_kernel_imports_no_plugin() -> None:
    assert not [
        (path, name)
        for path, name in imported(KERNEL)
        if name.split(".")[0] in PLUGINS and not (path.name in FACADES and path.parent.name == "trimaran")
    ]


@pytest.mark.parametrize("package", PLUGINS)
def test_package_imports_only_its_libraries(package: str) -> None:
    forbidden = {other for other in PLUGINS if other != package and package not in LIBRARIES.get(other, ())}
    assert not [(path, name) for path, name in imported(PLUGINS[package]) if name.split(".")[0] in forbidden]


@pytest.mark.parametrize("package", sorted(PLUGINS.keys() - INSIDERS))
def test_plugin_uses_only_public_kernel_modules(package: str) -> None:
    public = tuple(f"trimaran.{module}." for module in PUBLIC)
    for path, name in imported(PLUGINS[package]):
        assert layer_of(name) is None or f"{name}.".startswith(public), f"{path} imports {name}"


def test_no_test_module_imports_another() -> None:
    assert not [(path, name) for path, name in imported(ROOT / "tests") if is_test_module(name)]


def is_test_module(name: str) -> bool:
    return name.rpartition(".")[2].startswith("test_") and (ROOT / f"{name.replace('.', '/')}.py").exists()


def test_client_imports_no_server_code() -> None:
    """The exception is `embedded`, which runs a node in the client's own process."""
    for path, name in imported(PLUGINS["trimaran_client"]):
        if path.parent.name != "embedded":
            assert layer_of(name) in ("api", None) or name.startswith(("trimaran.disk.fsync", "trimaran.disk.forks")), (
                f"{path} imports {name}"
            )
            assert not name.startswith(("trimaran_client.embedded", "trimaran_tools")), f"{path} imports {name}"


def test_modules_of_the_member_import_each_other_without_a_cycle() -> None:
    """Imports that are only for the type checker count too."""
    graph: dict[str, set[str]] = {}
    for path, name in imported(KERNEL / "member"):
        graph.setdefault(".".join(path.with_suffix("").parts[1:]), set()).add(name)
    assert "trimaran.member.core" in graph["trimaran.member.proposals"]
    TopologicalSorter(graph).prepare()
