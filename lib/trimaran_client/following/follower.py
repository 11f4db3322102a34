"""What a cache, a resolver and a live value share: a task keeps their local state up to date during a block."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Generic, Self, TypeVar

from trimaran.api.errors import ApiError
from trimaran_client.following.prefix_feed import TooLarge
from trimaran_client.life.lifetime import Lifetime
from trimaran_client.life.notifier import Notifier
from trimaran_client.life.tasks import Tasks
from trimaran_client.process.log_relay import LOG

T = TypeVar("T")


class Follower:
    """A subclass's `__aenter__` loads the state, and starts `_follow` as a task. `source` is closed after that task."""

    def __init__(self, what: str, usage: str, source: AbstractAsyncContextManager[object] | None = None) -> None:
        self._error: Exception | None = None
        self._source = source or nullcontext()
        self._lifetime = Lifetime(what, usage)
        self._tasks = Tasks()
        self._changed = Notifier()

    async def __aexit__(self, *_: object) -> None:
        self._lifetime.close()
        self._changed.send()
        try:
            await self._tasks.close()
        finally:
            await self._source.__aexit__(None, None, None)

    @property
    def error(self) -> Exception | None:
        """The error that has ended the updates, or None."""
        return self._error

    async def _follow(self, update: Callable[[], Awaitable[None]], failure: str) -> None:
        """Repeat `update`. An error ends the updates, and is logged after the text `failure`."""
        try:
            while True:
                await update()
        except (ApiError, TooLarge) as error:
            LOG.error("%s: %s", failure, error)
            self._error = error
            self._changed.send()

    def _check(self) -> None:
        self._lifetime.check()
        if self._error is not None:
            raise self._error


class ValueFollower(Follower, ABC, Generic[T]):
    """A follower of one value. Each loop over it has its own position; all direct calls of `anext` share another."""

    #: The number of values so far.
    _version = 1
    _shared: Values[T] | None = None

    def __aiter__(self) -> Values[T]:
        self._lifetime.check()
        return Values(self)

    async def __anext__(self) -> T:
        self._shared = self._shared or Values(self)
        return await anext(self._shared)

    @abstractmethod
    def _current(self) -> T: ...

    def _publish(self) -> None:
        self._version += 1
        self._changed.send()


class Values(Generic[T]):
    """The current value, then the latest one after each change, until the block exits. Cancelling a wait loses nothing."""

    def __init__(self, follower: ValueFollower[T]) -> None:
        self._follower = follower
        self._delivered = 0

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        follower = self._follower
        follower._lifetime.check_owner()
        while follower._lifetime.is_open and self._delivered == follower._version:
            if isinstance(follower._error, ApiError):
                raise follower._error
            await follower._changed.wait()
        if follower._lifetime.is_closed:
            raise StopAsyncIteration
        value, self._delivered = follower._current(), follower._version
        return value
