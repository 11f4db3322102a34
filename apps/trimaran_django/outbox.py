"""Adds a job to the store if and only if a transaction of the database commits.

Only a row can commit together with the application's rows, so the job is first a row. A *sender* then

1. adds the job together with a *mark*, unless that mark exists,
2. deletes the row,
3. and only then lets the mark expire. If it cannot attach a lease, it leaves a *reminder*: a row that adds no job.

So the mark outlasts the row, and any number of senders can repeat these steps, as long as each has seen the row recently. The
first sender is a hook after the commit. In each started process, a thread for each database, the *sweeper*,
sends the rows that are left behind, and repeats the last step for the reminders.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial
from math import inf
from typing import Any, Final, NamedTuple

from django.apps import apps
from django.db import DEFAULT_DB_ALIAS, OperationalError, ProgrammingError, connections, router, transaction
from django.db.models import F
from django.db.models.signals import pre_migrate

from trimaran.api.errors import ApiError, NoSpace
from trimaran.platforms import register_at_fork
from trimaran_client.blocking.adapters import inner_of, portal_of
from trimaran_client.blocking.client import BlockingClient
from trimaran_client.blocking.queues import complete_enqueuing
from trimaran_client.calls.outage import is_closed, is_outage
from trimaran_client.data.requests import Key, Put, creation
from trimaran_client.process.forking import Process
from trimaran_client.process.log_relay import LOG
from trimaran_client.process.system import SYSTEM
from trimaran_client.queues.enqueuing import Enqueuing, Once
from trimaran_client.queues.job_keys import QueueKeys
from trimaran_django.leases import write_expiring

INSTALL_STEP: Final = 'add "trimaran_django" to INSTALLED_APPS, and run `manage.py migrate`'
_TABLE: Final = "trimaran_outbox"
#: A sender must have seen a row this recently, and its mark then lasts for ten times as long.
_SEEN_S: Final = 60
_MARK_S: Final = 10 * _SEEN_S
#: How long a request waits for the store. After an outage, requests leave their rows to the sweeper for as long again.
_HOOK_S: Final = 3.0
_SWEEPER_S: Final = 30.0
#: How long a sweep spends on reminders, because new rows may be waiting for the next one.
_REMINDERS_S: Final = 5.0
#: The pause between two sweeps. It is random, so that processes take turns.
SWEEP_S = (5.0, 15.0)
#: One transaction of the store has the marks of a page, so this must stay below any `max_txn_ops`.
_PAGE_ROWS: Final = 16
#: The server is asked whether it accepts a larger value, while the transaction can still roll back.
_LARGE_BYTES: Final = 64 * 1024
#: How long a sweeper waits for another writer of a SQLite file. That may itself be waiting to fork.
_BUSY_S: Final = 1.0

#: The databases that `migrate` is working on.
_MIGRATING: Final[set[str]] = set()
#: A fork waits while a sweeper has this.
_NO_FORK: Final = threading.RLock()
register_at_fork(before=_NO_FORK.acquire, after_in_parent=_NO_FORK.release, after_in_child=_NO_FORK.release)

_Connected = Callable[[str], AbstractContextManager[object]]


class Row(NamedTuple):
    id: str
    queue: bytes
    value: bytes

    @property
    def mark(self) -> bytes:
        return QueueKeys(self.queue).once(b"\0outbox/" + self.id.encode())


def is_installed() -> bool:
    return bool(apps.is_installed("trimaran_django"))


def real_databases() -> list[str]:
    """Django gives a project without any a dummy."""
    return [alias for alias, given in connections.settings.items() if given["ENGINE"] != "django.db.backends.dummy"]


def databases() -> list[str]:
    """Those that may have the table."""
    if not is_installed():
        return []
    return [alias for alias in real_databases() if router.allow_migrate_model(alias, _rows(alias).model)]


def note_migration(signal: Any, using: str, **_: object) -> None:
    """A receiver of `pre_migrate` and `post_migrate`."""
    if signal is pre_migrate:
        _MIGRATING.add(using)
    else:
        _MIGRATING.discard(using)


def is_yet_to_be_created(alias: str) -> bool:
    """Whether the caller is a migration that runs before the table's own. Django orders unrelated ones by their app's name."""
    return alias in _MIGRATING and _TABLE not in connections[alias].introspection.table_names()


def _rows(alias: str) -> Any:
    return apps.get_model("trimaran", "Outbox").objects.using(alias)


@contextmanager
def _naming_the_migration(alias: str) -> Iterator[None]:
    try:
        yield
    except (OperationalError, ProgrammingError) as error:
        if _TABLE not in str(error):
            raise
        step = f"run `manage.py migrate --database {alias}` to create that table"
        if alias not in databases():
            step = f'let your router\'s allow_migrate accept the app label "trimaran" there, and {step}'
        raise type(error)(f"{error}: {step}") from error


@contextmanager
def _briefly_connected(alias: str) -> Iterator[None]:
    """For a sweeper's queries. No process may fork while it has a SQLite file open, as a server's master would.

    The child would inherit SQLite's record of the file's locks, but not the locks, and could lose its commits.
    """
    connection = connections[alias]
    if connection.vendor != "sqlite":
        yield
        return
    with _NO_FORK:
        try:
            yield
        finally:
            connection.close()


def find(alias: str, job_id: str) -> Row | None:
    """The job's row, if it is committed or the caller's own, and is not yet deleted."""
    if not is_installed() or alias not in real_databases():
        return None
    with _naming_the_migration(alias):
        return next(iter(_read(_rows(alias).filter(id=job_id, is_sent=False))), None)


def _read(rows: Any) -> list[Row]:
    found = rows.values_list("id", "queue", "value")
    return [Row(job_id, bytes(queue), bytes(value)) for job_id, queue, value in found]


class Outbox:
    """The sender of one client in one process. A `strict` one raises its errors, and has no sweeper, as a test needs."""

    def __init__(self, store: BlockingClient, *, is_strict: bool) -> None:
        self._store = store
        self._hurried = store if is_strict else store.using(timeout_s=_HOOK_S)
        self._is_strict = is_strict
        self._skips_until = -inf
        self._sweepers: dict[str, threading.Thread] = {}
        #: The databases that are known to have the table.
        self._migrated: set[str] = set()
        #: For each database, the queues that had no space. Their new rows wait behind the old ones.
        self._full: dict[str, set[bytes]] = {}

    def add(self, alias: str, row: Row) -> None:
        """Call this inside the transaction."""
        if len(row.value) > _LARGE_BYTES:
            self._check_size(row)
        rows = _rows(alias)
        with _naming_the_migration(alias):
            rows.bulk_create([rows.model(**row._asdict())])  # unlike `save`, this sends no signal
        connection = connections[alias]
        # Django runs hooks only if `atomic` itself commits, and not after a manual commit. A test captures them.
        if connection.in_atomic_block and (connection.commit_on_exit or self._is_strict):
            transaction.on_commit(partial(self._send_committed, alias, row.id, row.queue), using=alias)
        else:
            self.start_sweeper(alias)

    def _check_size(self, row: Row) -> None:
        """Raises the error with which the store would refuse the job for ever. This request writes nothing."""
        padding = row.mark * 4  # about as much as the real request has besides the value
        try:
            self._hurried.txn(compare=[Key(padding).version < 0], success=[Put(row.mark, row.value)])
        except ApiError as error:
            if self._is_refusal(error):
                raise

    def _is_refusal(self, error: Exception) -> bool:
        """Whether the store has refused this job, and might accept another."""
        backend = inner_of(self._store).backend
        if not isinstance(error, ApiError):
            return False
        return not (is_outage(backend, error) or is_closed(backend, error) or isinstance(error, NoSpace))

    def withdraw(self, row: Row) -> bool:
        """Keep a row from becoming a job, by writing its mark. False if it has been sent."""
        return bool(self._store.txn(success=[creation(Put(row.mark, row.id.encode()))]).results[0])

    # -- sending

    def _send_committed(self, alias: str, job_id: str, queue: bytes) -> None:
        """Never raises: the transaction has committed, and Django would skip its other hooks."""
        if SYSTEM.monotonic() < self._skips_until or queue in self._full.get(alias, ()):
            self.start_sweeper(alias)
            return
        try:
            # A hook proves nothing. Django also runs it after a manual rollback to a savepoint, and after PostgreSQL has
            # turned the commit of a failed transaction into a rollback.
            seen_at = SYSTEM.boot_time()
            row = find(alias, job_id)
            if row is not None and self._add_job(self._hurried, row, seen_at):
                self._clean_up(alias, self._hurried, [row], nullcontext)
        except Exception as error:
            if self._is_strict:
                raise
            LOG.warning("job %s may stay in the table %s for now, and is sent from there: %r", job_id, _TABLE, error)
            if isinstance(error, NoSpace):
                self._full.setdefault(alias, set()).add(queue)
            elif not self._is_refusal(error):
                self._skips_until = SYSTEM.monotonic() + _HOOK_S
            self.start_sweeper(alias)

    def _add_job(self, store: BlockingClient, row: Row, seen_at: float) -> bool:
        """Returns False if the row was seen too long ago, as after a pause of the process."""
        if SYSTEM.boot_time() - seen_at > _SEEN_S:
            return False
        once = Once(row.mark, within_s=0)
        complete_enqueuing(store, Enqueuing(inner_of(store), QueueKeys(row.queue), row.id.encode(), row.value, once))
        return True

    def _clean_up(self, alias: str, store: BlockingClient, sent: Sequence[Row], connected: _Connected) -> None:
        with connected(alias):
            _delete(alias, sent)
        try:
            _expire_marks(store, sent)
        except ApiError as error:
            with connected(alias):
                _leave_reminders(alias, sent)
            self.start_sweeper(alias)
            # NoSpace may be a limit of leases. The jobs have been added, so their queues must not count as full.
            if self._is_strict or not isinstance(error, NoSpace):
                raise

    # -- the sweepers

    def start_sweeper(self, alias: str) -> None:
        """Each database has its own, so that one which hangs holds up no other. It runs until the client closes."""
        if self._is_strict or alias in self._sweepers:
            return
        thread = threading.Thread(target=self._sweep_until_closed, args=(alias,), name="trimaran outbox", daemon=True)
        if self._sweepers.setdefault(alias, thread) is thread:  # another thread may have been faster
            thread.start()

    def _sweep_until_closed(self, alias: str) -> None:
        connection = connections[alias]  # this thread's own
        # It must not open Django's pool, which forked workers would then share. And its deletions must last.
        options = {name: value for name, value in connection.settings_dict["OPTIONS"].items() if name != "pool"}
        if connection.vendor == "sqlite":
            options["timeout"] = _BUSY_S
        connection.settings_dict = connection.settings_dict | {"OPTIONS": options, "AUTOCOMMIT": True}
        logged: set[str] = set()
        while not portal_of(self._store).is_closing:
            problems = self.sweep(alias)
            if not portal_of(self._store).is_closing:
                for problem in sorted(problems - logged):
                    LOG.warning("%s", problem)
            logged = problems
            pause_s = SYSTEM.random.uniform(*SWEEP_S)
            if alias != DEFAULT_DB_ALIAS and alias not in self._migrated and not problems:  # it may never get the table
                pause_s *= 20
            threading.Event().wait(pause_s)

    def sweep(self, alias: str) -> set[str]:
        """Send the rows of a database, and close this thread's connection. Returns the problems."""
        problems: set[str] = set()
        try:
            try:
                if self._has_table(alias):
                    self._send_all(alias, problems)
                    self._follow_reminders(alias, problems)
            finally:
                connections[alias].close()
        except Exception as error:
            problems.add(f"the outbox of the database {alias!r} is not being sent: {error!r}")
        return problems

    def _has_table(self, alias: str) -> bool:
        with _briefly_connected(alias):
            if alias not in self._migrated and _TABLE in connections[alias].introspection.table_names():
                self._migrated.add(alias)
        return alias in self._migrated

    def _send_all(self, alias: str, problems: set[str]) -> None:
        store = self._store.using(timeout_s=_SWEEPER_S)
        full: set[bytes] = set()  # a limit may apply to only some queues
        after = ""
        while True:
            seen_at = SYSTEM.boot_time()
            after, page = _next_page(alias, after, full)
            if not after:
                self._full[alias] = full
                return
            sent = []
            for row in page:
                try:
                    if row.queue not in full and self._add_job(store, row, seen_at):
                        sent.append(row)
                except NoSpace as error:
                    full.add(row.queue)
                    problems.add(f"the jobs of the queue {row.queue!r} stay in the table {_TABLE}: {error}")
                except ApiError as error:
                    if not self._is_refusal(error):
                        raise
                    problems.add(f"the store refuses job {row.id}, which stays in the table {_TABLE}: {error}")
            if sent:
                self._clean_up(alias, store, sent, _briefly_connected)

    def _follow_reminders(self, alias: str, problems: set[str]) -> None:
        store = self._store.using(timeout_s=_SWEEPER_S)
        refused: set[bytes] = set()
        until = SYSTEM.monotonic() + _REMINDERS_S
        while SYSTEM.monotonic() < until and (page := _next_reminders(alias, refused)):
            queue = page[0].queue
            try:
                _expire_marks(store, page)
            except ApiError as error:
                if not (isinstance(error, NoSpace) or self._is_refusal(error)):
                    raise
                refused.add(queue)
                problems.add(f"old keys under .once/ of {queue!r} are waiting for a lease: {error}")
            else:
                with _briefly_connected(alias):
                    _delete(alias, page)


