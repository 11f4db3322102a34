"""Treats a run as Django treats a request: broken and expired database connections are closed before and after it.

Does nothing unless the program has configured Django. Source: django/db/__init__.py and core/handlers/asgi.py (behaviour).
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Iterator
from contextlib import AsyncExitStack, contextmanager, suppress

from trimaran_client.log_relay import LOG
from trimaran_client.tasks import in_asyncio_task


@contextmanager
def clean_connections() -> Iterator[None]:
    _clean()
    try:
        yield
    finally:
        _clean()


async def with_clean_connections(call: Awaitable[object]) -> None:
    """Await a run, whose queries get a thread of their own. In the default one, cleaning would close other tasks' cursors.

    This is not a context manager, because `asyncio.run` closes async generators before the run is interrupted.
    """
    if not (_uses_django() and in_asyncio_task()):  # `sync_to_async` needs asyncio
        await call
        return
    from asgiref.sync import ThreadSensitiveContext, sync_to_async

    await (stack := AsyncExitStack()).enter_async_context(ThreadSensitiveContext())
    stack.push_async_callback(sync_to_async(_clean), is_last_use=True)
    try:
        await call
    finally:
        with suppress(RuntimeError):  # thread pools refuse work once the main thread has ended
            await stack.aclose()


def _uses_django() -> bool:
    return "django.db" in sys.modules and getattr(
        getattr(sys.modules.get("django.conf"), "settings", None), "configured", False
    )


def _clean(*, is_last_use: bool = False) -> None:
    """Close Django's old connections (all at the last use). Only logs a failure, so no finished job is repeated."""
    if _uses_django():
        from django import db

        try:
            db.reset_queries()  # with DEBUG, each connection keeps them
            (db.connections.close_all if is_last_use else db.close_old_connections)()
        except Exception:
            LOG.exception("Django's old database connections could not be closed")
