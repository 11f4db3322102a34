"""The module `store.py` of docs/embedding.md in real multi-process programs."""

import json
import multiprocessing
import os
import re
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress

import httpx
import pytest

import trimaran
from tests.apps.host.shared.hosts import has_host, hosts, until
from tests.lib.client.embedded.programs import DEADLINE_S
from tests.servers import REPOSITORY, child_environment, free_port

pytestmark = pytest.mark.long

[STORE] = re.findall(r"```python\n(# store.py.*?)```", (REPOSITORY / "docs/embedding.md").read_text(), re.DOTALL)
APP = """
import os
from store import store
from trimaran.client import ClientClosed
from trimaran.recipes import LockLost

def visit(*_):
    try:
        with store.lock("lock"):
            store.increment("visits")
    except ClientClosed:  # Django's reloader exits without waiting for its requests
        return b"null"
    except LockLost as error:  # and that exit releases the locks of their daemon threads
        if "its client was closed" not in str(error):
            raise
        return b"null"
    return b"%d" % os.getpid()

def wsgi(environ, start_response):
    start_response("200 OK", [])
    return [visit()]

async def asgi(scope, receive, send):
    if scope["type"] == "http":
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body", "body": visit()})
"""


class Project:
    def __init__(self, folder):
        self.folder, self.data, self.port = folder, folder / "data", free_port()
        self.workers, self.responses = set(), 0
        environment = child_environment() | {"HOME": str(folder), "XDG_RUNTIME_DIR": str(folder)}
        self._options = {"cwd": folder, "env": environment, "stdin": subprocess.DEVNULL}
        self.write(store=STORE, app=APP)

    def write(self, **modules):
        for name, text in modules.items():
            (self.folder / f"{name}.py").write_text(text)

    def run(self, *command):
        subprocess.run([sys.executable, *command], timeout=DEADLINE_S, check=True, **self._options)

    @contextmanager
    def serving(self, command):
        process = subprocess.Popen([sys.executable, "-m", *command.split()], start_new_session=True, **self._options)
        try:
            yield process
            # Celery hangs if the signal kills a child that holds the lock of its queue.
            (os.kill if command.startswith("celery") else os.killpg)(process.pid, signal.SIGTERM)
            process.wait(DEADLINE_S)
            until(lambda: not has_host(self.data))
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def request(self, path="/", method="GET"):
        """None while the server is not listening, or is restarting."""
        with suppress(httpx.NetworkError, httpx.RemoteProtocolError, json.JSONDecodeError):
            url = f"http://127.0.0.1:{self.port}{path}"
            return (
                httpx.request(method, url, timeout=DEADLINE_S, trust_env=False, verify=False).raise_for_status().json()
            )

    def new_worker(self):
        """Send requests until a process responds that has not done so before."""

        def ask():
            worker = self.request()
            self.responses += worker is not None
            return worker not in self.workers and worker

        self.workers.add(worker := until(ask))
        return worker

    def visits(self):
        until(lambda: not has_host(self.data))
        with trimaran.open_node_blocking(data_dir=self.data) as node:
            return int(node.get("visits").value)


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


@contextmanager
def paused(worker):
    """So that another worker has to respond."""
    os.kill(worker, signal.SIGSTOP)
    yield
    os.kill(worker, signal.SIGCONT)


@pytest.mark.parametrize("flag", ["", "--preload"])
def test_gunicorn_through_a_kill_a_reload_and_an_upgrade(project, flag):
    project.write(start="from gunicorn.app.wsgiapp import run; run()")  # SIGUSR2 cannot repeat `-m gunicorn`
    with project.serving(f"start --workers 2 --bind 127.0.0.1:{project.port} {flag} app:wsgi") as master:

        def both_workers():
            with paused(first := project.new_worker()):
                return first, project.new_worker()

        for worker in both_workers():
            os.kill(worker, signal.SIGKILL)
        both_workers()
        master.send_signal(signal.SIGHUP)
        first, second = both_workers()
        master.send_signal(signal.SIGUSR2)
        with paused(first), paused(second):
            project.new_worker()
        master.terminate()
        master.wait(DEADLINE_S)
        assert project.request()
    assert project.visits() > project.responses
    assert not flag or len(hosts(project.data)) == 1


def test_uvicorn_workers(project):
    with project.serving(f"uvicorn --workers 2 --port {project.port} app:asgi"):
        for _ in range(3):
            os.kill(project.new_worker(), signal.SIGKILL)
    assert project.visits() >= project.responses


def reload(project):
    """A watcher that has just started may miss a change, so this repeats it while the old process responds."""
    old = project.new_worker()

    def has_reloaded():
        if (worker := project.request()) == old:
            (project.folder / "app.py").touch()
        return worker not in (None, old)

    until(has_reloaded)


def test_uvicorn_reload(project):
    with project.serving(f"uvicorn --reload --port {project.port} app:asgi"):
        reload(project)
    assert project.visits() >= 2


def test_django_runserver_beside_a_shell(project):
    project.write(
        manage="from django.core.management import execute_from_command_line as run; run()",
        settings="SECRET_KEY = 'x'\nDEBUG = True\nROOT_URLCONF = 'urls'",
        urls="import app; from django import http, urls\nurlpatterns = [urls.path('', lambda _: http.HttpResponse(app.visit()))]",
    )
    with project.serving(f"manage runserver --settings settings 127.0.0.1:{project.port}"):
        reload(project)
        project.run(
            "manage.py", "shell", "--settings=settings", "-c", "import app; app.store.increment('visits', 10**6)"
        )
    assert project.visits() >= 10**6 + 2


def test_celery_prefork_pool(project):
    (project.folder / "broker").mkdir()
    tasks = """
import app, celery
celery = celery.Celery(broker="filesystem://")
celery.conf.broker_transport_options = {"data_folder_in": "broker", "data_folder_out": "broker"}
@celery.task
def visit():
    app.store.put(b"workers/" + app.visit(), b"")
"""
    project.write(tasks=tasks)
    project.run("-c", "import tasks; [tasks.visit.delay() for _ in range(4)]")
    command = "celery -A tasks:celery worker --pool prefork -c 2 --max-tasks-per-child 1 --without-mingle"
    with project.serving(command), trimaran.open_store_blocking(project.data, max_txn_ops=8) as store:
        until(lambda: store.get_prefix("workers/").count == 4)
    assert project.visits() == 4


@pytest.mark.parametrize("method", multiprocessing.get_all_start_methods())
def test_multiprocessing_pool(project, method):
    main = f"""
import app, multiprocessing
if __name__ == "__main__":
    with multiprocessing.get_context("{method}").Pool(2, maxtasksperchild=2) as pool:
        pool.map(app.visit, range(6), 1)
"""
    project.write(main=main)
    project.run("main.py")
    assert project.visits() == 6


def test_pytest_xdist(project):
    project.write(test_app="import app\ndef test_visit():\n    assert app.visit()")
    project.run("-m", "pytest", "-n", "2", "--dist", "each", "-p", "no:cacheprovider")
    assert project.visits() == 2