def _expire_marks(store: BlockingClient, sent: Sequence[Row]) -> None:
    def write(lease_id: int) -> None:
        store.txn(success=[Put(row.mark, row.id.encode(), lease_id) for row in sent])

    write_expiring(store, _MARK_S, write, len(sent))


def _delete(alias: str, sent: Sequence[Row]) -> None:
    with connections[alias].cursor() as cursor:  # the model's `delete` would load the rows for any global receiver
        places = ", ".join(["%s"] * len(sent))
        cursor.execute(f"DELETE FROM {_TABLE} WHERE id IN ({places})", [row.id for row in sent])  # noqa: S608


def _leave_reminders(alias: str, sent: Sequence[Row]) -> None:
    """Restoring the rows would not do: a mark may have got its lease after all, and its row could then outlast it."""
    rows = _rows(alias)
    reminders = [rows.model(id=row.id, queue=row.queue, value=b"", is_sent=True) for row in sent]
    rows.bulk_create(reminders, ignore_conflicts=True)  # another sender may have been faster


def _next_reminders(alias: str, skipped_queues: set[bytes]) -> list[Row]:
    """A page of them, all from one queue."""
    with _briefly_connected(alias):
        reminders = _rows(alias).filter(is_sent=True).exclude(queue__in=skipped_queues)
        page = _read(reminders.order_by("id")[:_PAGE_ROWS])
    return [row for row in page if row.queue == page[0].queue]


def _next_page(alias: str, after: str, skipped_queues: set[bytes]) -> tuple[str, list[Row]]:
    """The last ID of the page, which is empty at the end, and those of its rows that still exist."""
    with _briefly_connected(alias):
        later = _rows(alias).filter(id__gt=after, is_sent=False).exclude(queue__in=skipped_queues)
        ids = list(later.order_by("id").values_list("id", flat=True)[:_PAGE_ROWS])
        if not ids:
            return "", []
        page = _rows(alias).filter(id__in=ids, is_sent=False).order_by("id")
        page.update(retries=F("retries") + 1)  # this fails on a replica, whose rows may have been sent long ago
        return ids[-1], _read(page)


_OUTBOXES: Final[dict[Process, tuple[BlockingClient, Outbox]]] = {}


def outbox_of(store: BlockingClient, *, is_strict: bool) -> Outbox:
    """That of the project's current client."""
    known = _OUTBOXES.get(Process.current)
    if known is None or known[0] is not store:
        known = store, Outbox(store, is_strict=is_strict)
        _OUTBOXES[Process.current] = known
    return known[1]
