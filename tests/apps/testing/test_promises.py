"""The contract suites find broken plugins, and the error quotes the rule of the contract that is broken."""

from __future__ import annotations

import importlib
import inspect
import pkgutil
import subprocess
import sys
import traceback
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from types import ModuleType

import pytest

import trimaran_testing
import trimaran_testing.frontend
import trimaran_testing.transport_tests
from tests.apps.testing.broken_plugins import BROKEN, BROKEN_AUTH
from trimaran.hooks.storage import StateSnapshot
from trimaran.raft import Entry, HardState
from trimaran_memory import MemoryDisk, MemoryLog, MemoryState
from trimaran_testing.promises import Promise, equal, promised
from trimaran_testing.storage import StorageContract, Stores


def promises() -> Iterator[tuple[str, Promise]]:
    for found in pkgutil.iter_modules(trimaran_testing.__path__, "trimaran_testing."):
        module = importlib.import_module(found.name)
        for name, tests in inspect.getmembers(module, inspect.isclass):
            if tests.__module__ == module.__name__:
                for test, function in vars(tests).items():
                    if hasattr(function, "promise"):
                        yield f"{name}.{test}", function.promise


PROMISES = dict(promises())


@pytest.mark.source  # mypyc drops docstrings
@pytest.mark.parametrize("test", PROMISES)
def test_a_promise_is_quoted_verbatim(test: str) -> None:
    promise = PROMISES[test]
    reported = " ".join((promise.source.__doc__ or "").split())
    assert promise.words in reported, f"{promise.place} does not say it any more"


#: Not KernelContract: it tests the kernel by etcd's documents, and no plugin interface.
CONTRACTS = [name for name in trimaran_testing.__all__ if name.endswith("Contract") and name != "KernelContract"]


@pytest.mark.parametrize("name", CONTRACTS)
def test_every_test_of_a_contract_names_its_promise(name: str) -> None:
    contract = getattr(trimaran_testing, name)
    tests = [each for each in dir(contract) if each.startswith("test_")]
    assert tests
    assert [each for each in tests if not hasattr(getattr(contract, each), "promise")] == []


def test_a_failure_shows_the_promise() -> None:
    @promised(StateSnapshot, "A consistent, unchanging view of a state store after a committed batch.")
    def test() -> None:
        equal(1, 2, "the number")

    with pytest.raises(AssertionError, match="the number: 1, not 2") as raised:
        test()
    shown = "".join(traceback.format_exception(raised.value))
    assert 'The promise: "A consistent, unchanging view' in shown
    assert "trimaran.hooks.storage.StateSnapshot" in shown


# --- broken storage plugins, each with the tests that must find it


class _Memory(StorageContract):
    """Correct storage, of which subclasses break one part; it keeps one disk for each path."""

    log: type[MemoryLog] = MemoryLog
    state: type[MemoryState] = MemoryState

    def __init__(self) -> None:
        self.disks: dict[Path, MemoryDisk] = {}

    def open(self, path: Path) -> Stores:
        disk = self.disks.setdefault(path, MemoryDisk())
        return Stores(self.log(disk.log), self.state(disk.state))


@pytest.mark.source  # subclasses MemoryState
@pytest.mark.parametrize("defect", BROKEN)
def test_a_broken_store_is_detected(defect: str, tmp_path: Path) -> None:
    changed, test = BROKEN[defect]
    run: Callable[[Path], None] = getattr(type("_Broken", (_Memory,), changed)(), test)
    with pytest.raises(AssertionError) as raised:
        run(tmp_path)
    assert "The promise: " in raised.value.__notes__[0]


@pytest.mark.parametrize(
    "test",
    ["test_appended_entries_survive_a_kill", "test_kill_leaves_a_prefix_of_the_batches"],
)
def test_a_store_that_keeps_everything_in_memory_is_detected_by_a_kill(test: str, tmp_path: Path) -> None:
    with pytest.raises(AssertionError):
        getattr(_Memory(), test)(tmp_path)


class _WrongError(MemoryLog):
    """Works until the process may not write any more, and then raises the wrong error, like a careless plugin."""

    def append(self, entries: Sequence[Entry], hard_state: HardState | None) -> None:
        super().append(entries, hard_state)
        if self.load().entries[-1].index > 30:
            raise OSError(28, "No space left on device")


def test_an_error_outside_the_interface_is_detected(tmp_path: Path) -> None:
    contract = type("_Broken", (_Memory,), {"log": _WrongError})()
    with pytest.raises(AssertionError, match="No space left on device"):
        contract.test_log_on_a_full_disk_raises_and_keeps_acknowledged_entries(tmp_path)


@pytest.mark.parametrize(
    "name", ["AuthProviderContract", "FrontendContract", "KernelContract", "PeerTransportContract", "StorageContract"]
)
def test_importing_a_suite_collects_no_other_suite(name: str) -> None:
    """Runs in its own process, because this one has already imported everything."""
    code = f"import sys; from trimaran_testing import {name}; print(*sorted(sys.modules))"
    modules = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()
    suites = {"auth", "frontend", "kernel", "storage", "transport"}
    brought = {module.removeprefix("trimaran_testing.") for module in modules} & suites
    assert len(brought) == 1, brought


# --- broken auth plugins, made from the built-in ones


@pytest.mark.parametrize("defect", BROKEN_AUTH)
def test_a_broken_auth_plugin_is_detected(defect: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    contract, module, changes, used, test = BROKEN_AUTH[defect]
    getattr(contract(), test)(tmp_path)
    source = inspect.getsource(module)
    for old, new in changes.items():
        assert source.count(old) == 1, old
        source = source.replace(old, new)
    broken = ModuleType("trimaran_broken")
    monkeypatch.setitem(sys.modules, broken.__name__, broken)  # dataclasses look for their module here
    exec(compile(source, f"{module.__name__}, broken", "exec"), broken.__dict__)
    monkeypatch.setattr(used, getattr(broken, used.rpartition(".")[2], broken))
    with pytest.raises(AssertionError) as raised:
        getattr(contract(), test)(tmp_path)
    assert "The promise: " in raised.value.__notes__[-1]
