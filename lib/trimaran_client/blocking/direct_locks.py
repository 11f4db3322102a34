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
from trimaran_client.base_client import BaseClient
from trimaran_client.blocking.blocks import Body, EnteredBlock
from trimaran_client.blocking.routes import until
from trimaran_client.blocking.waiting import may_be_lost
from trimaran_client.calls.backend import Backend
from trimaran_client.calls.outage import is_closed
from trimaran_client.life.closing import lives_of
from trimaran_client.life.lifetime import NotOpen
from trimaran_client.life.timeouts import GRACE_S
from trimaran_client.locks.block import ClaimBlock
from trimaran_client.locks.claim_request import Attempt
from trimaran_client.locks.deadline import responding_s
from trimaran_client.process.without_loop import complete_here
from trimaran_client.threads.portal import Portal

C = TypeVar("C")


class EnteredClaim(EnteredBlock[C]):
    """Enters and exits a claim's block for a thread. `here` is the calling thread's client, if there is one."""

    def __init__(self, portal: Portal[Any], make: Callable[[], ClaimBlock[C]], here: BaseClient | None) -> None:
        block = make()
        self._block = block
        self._here = here
        #: The errors of this thread's own requests. Any other ApiError comes from a signal handler.
        self._failures: list[ApiError] = []
        super().__init__(portal, lambda: block)

    def enter(self) -> C:
        began = monotonic()
        if self._here is None or may_be_lost():
            return super().enter()
        self._portal.check_may_wait()
        self._portal.defer(self._call)  # before any request, so that an interruption or a close releases the key
        failure = None
        try:
            value = self._enter_here(self._here)
            if value is not None:
                return value
        except ApiError as error:
            if error not in self._failures:
                raise
            failure = error
        except NotOpen:
            if not self._portal.is_closing:  # otherwise the close has ended the session
                raise
        # The task continues from the claim's state, and later exits the block too.
        self._block.attempt = Attempt(monotonic() - began, failure)
        self._here = None
        return super().enter()

    def _enter_here(self, here: BaseClient) -> C | None:
        """The block's value, if one attempt on a spare lease gets the claim."""
        portal = self._portal
        block = self._block
        # The block's task revokes a borrowed lease, and a closing client may no longer start that task.
        if portal.is_closing:
            return None
        life = lives_of(block.client.backend).at(portal.thread_id)
        session = block.borrow_lease(life)
        if session is None or portal.is_closing:
            return None
        backend = self._limited(here, responding_s(block.timeout_s))
        value = complete_here(block.enter_directly(session, backend))
        if value is None or portal.is_closing:  # a close that has begun meanwhile may not have seen this holder
            return None
        self._call.is_ordered = False  # its task has nothing left to acquire
        self._entered.succeed(value)
        block.watch_later(portal.post)
        return value

    def _leave(self, body: Body) -> bool:
        began = monotonic()
        needs_task = body[0] is not None or self._call.has_started
        if self._here and not needs_task:
            was_unwatched = self._block.cancel_watch()  # otherwise its tasks have started, which only the loop can end
            if was_unwatched:
                if self._leave_here(self._here):
                    self._portal.withdraw(self._call)
                    return False
                self._block.attempt = Attempt(monotonic() - began)
        self._portal.begin(self._call)
        return super()._leave(body)

    def _leave_here(self, here: BaseClient) -> bool:
        """Whether one attempt has ended the claim, and passed its lease on."""
        block = self._block
        try:
            backend = self._limited(here, GRACE_S)  # short, because nothing watches for a lost claim meanwhile
            has_left = complete_here(block.exit_directly(backend))
        except ApiError as error:
            if error in self._failures or is_closed(here.backend, error):
                return False
            raise
        if not has_left or block.session is None:
            return False
        return block.session.close_directly()

    def _limited(self, here: BaseClient, limit_s: float) -> Backend:
        timeout_s = self._block.client.backend.call_timeout_s or inf
        return until(here.backend, monotonic() + min(timeout_s, limit_s), self._failures)

    async def _enter(self, manager: AbstractAsyncContextManager[C]) -> C:
        if not (self._entered.is_done and self._block.session):  # the thread has not entered it itself
            return await super()._enter(manager)
        self._block.session.start_tasks()
        return self._entered.value
