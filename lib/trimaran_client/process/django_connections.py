"""Django's database connections: closes those of the client's threads, and finds a thread's open transaction.

Django closes a thread's connections only around a request. In any other thread, one would stay open after the thread has
ended, or stay broken after the database has restarted. Source: django/db/__init__.py (behaviour).
"""

from __future__ import annotations

import sys


def uses_django() -> bool:
    """Whether the program has configured Django, and imported its database layer. This imports nothing."""
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    return hasattr(sys.modules.get("django.db"), "reset_queries") and getattr(settings, "configured", False)


def close_django_connections() -> None:
    """Close all of this thread's connections, or return them to their pool. Raises the database's errors."""
    if uses_django():
        db = sys.modules["django.db"]
        db.reset_queries()  # with DEBUG, each connection keeps them
        db.connections.close_all()


def check_no_django_transaction(what: str, *, also_manual: bool = False) -> None:
    """Raise RuntimeError inside this thread's `transaction.atomic`, unless a TestCase has opened that around a test.

    With `also_manual`, the same holds for an open connection without autocommit.
    """
    if not uses_django():
        return
    for connection in sys.modules["django.db"].connections.all(initialized_only=True):
        if connection.in_atomic_block:
            if not all(block._from_testcase for block in connection.atomic_blocks):
                raise RuntimeError(f"{what} inside transaction.atomic, because a rollback would lose the job")
        elif also_manual and connection.connection is not None and not connection.autocommit:
            raise RuntimeError(
                f"{what} without autocommit, because a rollback would lose the job: commit, and turn autocommit on first"
            )
