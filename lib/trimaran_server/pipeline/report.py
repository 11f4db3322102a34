"""A finished call, as the listeners of the member's activity get it."""

from __future__ import annotations

from typing import Any

from trimaran.api.expiring_put import ExpiringPutFields
from trimaran.api.messages import WatchRequest
from trimaran.api.put import PutFields
from trimaran.api.range import RangeFields
from trimaran.api.transaction import TxnFields
from trimaran.member.base.activity import CallTimer, MemberActivity, Waits


class CallReport:
    """Implements hooks.activity.FinishedCall. `request` is None unless the kernel serves it."""

    def __init__(self, rpc: str, address: str, user: str, request: Any, request_bytes: int) -> None:
        self.rpc = rpc
        self.address = address
        self.user = user
        self.key, self.range_end = first_range(request)
        self.error = ""
        self.request_bytes = request_bytes
        self.response_bytes = self.key_count = 0
        self.duration_s = self.work_s = self.plugin_s = 0.0
        self.timer: CallTimer | None = None

    def waits(self) -> Waits:
        return Waits(0.0, 0.0, 0.0, "") if self.timer is None else self.timer.waits(self.duration_s)

    def send(self, activity: MemberActivity) -> None:
        for listener in activity.listeners:
            if self.duration_s >= listener.longer_than_s:
                listener.tell(listener.call_ended, self)


def first_range(request: Any) -> tuple[bytes, bytes]:
    if isinstance(request, PutFields):
        return request.key, b""
    if isinstance(request, RangeFields):
        return request.key, request.range_end
    if isinstance(request, TxnFields):
        parts: Any = request.compare or request.success or request.failure
        return first_range(parts[0] if parts else None)
    if isinstance(request, ExpiringPutFields):
        return request.put.key, b""
    if isinstance(request, WatchRequest):
        request = request.create_request
    return getattr(request, "key", b""), getattr(request, "range_end", b"")
