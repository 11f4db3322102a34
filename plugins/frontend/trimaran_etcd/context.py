"""The data that the calls of all connections of a frontend share, for gRPC and JSON."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from trimaran.api.call import Call
from trimaran.api.errors import ContextDeadlineExceeded, RequestTooManyRequests, StatusCode, StatusError
from trimaran.hooks.log import Logger
from trimaran_etcd.deadlines import DeadlineWheel, Expiring

if TYPE_CHECKING:
    from trimaran_etcd.gateway.queue import SliceQueue
    from trimaran_etcd.tracing import Tracing

#: As in etcd, the receive limit is the request limit plus this, for the encoding.
OVERHEAD_BYTES: Final = 512 * 1024

DEADLINE_PASSED: Final = ContextDeadlineExceeded()
TOO_MANY: Final = RequestTooManyRequests()
#: Replaces the response of a write that has run. Clients take TOO_MANY to mean that it has not, and send it again.
RESPONSE_DROPPED: Final = StatusError(
    StatusCode.RESOURCE_EXHAUSTED, "too many unread responses, so this one was dropped: the write may have been applied"
)
#: The client's error after an exception in a handler. The details are in the log.
HANDLER_FAILED: Final = StatusError(StatusCode.INTERNAL, "internal error")


class CallContext:
    """`on_deadline` is called after an addition to `wheel`.

    `stopwatch` returns seconds, to measure the duration of calls.
    """

    __slots__ = ("clock", "log", "on_deadline", "queue", "receive_bytes_max", "stopwatch", "tracing", "wheel")

    def __init__(
        self,
        log: Logger,
        max_request_bytes: int,
        wheel: DeadlineWheel,
        clock: Callable[[], float],
        on_deadline: Callable[[], None],
        queue: SliceQueue,
        *,
        stopwatch: Callable[[], float] = lambda: 0.0,
        tracing: Tracing | None = None,
    ) -> None:
        self.log = log
        self.receive_bytes_max = max_request_bytes + OVERHEAD_BYTES
        self.wheel = wheel
        self.clock = clock
        self.on_deadline = on_deadline
        self.queue = queue
        self.stopwatch = stopwatch
        self.tracing = tracing

    def set_deadline(self, call: Expiring, seconds: float) -> None:
        """Call `call.expire` after `seconds`."""
        self.wheel.add(call, self.clock() + seconds)
        self.on_deadline()

    def notify_cancelled(self, call: Call, on_cancel: Callable[[], None] | None) -> None:
        """Notify the member that the client has cancelled the call. An exception there must not end the connection."""
        if on_cancel is not None:
            try:
                on_cancel()
            except Exception as error:  # noqa: BLE001, RUF100
                self.log_failure("call_cancel_failed", call, error)

    def log_failure(self, event: str, call: Call, error: Exception) -> None:
        self.log.error(event, path=call.path, peer=call.peer, exc_info=error)
