"""Waits until a non-blocking socket is ready, under any async library."""

from __future__ import annotations

import socket
import sys

import anyio
import anyio.lowlevel


def is_under_proactor() -> bool:
    """Whether asyncio's default loop on Windows is running. Does not import asyncio."""
    asyncio = sys.modules.get("asyncio")
    if asyncio is None or not hasattr(asyncio, "ProactorEventLoop"):
        return False
    return isinstance(anyio.lowlevel.current_token().native_token, asyncio.ProactorEventLoop)


async def wait_ready(sock: socket.socket, *, is_write: bool) -> None:
    if is_under_proactor():
        from trimaran_support.proactor import when_ready

        await anyio.lowlevel.checkpoint_if_cancelled()
        await when_ready(sock, is_write=is_write)
    else:
        await (anyio.wait_writable if is_write else anyio.wait_readable)(sock)
