"""The Django variant of the quick start on PostgreSQL, with a job that writes a row."""

import re
import shutil

import pytest

import trimaran
from tests.apps.cli.composed import shell
from tests.apps.host.shared.hosts import until
from tests.plugins.order.server import USER, one_postgres
from tests.project.examples.quickstart import DJANGO_TEST, EXAMPLES, ready, serving
from tests.servers import REPOSITORY

#: The slow order's job lasts until its worker is stopping.
LABELS = """
import pathlib, time
from django.db import connection
from trimaran_client.life.in_progress import in_progress

def print_label(job):
    while job.value == b'"slow"' and not (in_progress().is_exiting or job._portal.is_closing):
        pathlib.Path("began").touch()
        time.sleep(0.01)
    with connection.cursor() as cursor:
        cursor.execute("CREATE TABLE IF NOT EXISTS labels (item json, attempt int)")
        cursor.execute("INSERT INTO labels VALUES (%s, %s)", [job.value.decode(), job.attempt])
"""


def make_project(folder, postgres):
    shutil.copytree(EXAMPLES / "django_quickstart", folder)
    source = (folder / "shop.py").read_text().replace('print("label:", job.value.decode())', "print_label(job)")
    (folder / "shop.py").write_text(LABELS + source.replace("retry_delay_s=10", "stop_timeout_s=60"))
    address = {"HOST": "127.0.0.1", "PORT": postgres.port, "USER": USER, "NAME": "postgres"}
    with (folder / "settings.py").open("a") as settings:
        settings.write(f"DATABASES['default'] = {address | {'ENGINE': 'django.db.backends.postgresql'}}")
    head = (folder / "wsgi.py").read_text().replace("wsgi", "asgi").partition("application = ")[0]
    (folder / "asgi.py").write_text(head + re.search("# asgi.py[^`]*", (REPOSITORY / "docs/django.md").read_text())[0])


@pytest.mark.long
@pytest.mark.parametrize("server", [None, "uvicorn asgi:application --port "], ids=["gunicorn", "uvicorn"])
def test_jobs_survive_a_database_restart_a_test_run_and_a_graceful_stop(tmp_path, server):
    def order(item):
        assert http.post(f"/orders/{item}").status_code == 202

    with one_postgres() as postgres:
        make_project(folder := tmp_path / "django_quickstart", postgres)
        with trimaran.open_store_blocking(folder / "data") as store:
            orders = store.work_queue("orders")
            with serving(folder, "--workers=1", server=server) as http:
                ready(http)
                for item in ("tea", "cake"):
                    order(item)
                    until(lambda: not orders.count())
                    postgres.stop()
                    postgres.start()
                shell(folder, DJANGO_TEST)
                order("slow")
                until((folder / "began").exists)
            assert orders.count() == 0
        assert postgres.sql("SELECT * FROM labels") == [("tea", 1), ("cake", 1), ("slow", 1)]
