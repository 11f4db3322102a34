"""The stages for a call whose client sends a stream: each message is decoded and authorized on its own.

Invariant: messages reach the service in order.
"""

from __future__ import annotations

from collections import deque
from typing import Any, Final, Protocol

from trimaran.api import errors
from trimaran.api.errors import ApiError
from trimaran.api.policy import Outcome
from trimaran.member.pipeline.access import Authorization
from trimaran.member.pipeline.call import ServedCall
from trimaran.member.quota import FairQuota

#: Bytes of messages that may wait for a decision, in one stream and in all. Each counts with the overhead.
WAITING_BYTES_MAX: Final = 4 * 1024 * 1024
WAITING_BYTES_ALL_MAX: Final = 32 * 1024 * 1024
_OVERHEAD_BYTES: Final = 48


class MessageHandler(Protocol):
    """The service's part of a stream."""

    def handle(self, request: Any, /) -> object: ...

    def on_half_close(self) -> None: ...


class Messages:
    """Implements api.call.StreamHandler. A message that is malformed or denied ends the stream."""

    def __init__(self, call: ServedCall, service: MessageHandler, quota: FairQuota) -> None:
        self.call = call
        #: The message in progress.
        self.request: Any = None
        self._service = service
        self._quota = quota
        #: Its first message is the one in progress, if there is one.
        self._waiting: deque[bytes] = deque()
        self._waiting_bytes = 0
        self._is_busy = self._is_draining = self._is_half_closed = False
        call.on_end = self.close
        if not call.ended:
            call.member.activity.streams[call] = service

    def on_message(self, message: bytes) -> None:
        call, size = self.call, len(message) + _OVERHEAD_BYTES
        if self._waiting_bytes >= WAITING_BYTES_MAX or self._quota.refuses(self._waiting_bytes, size):
            call.abort(errors.RequestTooManyRequests())
        elif not call.ended:
            if call.record is not None:
                call.record.request_bytes += len(message)
            self._waiting.append(message)
            self._count(size)
            self._drain()

    def close(self) -> None:
        self.call.member.activity.streams.pop(self.call, None)
        self._waiting.clear()
        self._count(-self._waiting_bytes)
        self.request = None

    def _count(self, size: int) -> None:
        self._quota.change(self._waiting_bytes, self._waiting_bytes + size)
        self._waiting_bytes += size

    def on_half_close(self) -> None:
        self._is_half_closed = True
        self._drain()

    def process(self) -> None:
        """Handle `request`, and call `processed`, immediately or later."""
        if self.call.access.identifies:
            self.authorize()
        else:
            self._service.handle(self.request)
            self.processed()

    def authorize(self) -> None:
        call = self.call
        needs = call.spec.describe(self.request)
        needs.is_local = True  # the messages after it must not wait for a leader
        Authorization(call.access, call.outer, needs, True, self.authorized).begin()

    def authorized(self, result: Authorization) -> None:
        call = self.call
        if result.error is not None:
            if call.record is not None:
                leases = result.needs.leases
                call.record.details = {"ID": str(next(iter(leases)))} if leases else {}
                call.record.decided(result.plugin, result.reason, Outcome.DENIED)
            call.abort(result.error)
        elif not call.ended:
            self._service.handle(self.request)
            self.processed()

    def processed(self) -> None:
        if self._waiting:  # unless the call has ended
            self._count(-len(self._waiting.popleft()) - _OVERHEAD_BYTES)
        self.request, self._is_busy = None, False
        self._drain()

    def _drain(self) -> None:
        if self._is_draining:  # the loop below continues
            return
        call = self.call
        self._is_draining = True
        try:
            while self._waiting and not self._is_busy and not call.ended:
                self.request = call.spec.decode(self._waiting[0])
                if not call.member.activity.longer_than_s:
                    call.new_report(self.request, len(self._waiting[0])).send(call.member.activity)
                self._is_busy = True
                self.process()
        except ApiError as error:
            call.abort(error)
        finally:
            self._is_draining = False
        if self._is_half_closed and not self._is_busy and not call.ended:
            self._is_half_closed = False
            self._service.on_half_close()


class EndedStream:
    """The handler of a stream that has already been ended."""

    def on_message(self, message: bytes) -> None:
        """Ignored: the call is over."""

    def on_half_close(self) -> None:
        """Ignored: the call is over."""
