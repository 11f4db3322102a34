"""A job of `enqueue_on_commit` exists if and only if its transaction has committed."""

import os
import socket
import subprocess
import threading
from contextlib import suppress
from pathlib import Path
from unittest.mock import Mock, patch

from django.db import DatabaseError, connections, transaction
from django.db.models.signals import post_delete, post_save
from django.test import TestCase
from rig import manage, process, raises, sql, together, until

import trimaran_django
from trimaran import errors
from trimaran.recipes import QueueEmpty
from trimaran_django import outbox, store
from trimaran_django.lazy import project_outbox

orders = store.namespace("shop/").work_queue("orders")


def rows():
    return sql("SELECT count(*) FROM trimaran_outbox")[0][0]


def finish_all():
    ids = []
    with suppress(QueueEmpty):
        while True:
            with orders.take(timeout_s=0) as job:
                ids.append(job.id)
    return ids


def sweep():
    return project_outbox().sweep("default")


def let_time_pass():
    for lease in store.leases():
        with suppress(errors.LeaseNotFound):
            store.lease_revoke(lease)


def left_behind(count=1, value=b""):
    """Rows whose hooks Django has skipped, because an earlier one has failed."""
    with suppress(ZeroDivisionError), transaction.atomic():
        transaction.on_commit(lambda: 1 / 0)
        ids = [orders.enqueue_on_commit(value) for _ in range(count)]
    return ids


def check_only_a_committed_job_is_added_and_nothing_is_left():
    signals = []
    for signal in (post_save, post_delete):
        signal.connect(lambda **given: signals.append(given), weak=False)
    with suppress(KeyError), transaction.atomic():
        orders.enqueue_on_commit(b"rolled back")
        raise KeyError
    with transaction.atomic():
        with suppress(KeyError), transaction.atomic():
            orders.enqueue_on_commit(b"in a savepoint")
            raise KeyError
        savepoint = transaction.savepoint()
        orders.enqueue_on_commit(b"in a manual savepoint")
        transaction.savepoint_rollback(savepoint)
        job_id = orders.enqueue_on_commit(b"committed")
        assert orders.count() == 0
    outside = orders.enqueue_on_commit(b"outside")
    assert (finish_all(), rows(), signals) == ([job_id, outside], 0, [])
    let_time_pass()
    assert not store.get_prefix("")


def check_commit_of_a_failed_transaction_adds_no_job_on_postgresql():
    with transaction.atomic():
        orders.enqueue_on_commit(b"")
        with suppress(DatabaseError):
            sql("SELECT 1 / 0")
    assert (finish_all(), rows()) == ([], 0)


def check_sweeper_opens_no_pool_and_waits_for_no_other_database_on_postgresql():
    ids = left_behind()
    connections.close_all()
    with socket.create_server(("127.0.0.1", 0)) as silent:
        databases = connections.settings
        connections.settings = {"silent": databases["default"] | {"PORT": silent.getsockname()[1]}} | databases
        databases["default"]["OPTIONS"]["pool"] = "would raise"
        trimaran_django.start([])
        until(orders.count)
    assert finish_all() == ids


def check_started_process_sends_a_backlog_once_beside_other_senders():
    ids = left_behind(100)
    assert orders.count() == 0
    trimaran_django.start([])
    assert together(sweep, sweep) == [None, None]
    until(lambda: not rows())
    assert finish_all() == ids


def check_job_is_added_once_wherever_its_process_is_killed():
    for step in ("Outbox._add_job", "_delete"):
        program = f"""
import os, of_outbox
from django.db import transaction
from trimaran_django import outbox
outbox.{step} = lambda *_: os.kill(os.getpid(), 9)
with transaction.atomic():
    of_outbox.orders.enqueue_on_commit(b"")
"""
        assert process(program).wait() == -9
        finished = finish_all()
        let_time_pass()
        sweep()
        assert (len(finished + finish_all()), rows()) == (1, 0)


def check_hook_that_runs_long_after_a_sweep_adds_nothing():
    def meanwhile():
        sweep()
        finished.extend(finish_all())
        let_time_pass()

    finished = []
    with transaction.atomic():
        transaction.on_commit(meanwhile)
        job_id = orders.enqueue_on_commit(b"")
    assert finished + finish_all() == [job_id]


def check_outage_fails_no_request_and_its_jobs_follow():
    outbox.SWEEP_S = 0.1, 0.2
    with patch.object(outbox, "complete_enqueuing", side_effect=errors.NoLeader), transaction.atomic():
        ids = [orders.enqueue_on_commit(b"") for _ in range(3)]
    until(lambda: not rows())  # although it has not called `start`
    assert finish_all() == ids


