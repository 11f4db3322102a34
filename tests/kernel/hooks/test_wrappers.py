"""The forwarding base classes, the kernel's use of wrappers, and the example in docs/plugins/wrappers.md."""

import inspect
import re
import subprocess
import sys
from typing import Protocol
from unittest import mock

import pytest

import trimaran
from tests.build import REPOSITORY
from tests.servers import child_environment
from trimaran.hooks import wrapper
from trimaran.hooks.loader import PluginError
from trimaran.hooks.order import AskableLog, SharedLog
from trimaran.hooks.storage import (
    EstimatingState,
    LargeState,
    LogStore,
    ReclaimingState,
    StateSnapshot,
    StateStore,
    StorageError,
)
from trimaran.hooks.wrapper import ForwardingLog, ForwardingSharedLog, Wrapper, WrapperPlugin
from trimaran_testing.recording import KeptLog

EXAMPLE, EXAMPLE_TESTS = re.findall(
    r"```python\n(.*?)```", (REPOSITORY / "docs/plugins/wrappers.md").read_text(), re.DOTALL
)


def methods(interface):
    return {name: member for name, member in inspect.getmembers(interface, inspect.isfunction) if name[0] != "_"}


def fake(interface):
    """The methods are in its class, where the kernel looks for optional ones."""
    return type("Fake", (), {name: mock.Mock() for name in [*methods(interface), "cluster_id"]})()


class WholeState(StateStore, EstimatingState, ReclaimingState, LargeState, Protocol):
    """A state store with its optional parts."""


@pytest.mark.parametrize(
    ("interface", "base"),
    [
        (LogStore, ForwardingLog),
        (WholeState, wrapper.ForwardingState),
        (StateSnapshot, wrapper.ForwardingSnapshot),
        (AskableLog, ForwardingSharedLog),
    ],
)
def test_base_class_forwards_every_method_of_its_interface(interface, base):
    inner = fake(interface)
    outer = base(inner)
    assert methods(base).keys() == methods(interface).keys()
    for name, method in methods(interface).items():
        signature = inspect.signature(method)
        assert inspect.signature(getattr(base, name)) == signature
        arguments = [object() for _ in list(signature.parameters)[1:]]
        result = getattr(outer, name)(*arguments)
        getattr(inner, name).assert_called_once_with(*arguments)
        assert result is (None if signature.return_annotation == "None" else getattr(inner, name).return_value)
    for attribute in (name for parent in interface.__mro__ for name in inspect.get_annotations(parent)):
        assert getattr(outer, attribute) is getattr(inner, attribute)


def test_direct_calls_never_bypass_an_override():
    class Reading(ForwardingSharedLog):
        def read(self, after):
            return self.inner.read(after)

    for log in (Reading(fake(AskableLog)), ForwardingSharedLog(fake(SharedLog))):
        assert log.ask_read(0) is None
        assert log.ask_append(0, 1, 1, b"") is None


def noting(name, calls):
    class Log(ForwardingLog):
        def load(self):
            calls.append(name)
            return self.inner.load()

        def close(self):
            calls.append(f"{name} closed")
            self.inner.close()

    class Noting(Wrapper):
        def wrap_log(self, log):
            return Log(log)

    return WrapperPlugin(name, "", lambda _: Noting())


def test_first_wrapper_is_closest_to_the_kernel_and_can_be_removed(tmp_path):
    calls = []
    with trimaran.open_node_blocking(data_dir=tmp_path, wrappers=[noting("a", calls), noting("b", calls)]) as node:
        node.put("k", b"v")
    assert calls == ["a", "b", "a closed", "b closed"]
    with trimaran.open_node_blocking(data_dir=tmp_path) as node:
        assert node.get("k").value == b"v"


def test_failing_wrapper_leaves_nothing_open(tmp_path):
    class Failing(Wrapper):
        def wrap_log(self, log):
            raise StorageError("refused")

    calls = []
    with pytest.raises(StorageError, match="refused"):
        trimaran.open_node_blocking(
            data_dir=tmp_path, wrappers=[WrapperPlugin("failing", "", lambda _: Failing()), noting("a", calls)]
        )
    assert calls == ["a closed"]
    trimaran.open_node_blocking(data_dir=tmp_path).close()


def test_repeated_wrapper_is_refused():
    with pytest.raises(PluginError, match="names a twice"):
        trimaran.open_node_blocking(storage="memory", wrappers=[noting("a", []), noting("a", [])])


def test_documented_example_reports_large_writes():
    module, log = {}, KeptLog()
    exec(EXAMPLE, module)
    with trimaran.open_node_blocking(storage="memory", wrappers=[module["trimaran_wrapper"]()], log=log) as node:
        node.put("small", b"v")
        node.put("large", bytes(200_000))
    assert [event for event, _ in log.lines].count("large_write") == 1


@pytest.mark.long
def test_documented_contract_tests_run(tmp_path):
    (tmp_path / "reporting.py").write_text(EXAMPLE)
    (tmp_path / "test_reporting.py").write_text(EXAMPLE_TESTS)
    command = [sys.executable, "-m", "pytest", "-v", "-p", "no:cacheprovider", "-k", "compact"]
    done = subprocess.run(command, cwd=tmp_path, env=child_environment(), capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout
    assert "TestStorage::" in done.stdout
    assert "TestKernel::" in done.stdout
