"""The shutdown step for ASGI servers. uvicorn ends its process with a signal, so no exit hook runs."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from trimaran_django.project import stop


def stop_at_shutdown(application: Callable[..., Awaitable[None]]) -> Callable[..., Awaitable[None]]:
    """Wrap Django's ASGI application, which has no lifespan, so that the server's shutdown calls `stop`.

    >>> import trimaran_django
    >>> from django.core.asgi import get_asgi_application
    >>> application = trimaran_django.stop_at_shutdown(get_asgi_application())  # in asgi.py

    uvicorn runs no exit hooks, so without this, a shutdown would interrupt the current jobs.
    """

    async def with_lifespan(scope: Any, receive: Any, send: Any) -> None:
        if scope["type"] != "lifespan":
            await application(scope, receive, send)
            return
        while (await receive())["type"] != "lifespan.shutdown":
            await send({"type": "lifespan.startup.complete"})
        await asyncio.to_thread(stop)
        await send({"type": "lifespan.shutdown.complete"})

    return with_lifespan
