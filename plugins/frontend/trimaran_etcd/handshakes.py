"""Runs the steps of TLS handshakes on a thread. A step takes about a millisecond, in which OpenSSL releases the GIL.

Owns the thread, and the order of the waiting connections. The thread gets only a connection's TLS object, never its
socket, so a connection may end at any time. Certificates are reloaded, and clients accepted or refused, on the trio thread.
Invariants: a connection has at most one step here, and is forgotten when it ends, unless the thread has its step already.
"""

from __future__ import annotations

import threading
from contextlib import suppress
from queue import SimpleQueue
from typing import Final, Protocol

import trio

from trimaran.platforms import register_at_fork
from trimaran.threads import CURRENT_THREAD
from trimaran_etcd.poll import Poll
from trimaran_support.tls_files import TlsPipe

#: The steps that the thread may have at a time. It gets more only between the loop's turns, so this is also the limit
#: for one turn: enough to keep it busy during an ordinary one.
STEPS_MAX: Final = 16
#: The same while connected clients need more than a round, about 3 ms. The thread may share its core with them.
STEPS_BEHIND_MAX: Final = 4

#: A fork waits for the current step. Otherwise the child could inherit an OpenSSL lock without the thread that holds it.
_IN_OPENSSL: Final = threading.RLock()
register_at_fork(before=_IN_OPENSSL.acquire, after_in_parent=_IN_OPENSSL.release, after_in_child=_IN_OPENSSL.release)


class Shaking(Protocol):
    """A connection. Its methods are called on the trio thread, perhaps outside any task, and must not raise."""

    def before_step(self) -> TlsPipe | None:
        """Lend the TLS object until `after_step`. None if the client has given up."""
        ...

    def after_step(self, error: Exception | None) -> None: ...


class Handshakes:
    """Call all methods on the trio thread. The thread starts with the first handshake."""

    def __init__(self, poll: Poll) -> None:
        self._poll = poll
        self._begun: dict[Shaking, None] = {}
        self._new: dict[Shaking, None] = {}
        self._steps: SimpleQueue[tuple[Shaking, TlsPipe] | None] = SimpleQueue()
        self._handed_over = 0
        self._thread: threading.Thread | None = None

    def add(self, connection: Shaking, *, has_begun: bool) -> None:
        """Queue the next step. Raises RuntimeError if the thread cannot start; the next call tries again."""
        if self._thread is None:
            self._thread = self._start()
        if has_begun:
            self._begun[connection] = None
        else:
            self._new[connection] = None
        self._hand_over()

    def remove(self, connection: Shaking) -> None:
        self._begun.pop(connection, None)
        self._new.pop(connection, None)

    def close(self) -> None:
        """Call this after all connections have ended. Blocks for the steps that the thread has, at most STEPS_MAX."""
        if self._thread is not None:
            self._steps.put(None)
            self._thread.join()  # it must not be inside OpenSSL when the process exits

    def _start(self) -> threading.Thread:
        arguments = (trio.lowlevel.current_trio_token(), threading.get_ident())
        thread = threading.Thread(target=self._run, args=arguments, name="trimaran-handshakes", daemon=True)
        thread.start()
        return thread

    def _hand_over(self) -> None:
        steps_max = STEPS_BEHIND_MAX if self._poll.is_behind else STEPS_MAX
        while self._handed_over < steps_max and (self._begun or self._new):
            # Begun handshakes go first, and then the newest. In a storm, the oldest clients would give up before the end.
            connection = next(iter(self._begun)) if self._begun else self._new.popitem()[0]
            self.remove(connection)
            tls = connection.before_step()
            if tls is not None:
                self._handed_over += 1
                self._steps.put((connection, tls))

    def _finish(self, connection: Shaking, error: Exception | None) -> None:
        self._handed_over -= 1
        connection.after_step(error)
        self._hand_over()

    def _run(self, token: trio.lowlevel.TrioToken, trio_thread: int) -> None:
        CURRENT_THREAD.needed_by = trio_thread
        with suppress(trio.RunFinishedError):
            while (step := self._steps.get()) is not None:
                connection, tls = step
                token.run_sync_soon(self._finish, connection, _shake_hands(tls))
                del step, connection, tls  # an idle thread must not keep them


def _shake_hands(tls: TlsPipe) -> Exception | None:
    try:
        with _IN_OPENSSL:
            tls.shake_hands()
    except Exception as error:  # noqa: BLE001, RUF100 - it ends only this connection
        return error
    return None
