"""A session as programs see it. inner_session.py implements it, and ../client.py adds its locks and elections."""

from __future__ import annotations

from abc import abstractmethod
from contextlib import AbstractContextManager
from datetime import timedelta
from types import TracebackType
from typing import Self

import anyio

from trimaran_client.base_client import BaseClient
from trimaran_client.data.kinds import check_async
from trimaran_client.data.named import Named, shown_name
from trimaran_client.locks.inner_session import InnerSession

#: etcd's default for a session.
TTL_S = 60


class BaseSession(Named):
    """The part of `Session` that locks and elections are built from."""

    def __init__(self, client: BaseClient, *, ttl_s: int | timedelta = TTL_S, lease_id: int = 0) -> None:
        check_async(client)
        self._inner = InnerSession(self, client, ttl_s, lease_id)

    def _shown_name(self) -> str | bytes | None:
        return shown_name(self._inner.lease)

    async def __aenter__(self) -> Self:
        await self._inner.open()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._inner.close(error)

    @property
    def client(self) -> BaseClient:
        """The session's client. Raises ForkedClient in a forked child, so that the child cannot release its parent's locks."""
        return self._inner.client

    @client.setter
    def client(self, client: BaseClient) -> None:
        self._inner.client = client

    @property
    def lease_id(self) -> int:
        """The ID to pass as `lease` for a key that should end with the session."""
        return self._inner.lease_id

    @property
    def ttl_s(self) -> int:
        return self._inner.lease.ttl_s

    @property
    def orphaned(self) -> bool:
        """Whether `orphan` was called."""
        return self._inner.orphaned

    @property
    def lost(self) -> bool:
        """Whether the lease is gone, was not renewed within its TTL, or was orphaned."""
        return self._inner.lost

    async def wait_lost(self) -> None:
        """Wait until the session is lost."""
        self._check_open_unless_lost()
        await self._inner.loss.wait(self._inner.holders.until_closing)

    def check(self) -> None:
        """Raise SessionLost if the session is lost."""
        self._inner.check()

    def cancel_on_loss(self) -> AbstractContextManager[anyio.CancelScope]:
        """`with session.cancel_on_loss():` cancels the block if the session is lost, and then raises SessionLost.

        Works like `asyncio.timeout` or `trio.fail_after`. Requests that the block has already sent may still take effect: if
        they must not, compare a key of the session (`lock.held`) in the transaction.
        """
        self._check_open_unless_lost()
        return self._inner.loss.cancelling()

    def _check_open_unless_lost(self) -> None:
        if not self._inner.loss.happened:
            self._inner.lifetime.check()

    async def orphan(self) -> None:
        """Stop renewing the lease, and keep it and its keys at the end of the block.

        For a successor that uses `lease_id` before the TTL expires. The session then counts as lost. Its locks and
        leaderships do so when the TTL has passed, and exiting their blocks keeps their keys.
        """
        await self._inner.orphan()

    async def restart(self) -> None:
        """Start over after a loss, with a new lease of the same TTL. Does nothing if the lease exists and is renewed.

        >>> with store.session() as session:
        ...     store.lease_revoke(session.lease_id)  # as after a long outage
        ...     session.restart()
        ...     session.lost
        False

        Waits until the cluster responds. `lease_id` changes, and the new lease has no keys: acquire locks,
        campaign and put keys again. Raises ApiError if no lease is granted, or if the result is unknown.
        """
        await self._inner.restart()


def inner_session(session: BaseSession) -> InnerSession:
    return session._inner


class SessionClient(BaseClient):
    """A client for recipes that open sessions of their own."""

    @abstractmethod
    def session(self, *, ttl_s: int | timedelta = TTL_S) -> BaseSession: ...
