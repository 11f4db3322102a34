"""The layers of the kernel, and which may import which. docs/design.md has the diagram."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent
KERNEL = ROOT / "kernel"
PLUGINS = sorted(path for path in (ROOT / "plugins").glob("*/trimaran_*") if path.is_dir())

#: Lowest first: a layer may import itself and those before it. The layers in `trimaran` are the kernel.
LAYERS = (
    "trimaran.api",
    "trimaran.metrics",
    "trimaran_h2",
    "trimaran.order",
    "trimaran.raft",
    "trimaran.mvcc",
    "trimaran.state",
    "trimaran.member",
    "trimaran.hooks",
    "trimaran.runtime",
    "trimaran_client",
    "trimaran_testing",
    "trimaran_cli",
)
#: The layers without I/O, and the modules that they must not import.
PURE = LAYERS[:8]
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


def modules(layer: str) -> list[Path]:
    tool = KERNEL / "trimaran" / "api" / "build.py"  # started by a developer, never imported
    return [path for path in sorted((KERNEL / layer.replace(".", "/")).rglob("*.py")) if path != tool]


def layer_of(name: str) -> str | None:
    """The layer of a module; None for external modules, and for shared ones such as trimaran_support.tls_files."""
    return next((layer for layer in LAYERS if name == layer or name.startswith(f"{layer}.")), None)


@pytest.mark.parametrize("layer", LAYERS)
def test_a_layer_imports_only_layers_before_it(layer: str) -> None:
    # Raft does not even import the API, so it could be used alone.
    alone = {"trimaran.order": {layer}, "trimaran.raft": {layer, "trimaran.order"}}
    allowed = alone.get(layer) or set(LAYERS[: LAYERS.index(layer) + 1])
    for path in modules(layer):
        for name in imports(path):
            assert layer_of(name) in allowed | {None}, f"{path.relative_to(ROOT)} imports {name}"


@pytest.mark.parametrize("layer", PURE)
def test_a_pure_layer_sees_nothing_of_the_world(layer: str) -> None:
    for path in modules(layer):
        for name in imports(path):
            assert name.split(".")[0] not in WORLD, f"{path.relative_to(ROOT)} imports {name}"


def test_only_its_plugin_and_the_simulator_import_raft() -> None:
    """All else knows the order of entries by its interfaces, so that another one can take Raft's place."""
    for path in sorted(KERNEL.rglob("*.py")):
        if "raft" not in path.parts and "sim" not in path.parts:
            for name in imports(path):
                assert layer_of(name) != "trimaran.raft", f"{path.relative_to(ROOT)} imports {name}"


def test_a_client_imports_no_server_code() -> None:
    """The exception is `embedded`, which runs a node in the client's own process."""
    allowed = {"trimaran.api", "trimaran_h2", "trimaran_client", None}
    for path in modules("trimaran_client"):
        if path.parent.name != "embedded":
            for name in imports(path):
                assert layer_of(name) in allowed or name.startswith("trimaran.disk.fsync"), (
                    f"{path.name} imports {name}"
                )
                assert "trimaran_client.embedded" not in name, f"{path.name} imports {name}"


def test_the_servers_frame_layer_sees_nothing_of_the_world() -> None:
    for path in sorted((ROOT / "plugins" / "transport" / "trimaran_etcd" / "h2").rglob("*.py")):
        for name in imports(path):
            assert name.split(".")[0] not in WORLD, f"{path.relative_to(ROOT)} imports {name}"


def test_the_kernel_imports_no_plugin() -> None:
    names = {path.name for path in PLUGINS}
    for path in sorted(KERNEL.rglob("*.py")):
        for name in imports(path):
            assert name.split(".")[0] not in names, f"{path.relative_to(ROOT)} imports {name}"


def test_a_plugin_imports_no_other_plugin() -> None:
    names = {path.name for path in PLUGINS}
    for plugin in PLUGINS:
        for path in sorted(plugin.rglob("*.py")):
            for name in imports(path):
                assert name.split(".")[0] not in names - {plugin.name}, f"{path.relative_to(ROOT)} imports {name}"


def test_every_package_of_the_kernel_is_a_layer() -> None:
    inside = {f"trimaran.{path.parent.name}" for path in (KERNEL / "trimaran").glob("*/__init__.py")}
    assert inside | {path.name for path in KERNEL.glob("trimaran_*")} == set(LAYERS)
