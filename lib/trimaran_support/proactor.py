"""Waits for sockets under asyncio's default loop on Windows, which cannot do that itself. A thread runs `select`.

anyio 4.16 has such a thread too, but identifies a wait by its descriptor: the late result of a cancelled wait removes the
next one, which then never ends. Here, each wait is its own future.
"""

from __future__ import annotations

import asyncio
import select
import socket
import threading
from contextlib import suppress
from typing import Final

#: `select` takes up to 512 sockets on Windows.
_WAITS_MAX: Final = 500


class _Selector:
    def __init__(self) -> None:
        #: The socket of each wait, and whether it waits to write.
        self._waits: dict[asyncio.Future[None], tuple[socket.socket, bool]] = {}
        self._woken, self._waker = socket.socketpair()
        self._waker.setblocking(False)
        self._waker.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        threading.Thread(target=self._run, name="trimaran selector", daemon=True).start()

    @property
    def has_room(self) -> bool:
        return len(self._waits) < _WAITS_MAX

    def add(self, future: asyncio.Future[None], sock: socket.socket, is_write: bool) -> None:
        self._waits[future] = sock, is_write
        future.add_done_callback(self._remove)
        self._wake()

    def _remove(self, future: asyncio.Future[None]) -> None:
        if self._waits.pop(future, None):
            self._wake()

    def _wake(self) -> None:
        with suppress(BlockingIOError):  # enough wake-ups are pending
            self._waker.send(b"\0")

    def _run(self) -> None:
        while True:
            self._select(self._waits.copy())

    def _select(self, waits: dict[asyncio.Future[None], tuple[socket.socket, bool]]) -> None:
        readers = [self._woken, *(sock for sock, is_write in waits.values() if not is_write)]
        writers = [sock for sock, is_write in waits.values() if is_write]
        try:
            readable, writable, failed = select.select(readers, writers, writers)  # the third has failed connects
        except (OSError, ValueError) as error:
            closed = [future for future, (sock, _) in waits.items() if sock.fileno() < 0]
            for future in closed or waits:
                self._end(future, None if closed else OSError(f"cannot wait for the socket: {error}"))
            return
        if self._woken in readable:
            self._woken.recv(4096)
        ready = {(sock, False) for sock in readable} | {(sock, True) for sock in writable + failed}
        for future, wait in waits.items():
            if wait in ready:
                self._end(future, None)

    def _end(self, future: asyncio.Future[None], error: OSError | None) -> None:
        self._waits.pop(future, None)
        with suppress(RuntimeError):  # its loop is closed
            future.get_loop().call_soon_threadsafe(end_wait, future, error)


_selectors: list[_Selector] = []


def when_ready(sock: socket.socket, *, is_write: bool) -> asyncio.Future[None]:
    """The caller may cancel the future, or complete it early with `end_wait`."""
    future = asyncio.get_running_loop().create_future()
    if (selector := next((each for each in _selectors if each.has_room), None)) is None:
        _selectors.append(selector := _Selector())
    selector.add(future, sock, is_write)
    return future


def end_wait(future: asyncio.Future[None], error: OSError | None = None) -> None:
    if future.done():
        return
    if error is None:
        future.set_result(None)
    else:
        future.set_exception(error)
