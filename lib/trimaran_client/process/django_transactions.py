"""Follows the transactions of a Django connection, so that a lock can last until one ends (../blocking/kept.py).

Django has a hook for each statement. It has none before a commit, after a rollback, or for a cursor's `callproc` and `copy`,
so those methods of the connection are wrapped. Savepoints end nothing. Source: django/db/transaction.py and
django/db/backends/base/base.py (behaviour).
"""

from __future__ import annotations

import sys
import weakref
from collections.abc import Callable, Hashable, Iterable
from functools import partial
from typing import Any, Final, Protocol

from trimaran_client.process.django_connections import uses_django
from trimaran_client.process.system import SYSTEM

#: How long a commit waits for the store to confirm its locks. After that, the clock decides, as it does for a lease.
_CONFIRMING_S: Final = 1.0
#: After this long, the remaining locks are released in the background, so that an outage holds up a request only once.
_RELEASING_S: Final = 2.0


class Dependent(Protocol):
    """A lock that a transaction keeps."""

    def confirm(self, patience_s: float) -> None:
        """Raises if the transaction must not commit."""
        ...

    def let_go(self, transactions: object, *, waits: bool) -> None:
        """The transaction with this `identity` has ended. Can be repeated."""
        ...


def is_in_transaction(connection: Any) -> bool:
    """Whether its next statement would wait for a commit. That of a TestCase never comes, so it does not count."""
    if connection.in_atomic_block:
        is_of_test = any(block._from_testcase for block in connection.atomic_blocks)
        return not (is_of_test or connection.closed_in_transaction)
    if connection.connection is None:  # `autocommit` is not set yet
        return not connection.settings_dict["AUTOCOMMIT"]
    return not connection.autocommit


def open_transactions() -> list[Transactions]:
    """Those of this thread."""
    if not uses_django():
        return []
    connections = sys.modules["django.db"].connections
    manual = [connections[alias] for alias, given in connections.settings.items() if not given["AUTOCOMMIT"]]
    found = []
    for connection in dict.fromkeys([*connections.all(initialized_only=True), *manual]):
        if is_in_transaction(connection):
            if "trimaran_transactions" not in vars(connection):
                connection.trimaran_transactions = Transactions(connection)
            found.append(connection.trimaran_transactions)
    return found


class Transactions:
    """The transactions of one connection, one after the other."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        #: Stands for it, without keeping the connection alive.
        self.identity = object()
        #: How many it has run, and how many it had run when the last transaction ended.
        self.statements = 0
        self._ended_at = 0
        #: Whether the store has not confirmed the locks in time, so that their release would probably hang too.
        self._is_store_silent = False
        #: An ordered set: a session comes after its locks.
        self._kept: dict[Dependent, None] = {}
        self._by_name: dict[Hashable, dict[Dependent, None]] = {}
        connection.execute_wrappers.insert(0, self._count)  # not last, because `execute_wrapper` pops that
        connection.cursor = partial(self._count, connection.cursor)
        connection.commit = partial(self._commit, connection.commit)
        connection.set_autocommit = partial(self._set_autocommit, connection.set_autocommit)
        connection.rollback = partial(self._rollback, connection.rollback)
        connection.close = partial(self._close, connection.close)
        # A thread may end in the middle of a transaction.
        weakref.finalize(connection, _drop, self._kept, self.identity).atexit = False

    def has_run_since(self, statements: int) -> bool:
        """Whether the open transaction has a statement after that many."""
        return self.statements > max(statements, self._ended_at) and is_in_transaction(self._connection)

    def keep(self, dependent: Dependent, names: Iterable[Hashable]) -> None:
        self._kept.pop(dependent, None)  # move it to the end
        self._kept[dependent] = None
        for name in names:
            self._by_name.setdefault(name, {})[dependent] = None

    def kept_as(self, name: Hashable) -> list[Any]:
        return list(self._by_name.get(name, ()))

    # -- the connection's methods

    def _count(self, method: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        self.statements += 1
        return method(*args, **kwargs)

    def _commit(self, commit: Callable[[], None]) -> None:
        self._confirm()
        commit()  # if this fails, the transaction lasts until its rollback
        self._end()

    def _set_autocommit(self, set_autocommit: Callable[..., None], autocommit: bool, *args: Any, **kwargs: Any) -> None:
        if autocommit and self._kept:  # SQLite and MySQL commit an open transaction then
            self._commit(partial(set_autocommit, autocommit, *args, **kwargs))
        else:
            set_autocommit(autocommit, *args, **kwargs)

    def _rollback(self, rollback: Callable[[], None]) -> None:
        rollback()  # if this fails, Django closes the connection
        self._end()

    def _close(self, close: Callable[[], None]) -> None:
        connection = self._connection
        try:
            close()
        finally:
            if connection.connection is None or connection.closed_in_transaction:  # one in memory stays open
                self._end()

    def _confirm(self) -> None:
        connection = self._connection
        if connection.in_atomic_block:  # Django refuses the commit
            return
        ends_at = SYSTEM.monotonic() + _CONFIRMING_S
        try:
            for each in self._kept:
                each.confirm(ends_at - SYSTEM.monotonic())
        except BaseException:  # `atomic` would roll back only after a DatabaseError
            try:
                connection.rollback()
            except sys.modules["django.db"].Error:
                connection.close()
            raise
        self._is_store_silent = SYSTEM.monotonic() >= ends_at

    def _end(self) -> None:
        try:
            self._ended_at = self.statements
            self._by_name.clear()
            patience_s = 0.0 if self._is_store_silent else _RELEASING_S
            self._is_store_silent = False
            ends_at = SYSTEM.monotonic() + patience_s
            for each in list(self._kept):
                each.let_go(self.identity, waits=SYSTEM.monotonic() < ends_at)
                del self._kept[each]
        finally:  # after an interruption
            _drop(self._kept, self.identity)


def _drop(kept: dict[Dependent, None], identity: object) -> None:
    for each in list(kept):
        each.let_go(identity, waits=False)
        del kept[each]
