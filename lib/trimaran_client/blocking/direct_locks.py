"""Lets a thread take a free lock, or a waiting job, without switching to the client's thread (../locks/block.py).

The thread sends the transaction over its own socket, on a spare lease. The block's task in the client's thread is only
registered, so a short `with store.lock(...)` that meets nobody never wakes that thread. The task starts if the claim must wait,
fails, lasts or is interrupted, or if the client closes, and it continues from the claim's state. For example, if the transaction
finds another holder, the key already has its place, and the task only has to wait for its turn.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from math import inf
from typing import Any, TypeVar

from trimaran.api.errors import ApiError
from trimaran.clock import monotonic
from trimaran_client.backend import Backend
from trimaran_client.base_client import BaseClient
from trimaran_client.blocking.blocks import Body, EnteredBlock
from trimaran_client.blocking.routes import until
from trimaran_client.blocking.waiting import may_be_lost
from trimaran_client.closing import lives_of
from trimaran_client.lifetime import NotOpen
from trimaran_client.locks.block import ClaimBlock
from trimaran_client.locks.claim_request import Attempt
from trimaran_client.locks.deadline import responding_s
from trimaran_client.outage import is_closed
from trimaran_client.threads.portal import Portal
from trimaran_client.timeouts import GRACE_S
from trimaran_client.without_loop import complete_here

C = TypeVar("C")


class EnteredClaim(EnteredBlock[C]):
    """Enters and exits a claim's block for a thread. `here` is the calling thread's client, if there is one."""

    def __init__(self, portal: Portal[Any], make: Callable[[], ClaimBlock[C]], here: BaseClient | None) -> None:
        self._block, self._here = (block := make()), here
        self._failures: list[ApiError] = []
        super().__init__(portal, lambda: block)

    def enter(self) -> C:
        portal, block, began = self._portal, self._block, monotonic()
        if self._here is None or may_be_lost():
            return super().enter()
        portal.check_may_wait()
        portal.defer(self._call)
        try:
            if (
                session := block.borrow_lease(lives_of(block.client.backend).at(portal.thread_id))
            ) and not portal.is_closing:
                backend = self._limited(self._here, responding_s(block.timeout_s))
                if (value := complete_here(block.enter_directly(session, backend))) and not portal.is_closing:
                    self._call.is_ordered = False
                    self._entered.succeed(value)
                    block.watch_later(portal.post)
                    return value
        except ApiError as error:
            if error not in self._failures:
                raise
            block.attempt = Attempt(error=error)
        except NotOpen:
            if not portal.is_closing:
                raise
        block.attempt, self._here = block.attempt._replace(spent_s=monotonic() - began), None
        return super().enter()

    def _leave(self, body: Body) -> bool:
        block, began = self._block, monotonic()
        if self._here and body[0] is None and not self._call.has_started and block.cancel_watch():
            try:  # release with a short timeout, because nothing watches for a lost claim meanwhile
                backend = self._limited(self._here, GRACE_S)
                if complete_here(block.exit_directly(backend)) and block.session and block.session._close_directly():
                    self._portal.withdraw(self._call)
                    return False
            except ApiError as error:
                if not (error in self._failures or is_closed(self._here.backend, error)):
                    raise
            block.attempt = Attempt(monotonic() - began)
        self._portal.begin(self._call)
        return super()._leave(body)

    def _limited(self, here: BaseClient, limit_s: float) -> Backend:
        timeout_s = self._block.client.backend.call_timeout_s or inf
        return until(here.backend, monotonic() + min(timeout_s, limit_s), self._failures)

    async def _enter(self, manager: AbstractAsyncContextManager[C]) -> C:
        if not (self._entered.is_done and self._block.session):
            return await super()._enter(manager)
        self._block.session._start_tasks()
        return self._entered.value
