"""trimaran_django, and the database connections of background runs. Each project runs in processes of its own."""

import re

import pytest

from tests.apps.cli.composed import shell
from tests.lib.client.embedded.programs import run
from tests.plugins.order.server import USER, one_postgres
from tests.servers import REPOSITORY

pytestmark = pytest.mark.long

SETTINGS = """
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.staticfiles", "trimaran_django", "jobs"]
STATIC_URL, STATIC_ROOT = "/static/", "static"
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}}
TRIMARAN = {"location": "real-data", "backup_url": "real-backup", "audit_log": "real-audit", "max_txn_ops": 20}
TEST_RUNNER = "trimaran_django.testing.Runner"
"""
JOBS = """
import threading
from asgiref.sync import sync_to_async
from trimaran_django import store

app = store.namespace("app/").using(timeout_s=60)
flag = app.typed(int).live("flag", default=0)
first, second = app.work_queue("first", attempts_max=2, retry_delay_s=600), app.work_queue("second")
others = app.election("election"), app.queue("queue"), app.priority_queue("priorities")

@app.lock("lock")
def forward(job):
    job.release() if job.value == b"later" else second.enqueue(b"%d" % int(job.value))

async def finish(job):
    thread = await sync_to_async(threading.current_thread)()
    app.put("thread", thread.name.encode())
    app.put("flag", job.value)

store.periodic("report", 3600, lambda: app.queue("reports").enqueue(b"replaced"))
consumers = second.consume(finish), first.consume(forward)
report = store.periodic("report", 3600, lambda: app.queue("reports").enqueue(b""))
"""
TESTS = """
import trimaran, trimaran_django
from django.contrib.contenttypes.models import ContentType
from django.test import TestCase
from jobs import *
from trimaran_django.testing import run_jobs

store.put("from the import", b"")

class First(TestCase):
    @classmethod
    def setUpTestData(cls):
        cls.queue = first

    def setUp(self):
        trimaran_django.start()
        assert (store.get_prefix("").revision, flag.next(60)) == (1, 0)

    def test_jobs(self):
        with self.captureOnCommitCallbacks(execute=True):
            first.enqueue(b"later")
            first.enqueue_on_commit(b"7")
            assert self.queue.count() == 1
        assert (run_jobs(), first.count(), flag.next(60), app.get("thread").value) == (3, 1, 7, b"MainThread")
        assert ContentType.objects.exists() and report.last_run() is None

    def test_errors(self):
        first.enqueue(b"no number")
        self.assertRaises(ValueError, run_jobs)
        self.assertRaises(trimaran.errors.TooManyOps, store.txn, success=[trimaran.Get("k")] * 21)
        self.assertRaises(ValueError, store.periodic, "job", -1)
        self.assertRaises(TypeError, store.lock, "lock", ttl=1)
        assert store.increment("n") == 1
        consumers[0].stop()  # both last only for this test
        second.consume((seen := []).append)
        import imported_late
        second.enqueue(b""), imported_late.queue.enqueue(b"")
        assert (run_jobs(), len(seen)) == (2, 1)

class Second(First):
    pass
"""
REPORTING = """
import unittest
from trimaran_django.testing import Runner

class Reporting(Runner):
    def run_suite(self, suite, **_):
        return unittest.TextTestRunner().run(suite)
"""
#: The tests run in the order of their names.
MOCKING = """
import multiprocessing, threading, unittest
from datetime import UTC, datetime
from unittest.mock import Mock, patch

import trimaran
from django.test import SimpleTestCase, override_settings
from trimaran_django import project, spare, store

spare._OPEN_S, spares = 3, []

def count():
    assert store.increment("n") == 1

class A(SimpleTestCase):
    @patch("socket.socket")
    def test_1_mocked_socket(self, _):
        count()

    def test_2_unused(self):
        spares.append(project.PROJECT._spare._opened[None])

    def test_3_unused_store_is_kept(self):
        assert project.PROJECT._spare._opened[None] is spares[0]

    @override_settings(TRIMARAN={"max_txn_ops": 1})
    def test_4_other_settings(self):
        self.assertRaises(trimaran.errors.TooManyOps, store.txn, success=[trimaran.Get("k")] * 2)

    def test_5_fork(self):
        (child := multiprocessing.get_context("fork").Process(target=count)).start()
        child.join()
        assert child.exitcode == 0

    def test_6_nested(self):
        count()
        assert unittest.FunctionTestCase(lambda: store.increment("n"))(unittest.TestResult()).wasSuccessful()
        assert store.increment("n") == 3

class B(SimpleTestCase):
    @classmethod
    def setUpClass(cls):
        cls.socket = patch("socket.socket")
        cls.socket.start()

    def test_1_unused(self):
        pass

    def test_2_first_call_tries_again(self):
        self.socket.stop()
        count()

def send_report(run):
    store.put("sent", run.due_at.isoformat().encode(), ttl_s=86400)

{manual}

class Z(SimpleTestCase):
    @classmethod
    def setUpClass(cls):
        cls.enterClassContext(patch.object(threading.Thread, "start", threading.Thread.run))

    def test_unused_although_opening_hangs(self):
        pass
"""
MANAGE = """
import multiprocessing, os
from django.core.management import execute_from_command_line

if __name__ == "__main__":
    multiprocessing.set_start_method(os.getenv("METHOD", "fork"))
    execute_from_command_line()
"""


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "settings")
    for name, text in {"settings": SETTINGS, "jobs": JOBS, "test_jobs": TESTS, "manage": MANAGE}.items():
        (tmp_path / f"{name}.py").write_text(text)
    (tmp_path / "plain.py").write_text("from trimaran_django import store\nstore.put('from the import', b'')")
    (tmp_path / "reporting.py").write_text(REPORTING)
    (tmp_path / "imported_late.py").write_text("from jobs import app\n(queue := app.work_queue('late')).consume(id)")
    return tmp_path


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("python manage.py migrate; python manage.py collectstatic --no-input", "static files"),
        ("python manage.py test", "Ran 4 tests"),
        ("python manage.py test --parallel 2", "Ran 4 tests"),
        ("METHOD=spawn python manage.py test --parallel 2 --debug-sql", "Ran 4 tests"),
        ("pytest -p trimaran_django.fixtures -n 2", "4 passed"),
        ("! pytest", "would use the real store"),
        ("python manage.py test --testrunner django.test.runner.DiscoverRunner", "Ran 4 tests"),
        (
            "METHOD=spawn python manage.py test --parallel 2 --testrunner django.test.runner.DiscoverRunner",
            "Ran 4 tests",
        ),
        ("cp manage.py other.py; python other.py test --testrunner reporting.Reporting", "Ran 4 tests"),
        ("! python -m unittest plain", "would use the real store"),
        (
            "cp manage.py editor.py; ! python editor.py test --testrunner django.test.runner.DiscoverRunner",
            "would use the real store",
        ),
        ("cp manage.py other.py; METHOD=spawn python other.py test --parallel 2", "Ran 4 tests"),
    ],
)
def test_commands_and_tests_leave_the_configured_store_alone(project, command, expected):
    assert expected in shell(project, f"{command} 2>&1")
    assert not list(project.glob("real-*"))


