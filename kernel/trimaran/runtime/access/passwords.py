"""The password checks of a replica.

Owns the threads that hash and check passwords, and the limit on waiting ones. A check deliberately costs tens of
milliseconds and tens of megabytes, so it is an easy target for overload.
"""

from __future__ import annotations

import secrets
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple, Protocol, TypeVar

import trio

from trimaran.api import errors
from trimaran.api.errors import ApiError, StatusCode, StatusError
from trimaran.hooks.auth import (
    AuthError,
    Callers,
    Passwords,
    Tokens,
    UserPasswords,
)
from trimaran.hooks.log import Logger
from trimaran.member.access.auth_port import NotChecked
from trimaran.member.member import Member
from trimaran.runtime.base.system import SYSTEM
from trimaran.runtime.base.worker import Worker

T = TypeVar("T")

#: Passwords checked concurrently.
THREADS = 2
#: Passwords that wait for a thread; further ones get "too many requests". Those whose callers have left do not count.
WAITING_MAX = 2_000
#: How long closing waits for the checks in progress. A plugin may hang, and its thread is then left behind.
CLOSE_S = 2.0


class AuthOwner(Protocol):
    """The replica, as its auth plugins see it."""

    member: Member

    def in_turn(self, job: Callable[[], None]) -> None: ...


class OpenedPlugins(NamedTuple):
    """The open auth plugins. `elsewhere`, if any, has the passwords of users without a stored hash."""

    passwords: Passwords
    tokens: Tokens
    callers: Sequence[Callers]
    elsewhere: UserPasswords | None = None


class PasswordChecks:
    """The slow methods of AuthPort. `failed` turns a plugin's exception into the call's error."""

    def __init__(
        self, opened: OpenedPlugins, turns: AuthOwner, log: Logger, failed: Callable[[Exception], ApiError]
    ) -> None:
        self._passwords, self._elsewhere = opened.passwords, opened.elsewhere
        self._log = log
        self._threads = _Threads("auth", turns, failed)
        # Separate threads: another system may take seconds to respond, and stored passwords must not wait for it.
        self._asking = _Threads("auth-elsewhere", turns, failed)

    def hash(self, password: bytes, done: Callable[[bytes | ApiError], None]) -> None:
        self._threads.submit(lambda: self._passwords.hash(password), done)

    def verify(
        self,
        user: str,
        kept: bytes | None,
        password: bytes,
        done: Callable[[bool | ApiError], None],
        is_cancelled: Callable[[], bool] = lambda: False,
    ) -> None:
        """Check a password. Every failure costs one hash check and, with external passwords, one external request.

        So timing reveals neither which users exist nor where their passwords are. A password that matches a stored hash is
        accepted immediately, so it works even while the other system is down.
        """

        def checked(matches: bool | ApiError) -> None:
            if matches is False and self._elsewhere is not None:
                self._asking.submit(partial(self._ask, self._elsewhere, user, kept, password), done, is_cancelled)
            elif self._elsewhere is not None and isinstance(matches, errors.RequestTooManyRequests | errors.Stopped):
                done(NotChecked(matches))
            else:
                done(matches)

        self._threads.submit(
            lambda: self._passwords.verify(kept or self._passwords.decoy, password) and bool(kept),
            checked,
            is_cancelled,
        )

    def _ask(self, elsewhere: UserPasswords, user: str, kept: bytes | None, password: bytes) -> bool | ApiError:
        asked = user, password
        if kept or not password:
            # No user has this name. The real one would count as a failure there, and its password is not for others to
            # see. Many LDAP servers accept an empty one for any user: RFC 4513, 5.1.2.
            asked = secrets.token_hex(16), secrets.token_hex(16).encode()
        try:
            found = elsewhere.verify_user(*asked)
        except AuthError as error:
            self._log.error("password_not_checked", reason=str(error))
            return StatusError(
                StatusCode.UNAVAILABLE, "trimaran: passwords cannot be checked now; see the member's log"
            )
        return found and kept == b"" and bool(password)

    async def close(self) -> None:
        """Stop the threads. Waiting passwords are no longer checked."""
        self._threads.closed = self._asking.closed = True
        await self._threads.close()
        await self._asking.close()


class _Call(NamedTuple):
    job: Callable[[], Any]
    done: Callable[[Any], None]
    is_cancelled: Callable[[], bool]


class _Threads:
    """A few threads for calls that block, and a limit for those that wait.

    The oldest and the newest waiting calls take turns. Under overload, the oldest callers give up during their checks and
    retry, so serving only those would serve nobody.
    """

    def __init__(self, name: str, turns: AuthOwner, failed: Callable[[Exception], ApiError]) -> None:
        self._name = name
        self._turns = turns
        self._failed = failed
        self._workers: list[Worker] = []
        self._idle: list[Worker] = []
        self._waiting: deque[_Call] = deque()
        self._takes_oldest = True
        self.closed = False

    def submit(
        self,
        job: Callable[[], T | ApiError],
        done: Callable[[T | ApiError], None],
        is_cancelled: Callable[[], bool] = lambda: False,
    ) -> None:
        if self.closed or is_cancelled():
            done(errors.Stopped())
            return
        if len(self._waiting) >= WAITING_MAX:
            self._skip([call for call in self._waiting if call.is_cancelled()])
            self._waiting = deque(call for call in self._waiting if not call.is_cancelled())
        if len(self._waiting) >= WAITING_MAX:
            done(errors.RequestTooManyRequests())
            return
        if not self._workers:  # most nodes never need them
            self._workers = [SYSTEM.get().worker(self._name, str(n)) for n in range(THREADS)]
            self._idle = self._workers.copy()
        call = _Call(job, done, is_cancelled)
        if self._idle:
            self._start(self._idle.pop(), call)
        else:
            self._waiting.append(call)

    def _start(self, worker: Worker, call: _Call) -> None:
        worker.submit(call.job, partial(self._finished, worker, call))

    def _start_next(self, worker: Worker) -> list[_Call]:
        """Give the worker the next waiting call, or mark it idle. Returns the calls that were skipped."""
        skipped: list[_Call] = []
        while self._waiting:
            call = self._waiting.popleft() if self._takes_oldest else self._waiting.pop()
            if not (self.closed or call.is_cancelled()):
                self._takes_oldest = not self._takes_oldest
                self._start(worker, call)
                return skipped
            skipped.append(call)
        self._idle.append(worker)
        return skipped

    def _finished(self, worker: Worker, call: _Call, result: object) -> None:
        skipped = self._start_next(worker)
        if isinstance(result, Exception) and not isinstance(result, ApiError):
            result = self._failed(result)
        self._turns.in_turn(partial(call.done, result))
        self._skip(skipped)

    def _skip(self, calls: list[_Call]) -> None:
        for each in calls:
            self._turns.in_turn(partial(each.done, errors.Stopped()))

    async def close(self) -> None:
        self.closed = True
        with trio.move_on_after(CLOSE_S, shield=True):
            for worker in self._workers:
                if worker not in self._idle:
                    await worker.run(lambda: None)
        for worker in self._workers:
            if worker in self._idle:
                await worker.close()
            else:
                worker.stop()
