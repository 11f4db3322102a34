"""The cost of importing: a remote client imports neither the node nor the async library that it does not use."""

from __future__ import annotations

import inspect
import subprocess
import sys
from importlib import import_module

import pytest

import trimaran
import trimaran_client

_SHOW = "import sys; {}; print([name for name in ({!r}) if name in sys.modules])"


def loaded(statement: str, *names: str) -> str:
    done = subprocess.run(
        [sys.executable, "-c", _SHOW.format(statement, names)], capture_output=True, text=True, check=True
    )
    return done.stdout.strip()


def test_importing_the_package_loads_no_heavy_dependency() -> None:
    assert loaded("import trimaran", "trio", "asyncio", "google.protobuf", "trimaran_client") == "[]"


def test_base_class_of_startup_errors_loads_no_node() -> None:
    assert loaded("from trimaran import StartupError", "trio", "trimaran.hooks", "trimaran.runtime") == "[]"


def test_exported_errors_are_startup_errors() -> None:
    names = {name for name in trimaran.__all__ if name.endswith("Error")}
    kinds = "Auth Config Frontend Node Pages Plugin SharedLog Storage Transport"
    assert {f"{kind}Error" for kind in kinds.split()} <= names
    assert all(issubclass(getattr(trimaran, name), trimaran.StartupError) for name in names)
    assert issubclass(trimaran.ConfigError, ValueError)


def test_remote_client_loads_no_node() -> None:
    names = ("trio", "pluggy", "trimaran.runtime", "trimaran.raft", "trimaran.mvcc.store", "trimaran.state.machine")
    assert loaded("import trimaran; trimaran.connect", *names) == "[]"


@pytest.mark.parametrize("opening", ["connect_blocking('unix://missing.sock')", "open_store_blocking({!r})"])
@pytest.mark.posix
def test_open_client_without_tls_has_loaded_no_server_and_no_cryptography(opening, tmp_path):
    names = ("cryptography", "nacl", "pluggy", "sqlite3", "trimaran.member", "trimaran.runtime", "trimaran_etcd")
    assert loaded(f"import trimaran; trimaran.{opening.format(str(tmp_path))}.close()", *names) == "[]"


def test_node_without_listeners_loads_no_network_code_and_stays_small(tmp_path):
    trimaran.open_node_blocking(data_dir=tmp_path).close()
    names = ("click", "cryptography", "hpack", "sqlite_utils", "trimaran_etcd")
    assert loaded(f"import trimaran; trimaran.open_node_blocking(data_dir={str(tmp_path)!r}).close()", *names) == "[]"
    assert sum(path.stat().st_size for path in tmp_path.rglob("*")) < 500_000


@pytest.mark.parametrize("name", ["client", "errors", "recipes"])
def test_documented_module_has_the_names_and_the_help_of_its_implementation(name: str) -> None:
    public = import_module(f"trimaran.{name}")
    real = import_module("trimaran_client" if name == "client" else f"trimaran_client.{name}")
    assert (public.__doc__, dir(public)) == (real.__doc__, public.__all__)
    assert set(public.__all__) >= set(real.__all__)  # it adds those from later folders, such as `open_store`
    assert not [each for each in real.__all__ if getattr(public, each) is not getattr(real, each)]


@pytest.mark.parametrize("module", ["trimaran.client.recipes.barrier", "trimaran.recipes.barrier"])
def test_internal_module_cannot_be_loaded_again_through_a_documented_one(module: str) -> None:
    """The copy would have its own error classes, which no `except` matches."""
    with pytest.raises(ModuleNotFoundError):
        import_module(module)


@pytest.mark.parametrize("name", trimaran_client.__all__)
def test_every_listed_name_can_be_imported(name: str) -> None:
    assert getattr(trimaran_client, name) is not None


def test_unknown_name_raises_attribute_error() -> None:
    with pytest.raises(AttributeError, match="no attribute 'Clint'"):
        trimaran_client.Clint  # type: ignore[attr-defined]  # noqa: B018


def test_dir_lists_names_before_they_are_imported() -> None:
    assert {"connect", "open_node", "recipes"} <= set(dir(trimaran))


@pytest.mark.parametrize("client", [trimaran_client.Client, trimaran_client.BlockingClient])
def test_help_of_each_method_begins_with_a_verb(client):
    verbs = (
        "Atomically Call Close Create Delete Discard End Find Follow Give Hold Iterate List Read Return Run Store Undo"
    )
    methods = {name: each for name, each in inspect.getmembers(client, inspect.isfunction) if name[0] != "_"}
    assert "put" in methods
    assert not [name for name, each in methods.items() if str(inspect.getdoc(each)).split()[0] not in verbs.split()]