@pytest.mark.parametrize("files", ["'location': 'real-data', 'config_file': 'shop.toml'", "'location': 'shop.toml'"])
def test_tests_get_the_checks_of_a_file_and_need_none_of_its_secrets(project, files):
    (project / "shop.toml").write_text(
        'order = "postgresql"\nadmission = "limits"\naudit-log = "real-audit"\nauthorization = "./absent.py"\n'
        '[plugins.order.postgresql]\ndsn.from_env = "UNSET"\n[plugins.admission.limits.prefixes.""]\nmax_value_bytes = 4'
    )
    (project / "settings.py").write_text(f"{SETTINGS}\nTRIMARAN = {{{files}}}")
    program = """
        import django, logging, trimaran, unittest
        django.setup()
        logging.disable()  # the rejection is logged too
        from trimaran_django import store
        from trimaran_django.testing import Runner
        Runner().setup_test_environment()
        store.put("k", b"fits")
        with unittest.TestCase().assertRaises(trimaran.errors.RequestTooLarge):
            store.put("k", b"too long")
        print("checked")
    """
    assert run(program, project) == ["checked"]
    assert not list(project.glob("real-*"))


def test_tests_cannot_use_a_real_store_that_was_opened_before_them(project):
    program = """
        import django, io, trimaran_django, unittest
        django.setup()
        from trimaran_django import store
        store.put("before", b"")
        class Tests(unittest.TestCase):
            def runTest(self):
                store.put("from a test", b"")
        [(_, error)] = unittest.TextTestRunner(io.StringIO()).run(Tests()).errors
        print("would use the real store" in error)
        trimaran_django.stop()
    """
    assert run(program, project) == ["True"]


