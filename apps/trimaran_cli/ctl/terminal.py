"""Waits for the keyboard without blocking the connection. On Windows, trio can wait only for sockets."""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable

import trio

if sys.platform == "win32":

    async def read_line() -> bytes:
        return await trio.to_thread.run_sync(sys.stdin.buffer.readline, abandon_on_cancel=True)

    async def until_quit_key(work: Callable[[], Awaitable[None]]) -> None:
        """Run `work` without a quit key: only Ctrl-C interrupts it."""
        await work()

else:
    from trimaran_cli.ctl.keyboard import until_quit_key as until_quit_key
    from trimaran_cli.ctl.keyboard import wait_for_input

    async def read_line() -> bytes:
        await wait_for_input()
        return sys.stdin.buffer.readline()