def check_manual_commit_adds_its_job():
    outbox.SWEEP_S = 0.1, 0.2
    transaction.set_autocommit(False)
    job_id = orders.enqueue_on_commit(b"")
    transaction.commit()
    transaction.set_autocommit(True)
    until(lambda: not rows())
    assert finish_all() == [job_id]


def check_test_case_captures_the_hook_also_without_autocommit():
    assert manage("migrate", "--database=other", "-v0").wait() == 0
    sender = outbox.Outbox(project_outbox()._store, is_strict=True)
    with transaction.atomic("other"), TestCase.captureOnCommitCallbacks(using="other", execute=True):
        sender.add("other", outbox.Row(orders.enqueue(b""), b"mail", b""))
    assert store.work_queue("mail").stats().ready == 1


def check_large_job_is_refused_before_the_commit_and_a_refused_row_blocks_no_other():
    with raises(errors.ApiError, "too large"), transaction.atomic():
        orders.enqueue_on_commit(bytes(199_900))
    assert rows() == 0
    with patch.object(outbox, "_LARGE_BYTES", 10**9):
        left_behind(20, bytes(250_000))
    ids = left_behind(1, bytes(150_000))
    assert (len(sweep()), finish_all(), rows()) == (20, ids, 20)


def check_full_queue_holds_up_no_other():
    def is_limited(client, enqueuing):
        attempts.append(enqueuing)
        if len(attempts) == 1:
            raise errors.NoSpace
        return complete_enqueuing(client, enqueuing)

    attempts, complete_enqueuing = [], outbox.complete_enqueuing
    mail = store.work_queue("mail")
    ids = left_behind(40)
    with suppress(ZeroDivisionError), transaction.atomic():
        transaction.on_commit(lambda: 1 / 0)
        mail.enqueue_on_commit(b"")
    with patch.object(outbox, "complete_enqueuing", is_limited):
        assert (len(sweep()), len(attempts), mail.count(), rows()) == (1, 2, 1, 40)
    with patch.object(outbox.Outbox, "start_sweeper"), transaction.atomic():
        ids.append(orders.enqueue_on_commit(b""))
    assert orders.count() == 0  # it does not overtake the others
    assert (sweep(), finish_all()) == (set(), ids)
    with transaction.atomic():
        orders.enqueue_on_commit(b"")
    assert orders.count() == 1


def lasting_marks(queue="shop/orders"):
    return sum(not kv.lease for kv in store.get_prefix(f"{queue}/.once/"))


def sweep_as_another_process():
    return outbox.Outbox(project_outbox()._store, is_strict=False).sweep("default")


@patch.object(outbox.Outbox, "start_sweeper", Mock())
def check_refused_lease_holds_up_no_job_and_leaves_no_key():
    ids = left_behind(40)
    with patch.object(outbox, "write_expiring", side_effect=errors.NoSpace) as refuse:
        [problem] = sweep()
        with transaction.atomic():
            ids += [orders.enqueue_on_commit(b"") for _ in range(2)]
        assert (finish_all(), lasting_marks(), orders.cancel(ids[0])) == (ids, 42, False)
        refuse.reset_mock()
        assert (sweep(), refuse.call_count) == ({problem}, 1)
    assert (sweep_as_another_process(), lasting_marks(), rows(), finish_all()) == (set(), 0, 0, [])


@patch.object(outbox.Outbox, "start_sweeper", Mock())
def check_outage_after_a_rows_deletion_leaves_no_key():
    with patch.object(outbox, "write_expiring", side_effect=errors.Timeout):
        with transaction.atomic():
            job_id = orders.enqueue_on_commit(b"")
        assert (finish_all(), len(sweep()), lasting_marks()) == ([job_id], 1, 1)
    assert (sweep_as_another_process(), lasting_marks(), rows(), finish_all()) == (set(), 0, 0, [])


@patch.object(outbox.Outbox, "start_sweeper", Mock())
def check_lease_whose_response_is_lost_adds_no_second_job():
    def lose_response(*arguments):
        write_expiring(*arguments)
        raise errors.Timeout

    write_expiring = outbox.write_expiring
    with patch.object(outbox, "write_expiring", lose_response), transaction.atomic():
        job_id = orders.enqueue_on_commit(b"")
    assert finish_all() == [job_id]
    let_time_pass()
    assert (sweep(), lasting_marks(), rows(), finish_all()) == (set(), 0, 0, [])


@patch.object(outbox.Outbox, "start_sweeper", Mock())
def check_refused_keys_hold_up_no_other_queue():
    def txn(client, *, success):
        if success[0].key.startswith(b"mail/"):
            raise errors.PermissionDenied
        return real_txn(client, success=success)

    real_txn = outbox.BlockingClient.txn
    with patch.object(outbox, "write_expiring", side_effect=errors.NoSpace), transaction.atomic():
        store.work_queue("mail").enqueue_on_commit(b"")
        orders.enqueue_on_commit(b"")
    assert lasting_marks() == 1
    with patch.object(outbox.BlockingClient, "txn", txn):
        [problem] = sweep()
    assert ("mail" in problem, lasting_marks("mail"), lasting_marks()) == (True, 1, 0)