@pytest.mark.parametrize("command", ["python sync/__main__.py test", "python -m sync test"])
def test_another_programs_command_called_test_gets_the_real_store(project, command):
    (project / "sync").mkdir()
    (project / "sync/__main__.py").write_text("from trimaran_django import store\nstore.put('synced', b'yes')")
    assert "yes" in shell(project, f"PYTHONPATH=$PYTHONPATH:. {command}; trimaran --endpoints ./real-data get synced")


def test_forked_test_worker_does_not_get_its_parents_store(project):
    program = """
        import django, os, warnings
        warnings.simplefilter("ignore", DeprecationWarning)  # about forking with threads
        django.setup()
        from trimaran_django import store
        from trimaran_django.testing import Runner
        Runner().setup_test_environment()
        store.put("parent", b"")
        if not os.fork():
            print(store.get("parent"), flush=True)
            os._exit(0)
        os.wait()
    """
    assert run(program, project) == ["None"]


def test_job_is_not_finished_inside_a_transaction(project):
    program = """
        import django, trimaran_django, unittest
        django.setup()
        from django.db import transaction
        from trimaran_django import store
        raises = unittest.TestCase().assertRaisesRegex
        (orders := store.work_queue("orders")).enqueue(b"tea")
        with transaction.atomic(), raises(RuntimeError, "cannot be taken"), orders.take():
            pass
        with orders.take() as job:
            with transaction.atomic(), raises(RuntimeError, "cannot be acknowledged"):
                job.ack()
            print(orders.count())
            job.ack()
        print(orders.count())
        trimaran_django.stop()
    """
    assert run(program, project) == ["1", "0"]


def test_mocks_do_not_break_the_store_or_tests_that_never_use_it(project):
    manual = re.search("class ReportTests[^`]*", (REPOSITORY / "docs/django.md").read_text())[0]
    (project / "mocking.py").write_text(MOCKING.replace("{manual}", manual))
    assert re.search(r"Ran 10 tests.*\n\nOK", shell(project, "python manage.py test mocking 2>&1"))


def test_async_view_enqueues_on_commit_as_in_the_manual(project):
    program = f"""
        import asyncio, django, trimaran_django
        django.setup()
        from asgiref.sync import sync_to_async
        from jobs import first as orders

        async def view(value):
            {re.search("`(await sync_to_async.orders.*?)`", (REPOSITORY / "docs/django.md").read_text())[1]}

        asyncio.run(view(b"1"))
        print(orders.count())
        trimaran_django.stop()
    """
    assert run(program, project) == ["1"]


def test_jobs_run_after_start_and_after_their_commit(project):
    program = """
        import django, trimaran_django
        django.setup()
        from django.core.management import call_command
        from django.db import transaction
        from jobs import *

        call_command("migrate", verbosity=0)
        for value in (b"1", b"2"):
            with transaction.atomic():
                first.enqueue_on_commit(value)
                transaction.set_rollback(value == b"1")
        print(first.count(), flag.next(60), report.last_run())
        trimaran_django.start()
        trimaran_django.start()
        print(flag.next(60), app.queue("reports").dequeue())
        trimaran_django.stop()
        trimaran_django.start()
        consumers[0].stop()
        late = second.consume(lambda job: (print(job.value), late.stop()))
        first.enqueue(b"3")
        late.wait()
        trimaran_django.stop()
    """
    assert run(program, project) == ["1 0 None", "2 b''", "b'3'"]


