"""A suite that configures other modules directly needs no `start_method`."""

import os
import subprocess
import sys

import pytest

from tests.build import python_path

PLUGIN = """
import dataclasses, functools, os, queue, threading
@dataclasses.dataclass(slots=True)
class Settings:
    dsn: str = ""
    lock: object = dataclasses.field(default_factory=threading.Lock)
class Config:
    dsn = None
settings, options, registry, hooks = Settings(), {"removed": 1}, {}, []
dsn, port, is_durable, connection = None, 0, False, None
secret = functools.cache(lambda: os.urandom(8))
def configure(*values):
    global dsn, port, is_durable
    dsn, port, is_durable = values

pid, jobs, has_worker, state, lazy = os.getpid(), queue.Queue(), False, {"started": False}, None
def serve(jobs):
    while True:
        jobs.get().set()
def use_threads():
    global has_worker, lazy
    assert pid == os.getpid()
    if not has_worker:
        threading.Thread(target=serve, args=[jobs], daemon=True).start()
    if not state["started"]:
        lazy = queue.Queue()
        threading.Thread(target=serve, args=[lazy], daemon=True).start()
    has_worker = state["started"] = True
    for each in (jobs, lazy):
        each.put(done := threading.Event())
        done.wait()
"""
CONFTEST = """
import pytest
@pytest.fixture(autouse=True)
def configure():
    import loaded_late
    loaded_late.dsn = "dsn"
"""
SUITE = """
import http.server, importlib, os, sqlite3, threading, anyio.from_thread, pytest, trio
from trimaran_mine import configure, core
from trimaran_mine.core import settings
from trimaran_testing.spawned import spawned

class TestSuite:
    def setup_method(self):
        configure("dsn", 5432, True)
        settings.dsn = core.Config.dsn = core.options["dsn"] = "dsn"
        del core.options["removed"]
        core.registry[int] = core.Config
        core.hooks.append(lambda: "dsn")

    def check(self, work):
        def checked(emit):
            assert (core.dsn, core.port, core.is_durable) == ("dsn", 5432, True)
            assert settings is core.settings
            assert settings.dsn == core.Config.dsn == core.hooks[0]() == "dsn"
            assert (core.options, core.registry) == ({"dsn": "dsn"}, {int: core.Config})
            assert importlib.import_module("loaded_late").dsn == "dsn"
            work()
            emit("done")
        with spawned(self, checked) as child:
            assert child.rest() == ["done"]

    def test_threads(self):
        core.use_threads()
        self.check(core.use_threads)

    def test_connection(self):
        core.connection = sqlite3.connect(":memory:")
        self.check(lambda: core.connection.execute("SELECT 1"))

    def test_cache(self):
        trio.run(trio.to_thread.run_sync, int)
        server = http.server.HTTPServer(("127.0.0.1", 0), None)
        server.service_actions = (serving := threading.Event()).set
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        serving.wait()
        (ended := threading.Thread()).start()
        ended.join()
        with spawned(self, lambda emit, secret=core.secret(): emit(str(core.secret() == secret))) as child:
            assert child.rest() == ["True"]

    def test_event_loop(self):
        with anyio.from_thread.start_blocking_portal("trio"), spawned(self, lambda emit: emit(str(os.getppid()))) as child:
            assert int(child.read_line()) != os.getpid()

    def test_threads_and_connection(self):
        core.use_threads()
        with pytest.raises(AssertionError, match="start_method.*Not copied.*core.connection"):
            self.test_connection()
"""


@pytest.mark.parametrize("held", ["threads", "connection", "cache", "event_loop", "threads_and_connection"])
def test_child_has_the_configuration_of_a_module_with_live_objects(held, tmp_path):
    (tmp_path / "trimaran_mine").mkdir()
    (tmp_path / "trimaran_mine/__init__.py").write_text("from .core import configure")
    (tmp_path / "trimaran_mine/core.py").write_text(PLUGIN)
    (tmp_path / "loaded_late.py").write_text("dsn = None")
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_suite.py").write_text(SUITE)
    command = [sys.executable, "-m", "pytest", "--tb=short", f"test_suite.py::TestSuite::test_{held}"]
    command += ["-p", "pytest_timeout", "--timeout=200", "--timeout-method=thread"]
    environment = os.environ | {"PYTHONPATH": python_path(), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    subprocess.run(command, cwd=tmp_path, env=environment, check=True)
