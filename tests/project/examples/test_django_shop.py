"""The shop of docs/django.md, with that page's commands, and under load while its processes are killed."""

import json
import os
import re
import shutil
import signal
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from threading import Event

import httpx
import pytest

import trimaran
from tests.apps.cli.composed import shell
from tests.apps.host.shared.hosts import replace_host, until
from tests.plugins.order.server import USER, one_postgres
from tests.project.examples.quickstart import EXAMPLES, ready, serving
from tests.servers import REPOSITORY

pytestmark = [pytest.mark.long, pytest.mark.cluster]

PAGE = (REPOSITORY / "docs/django.md").read_text()
MIGRATE, SERVE = re.search(r"```sh\n(.*?)\n(gunicorn .*?)\n```", PAGE, re.DOTALL).groups()
ORDERS = (
    "python -m django shell --settings settings -v0 -c 'import json; from shop.models import Order; "
    'print(json.dumps(list(Order.objects.values_list("tenant", "number", "task_id"))))\''
)
#: So that the test can kill the workers.
NOTE_WORKER = "\nimport pathlib\npathlib.Path(f'worker-{os.getpid()}').touch()\n"


@pytest.fixture
def folder(tmp_path):
    return shutil.copytree(EXAMPLES / "django_shop", tmp_path / "shop")


def test_its_own_test_passes_and_its_migration_is_complete(folder):
    shell(folder, "python -m django makemigrations --check --settings settings")
    assert "Ran 1 test" in shell(folder, "python -m django test --settings settings 2>&1")


@pytest.mark.parametrize("database", ["sqlite", "postgresql"])
def test_each_committed_order_has_one_result_although_workers_and_the_host_are_killed(folder, database):
    def order(tenant):
        while not done.wait(0.05):
            with suppress(httpx.TransportError):  # its worker was killed
                response = http.post(f"/{tenant}/orders/tea")
                if response.status_code == 202:
                    accepted.append(response.text.strip())

    def kill_worker():
        worker = next(folder.glob("worker-*"))
        worker.unlink()
        os.kill(int(worker.name.removeprefix("worker-")), signal.SIGKILL)

    accepted, done = [], Event()
    with ExitStack() as stack:
        if database == "postgresql":
            postgres = stack.enter_context(one_postgres())
            given = {"HOST": "127.0.0.1", "PORT": postgres.port, "USER": USER, "NAME": "postgres", "OPTIONS": {}}
            append(
                folder / "settings.py", f"DATABASES['default'] |= {given | {'ENGINE': 'django.db.backends.postgresql'}}"
            )
        append(folder / "wsgi.py", NOTE_WORKER)
        shell(folder, MIGRATE)
        http = ready(stack.enter_context(serving(folder, server=f"{SERVE} --bind 127.0.0.1:")))
        with ThreadPoolExecutor() as pool:
            loads = [pool.submit(order, tenant) for tenant in ("acme", "acme", "globex", "initech")]
            try:
                for kill in (
                    kill_worker,
                    lambda: replace_host(folder / "data", signal.SIGKILL),
                    kill_worker,
                    kill_worker,
                    bool,
                ):
                    goal = len(accepted) + 20
                    until(lambda goal=goal: len(accepted) > goal)
                    kill()
            finally:
                done.set()
        for each in loads:
            each.result()
        orders = json.loads(shell(folder, ORDERS))
        pages = [f"/{tenant}/status/{number}" for tenant, number, _ in orders]
        assert (len(set(pages)), set(accepted) - set(pages)) == (len(pages), set())
        for page in pages:
            until(lambda page=page: " for tea" in http.get(page).text)
        with trimaran.open_store_blocking(folder / "data") as store:
            with store.history("tasks/default/.results/", prefix=True) as history:
                written = [event.kv for change in history for event in change.events]
            assert store.work_queue("tasks/default/default").count() == 0
        results = Counter(Path(kv.name).name for kv in written if json.loads(kv.value)["has_succeeded"])
        assert results == {task_id: 1 for _, _, task_id in orders}


def append(path, text):
    path.write_text(path.read_text() + text + "\n")
