"""The suites' child processes have the test's state, but not its threads."""

import os
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import cache, partial
from unittest import mock

import pytest

from tests.build import python_path
from trimaran.hooks.wrapper import Wrapper
from trimaran_testing import StorageContract, open_wrapped
from trimaran_testing.handover import pack
from trimaran_testing.pickling import NotTransferableError
from trimaran_testing.spawned import spawned

LIBRARY = """
from concurrent.futures import ThreadPoolExecutor
POOL = ThreadPoolExecutor(1)
patched = mocked = None
"""
SUITE = """
import os, threading, pytest, library
from unittest import mock
from trimaran.hooks.wrapper import Wrapper
from trimaran_testing import StorageContract, open_wrapped

KEY = os.urandom(8).hex()
make_wrapper = lambda: Wrapper()

class TestStorage(StorageContract):
    start_method = "spawn"
    kills = 1

    @pytest.fixture(autouse=True)
    def prepare(self, monkeypatch):
        self.key = type(self).shared = KEY
        self.lock = threading.Lock()
        monkeypatch.setenv("KEY", KEY)
        monkeypatch.setattr(library, "patched", KEY)
        library.POOL.submit(int).result()
        with mock.patch("library.mocked", KEY):
            yield

    def open(self, path):
        assert KEY == self.key == self.shared == os.environ["KEY"] == library.patched == library.mocked
        with self.lock:
            return library.POOL.submit(open_wrapped, make_wrapper(), path).result()
"""


@pytest.mark.parametrize(
    ("mode", "is_package"),
    [
        ("importlib", False),
        pytest.param("importlib", True, marks=pytest.mark.long),
        pytest.param("prepend", False, marks=pytest.mark.long),
        pytest.param("append", True, marks=pytest.mark.long),
    ],
)
def test_suite_with_fixtures_and_threads_passes_in_any_import_mode(mode, is_package, tmp_path):
    folder = tmp_path / "my-plugin" / "checks"
    folder.mkdir(parents=True)
    if is_package:
        (folder / "__init__.py").touch()
    (folder / "test_suite.py").write_text(SUITE)
    (tmp_path / "library.py").write_text(LIBRARY)
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-Werror",
        f"--import-mode={mode}",
        "--basetemp=scratch",
        "-kkill_leaves",
    ]
    environment = os.environ | {"PYTHONPATH": python_path(), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    subprocess.run(command, cwd=tmp_path, env=environment, check=True)


@pytest.fixture(autouse=True)
def library_thread():
    with ThreadPoolExecutor(1) as pool:
        pool.submit(int).result()
        yield


class Suite:
    def report_parent(self, emit):
        emit(str(os.getppid()))

    def is_forked(self):
        with spawned(self, self.report_parent) as child:
            return child.rest() == [str(os.getpid())]


@pytest.mark.parametrize("method", [None, "spawn", "fork"])
def test_child_of_a_process_with_threads_is_spawned_unless_the_suite_asks_for_a_fork(method):
    suite = Suite()
    suite.start_method = method
    assert suite.is_forked() == (method == "fork")


WITHOUT_PROC = """
import threading
from unittest import mock
from trimaran_testing.spawned import _is_fork_safe

with mock.patch("os.listdir", side_effect=FileNotFoundError):
    assert _is_fork_safe()
    threading.Thread(target=threading.Event().wait, daemon=True).start()
    assert not _is_fork_safe()
"""


def test_python_threads_decide_on_a_system_without_proc():
    subprocess.run([sys.executable, "-c", WITHOUT_PROC], env=os.environ | {"PYTHONPATH": python_path()}, check=True)


def test_suite_that_cannot_be_pickled_is_forked_unless_it_forbids_that():
    suite = Suite()
    with socket.socket() as suite.connection:
        assert suite.is_forked()
        with pytest.raises(AssertionError, match=r"forked.*socket"), spawned(suite, partial(len, suite)) as child:
            child.rest()
        suite.start_method = "spawn"
        with pytest.raises(NotTransferableError, match="socket"):
            suite.is_forked()


def test_class_attribute_that_an_import_does_not_recreate_causes_a_fork():
    Suite.names = (str(number) for number in range(3))
    try:
        assert Suite().is_forked()
    finally:
        del Suite.names


def test_nested_functions_are_handed_over_with_their_variables():
    def repeat(count=2, *, end="!"):
        return word + repeat(count - 1) if count else end

    word, suite = "a", Suite()
    suite.start_method = "spawn"
    with spawned(suite, lambda emit: emit(repeat())) as child:
        assert child.rest() == ["aa!"]


def crash(_emit):
    signal.raise_signal(signal.SIGKILL)


def test_signal_that_ended_the_child_is_reported():
    with spawned(Suite(), crash) as child:
        assert (child.rest(), child.wait()) == ([], -signal.SIGKILL)


def test_patched_dictionary_is_not_silently_lost():
    patch = mock.patch.dict({"dsn": "default"}, dsn="test")
    with patch, pytest.raises(NotTransferableError, match="dictionary"):
        pack(object(), print)
    assert pack(object(), print)


@cache
def first_pid():
    return os.getpid()


class CachingStorage(StorageContract):
    on_disk, kills = True, 1

    def __init__(self, is_checked):
        self.expected_pid, self.is_checked = first_pid(), is_checked

    def open(self, path):
        assert not self.is_checked or first_pid() == self.expected_pid
        (folder := path / str(first_pid())).mkdir(exist_ok=True)
        return open_wrapped(Wrapper(), folder)


@pytest.mark.parametrize("is_checked", [True, False], ids=["child raises", "child writes elsewhere"])
def test_suite_that_needs_state_which_a_spawned_child_lacks_passes_only_with_a_fork(is_checked, tmp_path_factory):
    suite = CachingStorage(is_checked)
    with pytest.raises(AssertionError, match=r"child process raised|reported as durable"):
        suite.test_appended_entries_survive_a_kill(tmp_path_factory.mktemp("spawned"))
    suite.start_method = "fork"
    suite.test_appended_entries_survive_a_kill(tmp_path_factory.mktemp("forked"))


def test_failure_of_a_spawned_child_advises_a_fork():
    suite = Suite()
    with pytest.raises(AssertionError, match='set start_method = "fork"'), spawned(suite, partial(len, suite)) as child:
        child.rest()
