"""Lets the program that runs a lone member stop all changes to its keys, because another store is in charge of them.

    OPEN      the usual state
    PAUSED    writes wait, and no lease expires. Callers in other processes get an error that makes them try again
    REFUSING  writes fail, no lease expires or is renewed, and the member fails its health check

Any thread may change the state. Waiting writes notice that at the next tick.
"""

from __future__ import annotations

from trimaran.api.errors import WRITES_REFUSED, ApiError, StatusCode, StatusError, WritesPaused


class WriteGate:
    def __init__(self) -> None:
        #: Why it is not open, and whether that is final.
        self._closure: tuple[str, bool] = ("", False)
        self.is_open = True
        #: Rises for as long as a client's write waits: at each retry, or at each tick for a caller in this process.
        self.waiting_writes = 0

    def open(self) -> None:
        self.is_open, self._closure = True, ("", False)

    def pause(self, reason: str) -> None:
        self._closure, self.is_open = (reason, False), False

    def refuse(self, reason: str) -> None:
        self._closure, self.is_open = (reason, True), False

    @property
    def reason(self) -> str:
        return self._closure[0]

    @property
    def is_refusing(self) -> bool:
        return self._closure[1]

    def error(self) -> ApiError:
        reason, is_final = self._closure
        if is_final:
            return StatusError(StatusCode.FAILED_PRECONDITION, WRITES_REFUSED + reason, retry_safe=True)
        return WritesPaused(WritesPaused.PREFIX + reason)
