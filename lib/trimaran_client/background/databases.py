"""Gives each run its own database connections: Django's are closed before and after it.

`CONN_MAX_AGE` cannot apply, because the next run may have another thread, and a connection belongs to its thread.
Does nothing unless the program has configured Django. Source: django/core/handlers/asgi.py (behaviour).
"""

from __future__ import annotations

from collections.abc import Awaitable, Iterator
from contextlib import AsyncExitStack, contextmanager, suppress

from trimaran_client.life.tasks import in_asyncio_task
from trimaran_client.process.django_connections import close_django_connections, uses_django
from trimaran_client.process.log_relay import LOG


@contextmanager
def clean_connections() -> Iterator[None]:
    _clean()
    try:
        yield
    finally:
        _clean()


async def with_clean_connections(call: Awaitable[object]) -> object:
    """Await a run, whose queries get a thread of their own. In the default one, cleaning would close other tasks' cursors.

    This is not a context manager, because a loop that ends closes async generators before the run is interrupted.
    """
    if not (uses_django() and in_asyncio_task()):  # `sync_to_async` needs asyncio
        return await call
    from asgiref.sync import ThreadSensitiveContext, sync_to_async

    await (stack := AsyncExitStack()).enter_async_context(ThreadSensitiveContext())
    stack.push_async_callback(sync_to_async(_clean))
    try:
        return await call
    finally:
        with suppress(RuntimeError):  # thread pools refuse work once the main thread has ended
            await stack.aclose()


def _clean() -> None:
    """Only logs a failure, so that no finished job is repeated."""
    try:
        close_django_connections()
    except Exception:
        LOG.exception("Django's database connections could not be closed")
