"""The recipes of docs/embedding.md, "Multi-process servers", with the real servers."""

import os
import re
import signal
import subprocess
import sys
import time
from contextlib import contextmanager, suppress
from http.client import HTTPConnection, HTTPException

import pytest

import trimaran
from tests.plugins.client.embedded.programs import DEADLINE_S
from tests.servers import REPOSITORY, child_environment, free_port

pytestmark = pytest.mark.long

RECIPES = dict(re.findall(r"```py\n# ([\w.]+).*?\n(.*?)```", (REPOSITORY / "docs/embedding.md").read_text(), re.DOTALL))
#: Each worker registers itself when it starts. A request returns the process IDs of all that have.
WORKER = """
import os
from store import client
client.put(f"workers/{os.getpid()}", b"%d" % os.getpid())
def workers():
    return b" ".join(kv.value for kv in client.get_prefix("workers/").kvs)
"""
WSGI = """
def application(environ, start_response):
    start_response("200 OK", [])
    return [workers()]
"""
ASGI = """
async def application(scope, receive, send):
    if scope["type"] == "http":
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body", "body": workers()})
"""
DJANGO = """
from django.http import HttpResponse
from django.urls import path
urlpatterns = [path("", lambda request: HttpResponse(workers()))]
"""


@contextmanager
def serving(folder, port, files, *command):
    for name, text in {"store.py": RECIPES["store.py"], **files}.items():
        (folder / name).write_text(text)
    log = folder / "log"
    with log.open("w") as output:
        process = subprocess.Popen(
            [sys.executable, *command],
            cwd=folder,
            env=child_environment() | {"HOME": str(folder), "XDG_RUNTIME_DIR": str(folder)},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )

    def workers(count, meanwhile=lambda: None):
        deadline = time.monotonic() + DEADLINE_S
        while len(found := _get(port)) < count:
            assert process.poll() is None, log.read_text()
            assert time.monotonic() < deadline, log.read_text()
            meanwhile()
            time.sleep(0.1)
        return found

    try:
        yield workers
        process.terminate()
        process.wait(DEADLINE_S)
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
    assert not (folder / "trimaran.sock").exists(), "the node was not closed"
    with trimaran.open_node_blocking(data_dir=folder / "data") as node:
        assert len(node.get_prefix("workers/").kvs) >= 2


def _get(port):
    connection = HTTPConnection("127.0.0.1", port, timeout=DEADLINE_S)
    try:
        connection.request("GET", "/")
        return [int(word) for word in connection.getresponse().read().split()]
    except (ConnectionError, HTTPException):  # not listening yet, or restarting
        return []
    finally:
        connection.close()


def test_gunicorn_workers_share_one_node(tmp_path):
    port = free_port()
    files = {"gunicorn.conf.py": RECIPES["gunicorn.conf.py"], "app.py": WORKER + WSGI}
    command = ("-m", "gunicorn", "--workers", "2", "--bind", f"127.0.0.1:{port}", "app:application")
    with serving(tmp_path, port, files, *command) as workers:
        os.kill(workers(2)[0], signal.SIGTERM)
        workers(3)


def test_uvicorn_workers_share_one_node(tmp_path):
    port = free_port()
    recipe = RECIPES["serve.py"].replace("port=8000, workers=4", f"port={port}, workers=2")
    with serving(tmp_path, port, {"serve.py": recipe, "app.py": WORKER + ASGI}, "serve.py") as workers:
        os.kill(workers(2)[0], signal.SIGKILL)
        workers(3)


def test_django_reloads_while_the_node_runs(tmp_path):
    port = free_port()
    manage = f"""
import os, sys
from django.core.management import execute_from_command_line
os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
{RECIPES["manage.py"]}
execute_from_command_line(sys.argv)
"""
    files = {
        "manage.py": manage,
        "settings.py": "SECRET_KEY = 'x'\nDEBUG = True\nROOT_URLCONF = 'app'",
        "app.py": WORKER + DJANGO,
    }
    with serving(tmp_path, port, files, "manage.py", "runserver", f"127.0.0.1:{port}") as workers:
        workers(1)
        workers(2, (tmp_path / "app.py").touch)