def check_forked_child_inherits_no_open_sqlite_file_from_a_sweeper():
    def sweep_until_done():
        while not done.is_set():
            sweep()

    def has_database_open():
        database = os.stat("db")
        for descriptor in range(256):
            with suppress(OSError):
                if os.path.samestat(os.fstat(descriptor), database):
                    return True
        return False

    def fork_often():
        try:
            for _ in range(100):
                if not (child := os.fork()):
                    os._exit(has_database_open())
                assert os.waitpid(child, 0)[1] == 0
        finally:
            done.set()

    Path("db").touch()  # for PostgreSQL, whose sweeper must not keep a fork waiting either
    left_behind(100)
    connections.close_all()
    done = threading.Event()
    assert together(sweep_until_done, fork_often) == [None, None]


def check_migration_that_runs_before_the_outbox_adds_its_job():
    Path("early/migrations").mkdir(parents=True)
    Path("early/migrations/__init__.py").touch()
    Path("early/migrations/0001_initial.py").write_text("""
from django.db import migrations
from of_outbox import orders

class Migration(migrations.Migration):
    operations = [migrations.RunPython(lambda *_: orders.enqueue_on_commit(b""))]
""")
    assert manage("migrate", "trimaran", "zero", "-v0").wait() == 0
    Path("settings.py").write_text(Path("settings.py").read_text() + "INSTALLED_APPS += ['early']")
    assert manage("migrate", "-v0").wait() == 0
    assert (len(finish_all()), rows()) == (1, 0)


def check_job_can_be_cancelled_while_it_is_a_row():
    with transaction.atomic():
        assert orders.cancel(orders.enqueue_on_commit(b""))
    [job_id] = left_behind()
    assert [store.work_queue("other").cancel(job_id), orders.cancel(job_id), orders.cancel(job_id)] == [
        False,
        True,
        False,
    ]
    sweep()
    assert (finish_all(), rows()) == ([], 0)


def check_missing_table_or_app_names_the_step():
    def checked():
        command = manage("check", stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        return command.communicate()[0]

    assert manage("makemigrations", "--check", "--dry-run").wait() == 0
    assert "no issues" in checked()
    sql("DROP TABLE trimaran_outbox")
    with raises(DatabaseError, "manage.py migrate"), transaction.atomic():
        orders.enqueue_on_commit(b"")
    with (
        patch.object(outbox.router, "allow_migrate", return_value=False),
        raises(DatabaseError, "router's allow_migrate"),
        transaction.atomic(),
    ):
        orders.enqueue_on_commit(b"")
    settings = Path("settings.py").read_text() + "ROOT_URLCONF = 'urls'"
    Path("urls.py").write_text("import of_tasks\nurlpatterns = []")
    for change, expected in {
        "INSTALLED_APPS.pop(0)": 'add "trimaran_django" to INSTALLED_APPS',
        "INSTALLED_APPS[0] = 'rig'": "trimaran.W002",
        "TRIMARAN['locaton'] = 'data'": "Did you mean",
        "TRIMARAN['backup_interval'] = 'soon'": "Invalid value for backup_interval",
        "TRIMARAN['timeout_s'] = '30s'": "timeout_s must be",
        "TRIMARAN['plugin_options'] = {'x': 1}": "trimaran.E001",
        "TRIMARAN = 'data'": "must be a dict",
        "TRIMARAN = {}": "names no store",
        "TASKS['default']['OPTIONS'] = {'retries': 1}": "'retries' is unknown; it may have attempts_max",
        "TASKS['default']['OPTION'] = {}": "'OPTION' is unknown",
        "TASKS['default']['OPTIONS'] = {'database': 'defualt'}": "database must be one of",
        "TASKS['default']['QUEUES'] = []": "QUEUES must list",
    }.items():
        Path("settings.py").write_text(f"{settings}\n{change}\n")
        assert expected in checked(), change


def check_start_loads_live_values_and_survives_an_invalid_one():
    limit, invalid = store.typed(int).live("limit", default=1), store.typed(int).live("invalid", default=1)
    store.put("limit", b"5")
    store.put("invalid", b"five")
    with patch("trimaran_django.starting._LOADING_S", 60):
        trimaran_django.start()
    with patch("trimaran_client.blocking.followers._Copy", side_effect=AssertionError("it loads only now")):
        assert limit.value == 5
    with raises(ValueError, "not a decimal"):
        _ = invalid.value
