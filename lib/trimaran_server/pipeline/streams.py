"""A call whose client sends a stream, such as lease renewals. Each message goes through the stages on its own.

Invariant: messages reach the service in order.
"""

from __future__ import annotations

from collections import deque
from typing import Any, Final, Protocol

from trimaran.api import errors
from trimaran.api.errors import ApiError
from trimaran.api.policy import Outcome, Request
from trimaran.member.access.authorization import Ruling
from trimaran.member.base.quota import FairQuota
from trimaran.member.base.steps import Wait, start
from trimaran_server.pipeline.call import ServedCall
from trimaran_server.pipeline.stages import Incoming, Stage, Stages, can_skip_stages, validate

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

    def __init__(self, call: ServedCall, service: MessageHandler, quota: FairQuota, stages: Stages) -> None:
        self.call = call
        self.service = service
        self.stages = stages
        self._quota = quota
        #: Its first message is the one in progress, if there is one.
        self._waiting: deque[bytes] = deque()
        #: Their size, and the part of it that the quota knows: most messages are served before that matters.
        self._waiting_bytes = self._counted_bytes = 0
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
            self._waiting_bytes += size
            self._drain()

    def close(self) -> None:
        self.call.member.activity.streams.pop(self.call, None)
        self._waiting.clear()
        self._waiting_bytes = 0
        self._count()

    def _count(self) -> None:
        self._quota.change(self._counted_bytes, self._waiting_bytes)
        self._counted_bytes = self._waiting_bytes

    def on_half_close(self) -> None:
        self._is_half_closed = True
        self._drain()

    def process(self, request: Any) -> None:
        """Serve one message, and call `processed`, immediately or later."""
        if can_skip_stages(self.call):
            validate(self.call, request)
            self.service.handle(request)
            self.processed()
        else:
            start(self.stages.serve(_Message(self, request)))

    def processed(self) -> None:
        if self._waiting:  # unless the call has ended
            self._waiting_bytes -= len(self._waiting.popleft()) + _OVERHEAD_BYTES
        self._is_busy = False
        self._drain()

    def _drain(self) -> None:
        if self._is_draining:  # the loop below continues
            return
        call = self.call
        self._is_draining = True
        try:
            while self._waiting and not self._is_busy and not call.ended:
                request = call.spec.decode(self._waiting[0])
                if not call.member.activity.longer_than_s:
                    call.new_report(request, len(self._waiting[0])).send(call.member.activity)
                self._is_busy = True
                self.process(request)
        except ApiError as error:
            call.abort(error)
        finally:
            self._is_draining = False
        if self._waiting_bytes != self._counted_bytes:
            self._count()
        if self._is_half_closed and not self._is_busy and not call.ended:
            self._is_half_closed = False
            self.service.on_half_close()


class _Message(Incoming):
    def __init__(self, stream: Messages, request: Any) -> None:
        self.call, self.request = stream.call, request
        self._stream = stream

    def to_admit(self) -> Request | None:
        call = self.call
        return Request(call.access.callers.principal_or_anonymous(call.outer), call.path, self.describe().actions)

    def handle(self, _ruling: Ruling) -> Wait | None:
        self._stream.service.handle(self.request)
        self._stream.processed()
        return None

    def refuse(self, stage: Stage, error: ApiError, plugin: str = "", reason: str = "") -> None:
        record = self.call.record
        if record is not None and stage is Stage.AUTHORIZE:
            leases = self.describe().leases
            record.details = {"ID": str(next(iter(leases)))} if leases else {}
            record.decided(plugin, reason, Outcome.DENIED)
        self.call.abort(error)


class EndedStream:
    """The handler of a stream that has already been ended."""

    def on_message(self, message: bytes) -> None:
        """Ignored: the call is over."""

    def on_half_close(self) -> None:
        """Ignored: the call is over."""
