"""A call that continues when its caller is cancelled, because its result must be known or its effect is needed.

A shield protects it from cancellation by trio and anyio. asyncio's own `Task.cancel` ignores shields, so the call runs
in its own task, and must end before the caller's cancellation continues.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Generic, TypeVar

import anyio

from trimaran.api.errors import DeadlineExceeded
from trimaran_client.timeouts import REPORT_S, CallTimeout, left_s

T = TypeVar("T")

#: The longest that a cancelled task is delayed. A working cluster responds sooner, even during an election; if it does
#: not, waiting longer does not help.
WITHIN_S = 5.0


class ShieldedCall(Generic[T]):
    """`await ShieldedCall(call).run()`. `result` is None until the call succeeds; it is set even if `run` raised."""

    def __init__(self, call: Callable[[], Awaitable[T]], *, within_s: float | None = None) -> None:
        self.result: T | None = None
        self._call = call
        self._within_s = WITHIN_S if within_s is None else within_s
        self._error: Exception | None = None

    async def run(self) -> T:
        """Raises the call's error, or CallTimeout if it did not end in time; its request may still take effect."""
        with anyio.CancelScope(shield=True):
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self._run)
        if self._error is not None:
            raise self._error
        assert self.result is not None
        return self.result

    async def _run(self) -> None:
        within_s = min(self._within_s, max(left_s(), 0) + REPORT_S)
        try:
            with anyio.move_on_after(within_s, shield=True):
                self.result = await self._call()
                return
            self._error = CallTimeout(f"no response within {within_s:.2g} s; the request may have been applied")
        except DeadlineExceeded as error:
            self._error = CallTimeout(error.text)
        except Exception as error:  # raised again in `run`, so that no group wraps it
            self._error = error