@pytest.fixture(scope="module")
def postgres():
    with one_postgres() as server:
        yield server


#: Each of `functions` makes a query. The server drops all connections after each run, and no run may fail.
DROPPING = """
def drop():
    with psycopg.connect(sys.argv[1], autocommit=True) as admin:
        others = "backend_type = 'client backend' AND pid <> pg_backend_pid()"
        admin.execute(f"SELECT pg_terminate_backend(pid, 9000) FROM pg_stat_activity WHERE {others}")

async def main():
    async with trimaran.open_node_asyncio(storage="memory") as node:
        for number, function in enumerate(functions * 2):
            job = node.periodic(str(number), 3600, function)
            while not await job.last_run():
                await asyncio.sleep(0.01)
            await job.stop()
            drop()

asyncio.run(main())
with trimaran.open_node_blocking(storage="memory") as node:
    queue = node.work_queue("queue", attempts_max=1)
    for function in functions * 2:
        queue.enqueue(b"")
        consumer = queue.consume(function)
        while queue.count():
            time.sleep(0.01)
        consumer.stop()
        drop()
"""
IMPORTS = "import asyncio, logging, psycopg, sys, time, trimaran\nlogging.getLogger('psycopg').setLevel('ERROR')\n"


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"CONN_MAX_AGE": None},
        {"OPTIONS": {"pool": {"min_size": 1, "max_size": 1}}, "CONN_HEALTH_CHECKS": True},
    ],
    ids=["default", "persistent", "pool"],
)
def test_each_run_has_a_working_connection(postgres, tmp_path, options):
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": USER, **options}
    program = f"""
import django.conf, django.db
from asgiref.sync import sync_to_async
django.conf.settings.configure(DATABASES={{"default": {database | {"HOST": "127.0.0.1", "PORT": postgres.port}}}})
django.setup()

def query(_job):
    with django.db.connection.cursor() as cursor:
        print(*cursor.execute("SELECT 1").fetchone())

async def query_async(job):
    await sync_to_async(query)(job)

functions = [query, query_async]
{DROPPING}
django.db.connection.close_pool()
"""
    assert run(IMPORTS + program, tmp_path, postgres.dsn()) == ["1"] * 8


def test_logging_handler_does_not_keep_its_connection(postgres, tmp_path):
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": USER, "CONN_MAX_AGE": None}
    program = f"""
import django.conf, django.db, queue
django.conf.settings.configure(DATABASES={{"default": {database | {"HOST": "127.0.0.1", "PORT": postgres.port}}}})
django.setup()

class Storing(logging.Handler):
    def emit(self, record):
        django.db.connection.ensure_connection()
        opened.put(django.db.connection.connection)

opened = queue.Queue()
logging.getLogger("trimaran.client").addHandler(Storing())
with trimaran.open_node_blocking(storage="memory") as node:
    node.periodic("job", 3600, lambda: 1 / 0)
    connection = opened.get()
    while not connection.closed:
        time.sleep(0.01)
    print("closed")
"""
    assert run(IMPORTS + program, tmp_path) == ["closed"]


def test_manuals_functions_for_sqlalchemy_and_flask_have_working_connections(postgres, tmp_path):
    program = f"""
import flask, flask_sqlalchemy, sqlalchemy
from sqlalchemy.orm import Session
url, options = "postgresql+psycopg://{USER}@127.0.0.1:{postgres.port}/postgres", dict(pool_pre_ping=True)
engine, app = sqlalchemy.create_engine(url, **options), flask.Flask("shop")
app.config.update(SQLALCHEMY_DATABASE_URI=url, SQLALCHEMY_ENGINE_OPTIONS=options)
db = flask_sqlalchemy.SQLAlchemy(app)
ship = lambda session, _job: print(session.scalar(sqlalchemy.text("SELECT 1")))
{re.search("def with_sqlalchemy[^`]*", (REPOSITORY / "docs/work-queues.md").read_text())[0]}
functions = [with_sqlalchemy, with_flask]
{DROPPING}
with app.app_context():
    engine.dispose(), db.engine.dispose()
"""
    assert run(IMPORTS + program, tmp_path, postgres.dsn()) == ["1"] * 8
