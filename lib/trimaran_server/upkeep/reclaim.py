"""Returns the state store's unused space to the file system, in the background.

A store that can shrink in steps does so, with commits in between. Any other is defragmented, but only when it is small
and mostly empty: that rewrites it in one go, and can delay the log's syncs.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from trimaran.hooks.storage import StoreSize, reclaim
from trimaran.member.duties.progress import propose_nothing
from trimaran.member.member import Member
from trimaran.runtime.base.jobs import StoreJobs
from trimaran.runtime.storage.stores import StoreWork

_MIB: Final = 1024 * 1024
_INTERVAL_S: Final = 1.0
_RETRY_S: Final = 600.0
#: Less unused space is not worth a call.
_UNUSED_BYTES_MIN: Final = _MIB
#: An automatic defragmentation must be expected to free this much, and more than is in use.
DEFRAGMENT_UNUSED_BYTES_MIN: Final = 32 * _MIB
DEFRAGMENT_USED_BYTES_MAX: Final = 128 * _MIB


class Reclaimer:
    """Frees the state's unused disk space while the member runs. `in_turn` runs a job in the member's next turn."""

    def __init__(
        self, member: Member, stores: StoreJobs, work: StoreWork, in_turn: Callable[[Callable[[], None]], None]
    ) -> None:
        self._member = member
        self._stores = stores
        self._work = work
        self._in_turn = in_turn
        #: The unused bytes that the last defragmentation left. Another one would not free them either.
        self._left_bytes = 0

    def start(self) -> None:
        """Schedule the first step; immediately for an embedded store, which may never be open for a whole interval."""
        self._wait(0.0 if self._member.config.is_embedded else _INTERVAL_S)

    def _wait(self, delay_s: float = _INTERVAL_S) -> None:
        self._member.timers.call_after(delay_s, self._step)

    @property
    def _unused_bytes(self) -> int:
        return self._member.stored_bytes - self._member.used_bytes

    def _step(self) -> None:
        member, state = self._member, self._stores.state
        if member.stopped is not None:
            return
        if self._unused_bytes < _UNUSED_BYTES_MIN or member.machine.compacting or member.store.retired:
            self._wait()
            return
        self._stores.state_worker.submit(
            lambda: (reclaim(state), state.size()), lambda result: self._in_turn(partial(self._stepped, result))
        )

    def _stepped(self, result: tuple[bool, StoreSize] | Exception) -> None:
        if isinstance(result, Exception):
            self._failed(result)
            return
        more, size = result
        self._member.measured(*size)
        if more:
            self._step()
        elif self._is_defragmentation_due(size):
            self._work.defragment_state(self._defragmented)
        else:
            self._wait()

    def _is_defragmentation_due(self, size: StoreSize) -> bool:
        member = self._member
        self._left_bytes = min(self._left_bytes, self._unused_bytes)
        # An open snapshot may be what holds the space.
        if (
            not member.config.auto_defragment
            or member.stopped is not None
            or member.store.retired
            or self._work.spooling
        ):
            return False
        gain = self._unused_bytes - self._left_bytes
        return size.in_use <= DEFRAGMENT_USED_BYTES_MAX and gain >= max(DEFRAGMENT_UNUSED_BYTES_MIN, size.in_use)

    def _defragmented(self, error: Exception | None) -> None:
        if error is not None:
            self._failed(error)
            return
        self._left_bytes = max(0, self._unused_bytes)
        self._wait()

    def _failed(self, error: Exception) -> None:
        self._member.host.warn("reclaim_failed", error=str(error), retry_s=_RETRY_S, next_step="fix the cause")
        propose_nothing(self._member)  # after a failed sync, the store rejects its commit, which stops the member
        self._wait(_RETRY_S)
