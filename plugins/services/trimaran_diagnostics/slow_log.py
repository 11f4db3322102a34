"""Logs slow requests. Each RPC has its own rate limits, so that the requests that only wait cannot hide the one that works."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import Final

from trimaran.hooks.activity import FinishedCall, log_text
from trimaran.hooks.log import Logger

#: Lines of one kind that may be logged at once, and the time until one more may.
BURST: Final = 3
REFILL_S: Final = 5.0
_WORK_S: Final = 0.1
_DURATION_S: Final = 0.3


@dataclass(frozen=True, slots=True)
class SlowLogOptions:
    """A request is logged if it keeps the member busy for `work_s`, or takes `duration_s` in all. 0 means the default."""

    work_s: float = _WORK_S
    duration_s: float = _DURATION_S

    def __post_init__(self) -> None:
        if not (0 <= self.work_s < inf and 0 <= self.duration_s < inf):
            raise ValueError("--warning-apply-duration and --warning-unary-request-duration must not be negative")


@dataclass(slots=True)
class _Limit:
    """A token bucket, as the time at which it is full again."""

    full_at: float = -inf
    skipped: int = 0

    def take(self, now: float) -> bool:
        if self.full_at - now > (BURST - 1) * REFILL_S:
            self.skipped += 1
            return False
        self.full_at = max(self.full_at, now) + REFILL_S
        return True


class SlowLog:
    def __init__(self, options: SlowLogOptions, log: Logger, now: Callable[[], float], *, may_log_keys: bool) -> None:
        self._may_log_keys = may_log_keys
        self._work_s = options.work_s or _WORK_S
        self._duration_s = options.duration_s or _DURATION_S
        self.longer_than_s = min(self._work_s, self._duration_s)
        self._log = log
        self._now = now
        self._limits: dict[tuple[str, bool], _Limit] = {}

    def call_ended(self, call: FinishedCall) -> None:
        if call.work_s < self._work_s and call.duration_s < self._duration_s:
            return
        limit = self._limits.setdefault((call.rpc, 2 * call.work_s > call.duration_s), _Limit())
        if limit.take(self._now()):
            skipped, limit.skipped = limit.skipped, 0
            self._log.warning("slow_request", **_fields(call, skipped, with_keys=self._may_log_keys))


def _fields(call: FinishedCall, skipped: int, *, with_keys: bool) -> dict[str, object]:
    """Without those that are empty or zero."""
    waits = call.waits()
    parts = {
        "work": call.work_s,
        "plugin": call.plugin_s,
        "disk": waits.disk_s,
        "quorum": waits.quorum_s,
        "other": waits.other_s,
    }
    fields = {
        "rpc": call.rpc,
        "user": log_text(call.user),
        "address": call.address,
        "key": log_text(call.key),
        "range_end": log_text(call.range_end),
        "error": call.error,
        "request_bytes": call.request_bytes,
        "response_bytes": call.response_bytes,
        "keys": call.key_count,
        "seconds": round(call.duration_s, 4),
        "cause": max(parts, key=parts.__getitem__),
        **{f"{name}_seconds": round(seconds, 4) for name, seconds in parts.items()},
        "plugin": waits.plugin,
        "skipped": skipped,
    }
    if not with_keys:
        del fields["key"], fields["range_end"]
    return {name: value for name, value in fields.items() if value}
