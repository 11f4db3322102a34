"""uWSGI forks in C, and by default without the GIL or Python's hooks.

To test pyuwsgi, run this file in an environment that has it instead of uwsgi: both install the same command.
"""

import json
import os
import signal
import socket
import subprocess
import sys
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.apps.host.shared.hosts import until

pytestmark = pytest.mark.long

UWSGI = Path(sys.executable).with_name("uwsgi")
APP = """
import contextlib, json, os, threading, trimaran, uwsgi
from trimaran.client import JSON

store = trimaran.open_store_blocking("data", open_timeout_s=200, timeout_s=200)
flag = store.typed(JSON).live("flag", default=0)
flag.value
blocks, loaded_in, load = contextlib.ExitStack(), os.getpid(), store.increment("loads")

def spin():  # has the GIL whenever uWSGI does not
    while not os.path.exists("calm"):
        sum(range(100_000))

def started():
    paths = [os.path.realpath(f"/proc/self/fd/{n}") for n in os.listdir("/proc/self/fd")]
    inherited = [path for path in paths if "trimaran.run" in path and os.getpid() != loaded_in]
    open(f"{os.getpid()}.{len(inherited)}.worker", "w").close()

if uwsgi.worker_id():
    started()
else:
    uwsgi.post_fork_hook = started
    threading.Thread(target=spin, daemon=True).start()

def application(environ, respond):
    if environ["QUERY_STRING"] == "lock":
        blocks.enter_context(store.lock("job", ttl_s=3600))
    wanted = store.increment("flag")
    next(value for value in flag if value == wanted)
    body = json.dumps([os.getpid(), load]).encode()
    respond("200 OK", [("Content-Length", str(len(body)))])
    return [body]
"""


@contextmanager
def serving(directory, flags):
    if not UWSGI.exists():
        (pytest.fail if os.environ.get("CI") else pytest.skip)("uwsgi is not installed")
    (directory / "app.py").write_text(APP)
    with socket.create_server(("127.0.0.1", 0)) as listener, (directory / "uwsgi.log").open("w") as log:
        port, number = listener.getsockname()[1], listener.fileno()
        command = [UWSGI, "--http-socket", f"fd://{number}", "-H", sys.prefix, "--need-app", "--processes", "2"]
        server = subprocess.Popen(
            [*command, *flags.split()],
            cwd=directory,
            stdin=subprocess.DEVNULL,
            stderr=log,
            pass_fds=[number],
            start_new_session=True,
        )
        try:
            yield server, port
        finally:
            os.killpg(server.pid, signal.SIGKILL)
            server.wait()


def ask(port, query=""):
    with closing(HTTPConnection("127.0.0.1", port)) as connection:
        connection.request("GET", f"/?{query}")
        return json.load(connection.getresponse())


def wait_for_workers(directory, count):
    until(lambda: len(list(directory.glob("*.worker"))) >= count)
    workers = directory.glob("*.worker")
    assert {worker.suffixes[0] for worker in workers} == {".0"}, "a worker has its parent's lock files"


@pytest.mark.parametrize(
    "flags",
    [
        "--module app",
        "--module app --master",
        "--mount /=app:application --master --threads 2",
        "--module app --master --lazy-apps",
        "--module app --master --py-call-uwsgi-fork-hooks",
    ],
)
def test_workers_start_and_a_dead_one_releases_its_lock(tmp_path, flags):
    with serving(tmp_path, flags) as (_, port):
        wait_for_workers(tmp_path, 2)
        if "--master" not in flags:
            (tmp_path / "calm").touch()
        holder, _ = ask(port, "lock")
        os.kill(holder, signal.SIGKILL)
        wait_for_workers(tmp_path, 3 if "--master" in flags else 2)
        assert ask(port, "lock")[0] != holder
    assert "may hang" not in (tmp_path / "uwsgi.log").read_text()


def test_symbols_of_pyuwsgi_become_global():
    program = """
import sys
from google._upb import _message  # any extension module will do
from trimaran_client.threads.uwsgi_forks import _c_interface
sys.modules["pyuwsgi"] = _message
_c_interface().PyInit__message
"""
    subprocess.run([sys.executable, "-c", program], check=True)


def test_workers_start_after_a_reload(tmp_path):
    (tmp_path / "calm").touch()
    # pyuwsgi would restart outside its virtual environment.
    binary = sys.executable if UWSGI.with_name("pyuwsgi").exists() else UWSGI
    with serving(tmp_path, f"--module app --master --binary-path {binary}") as (server, port):
        wait_for_workers(tmp_path, 2)
        assert ask(port)[1] == 1
        server.send_signal(signal.SIGHUP)
        wait_for_workers(tmp_path, 4)
        assert ask(port)[1] == 2


@pytest.mark.parametrize("flags", ["--mule", "--spooler spool", "--mount /other=json:loads"])
def test_forks_that_cannot_be_made_safe_are_reported(tmp_path, flags):
    with serving(tmp_path, f"--module app --master {flags}"):
        log = tmp_path / "uwsgi.log"
        until(lambda: "spawned uWSGI worker" in log.read_text())
        assert "use --lazy-apps" in log.read_text()
