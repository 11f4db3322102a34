"""The Describe RPC: each member's description, and how far its clock is from this member's."""

from __future__ import annotations

import json
from typing import Final

from trimaran.api import messages as pb
from trimaran.hooks.activity import Activity
from trimaran.hooks.services import ServiceCall, Waiting
from trimaran_diagnostics.asking import Slices, ask, serve
from trimaran_diagnostics.description import REMEMBER_EVERY_S, CounterHistory, describe, describe_plugins

_DESCRIBE: Final = "diagnostics.describe"
_READ_AT: Final = "clock_read_at"


class Descriptions:
    def __init__(self, activity: Activity) -> None:
        self._activity = activity
        self._history = CounterHistory()
        self._plugins = describe_plugins(activity.config)
        activity.every(2 * REMEMBER_EVERY_S, lambda: self._history.remember(activity))
        serve(activity, _DESCRIBE, pb.DescribeRequest, self._own)

    def handle(self, call: ServiceCall, request: pb.DescribeRequest) -> Waiting[pb.DescribeResponse]:
        """Collect descriptions and clock offsets. Each clock was read between the request and the last response."""
        activity, response = self._activity, pb.DescribeResponse()
        asked_at, began = activity.unix_time(), activity.now()
        parts = yield from ask(call, activity, _DESCRIBE, request, response, is_valid=_describes)
        error_s = (activity.now() - began) / 2
        for each in (each for part in parts for each in part.descriptions):
            fields = json.loads(each.json)
            offset_s = fields.pop(_READ_AT) - asked_at - error_s
            is_own = each.member_id == activity.member_id
            fields |= {"clock_offset_s": 0.0 if is_own else offset_s, "clock_error_s": 0.0 if is_own else error_s}
            response.descriptions.add(member_id=each.member_id, json=json.dumps(fields))
        return response

    def _own(self, _request: pb.DescribeRequest) -> Slices[pb.DescribeResponse]:
        read_at = self._activity.unix_time()
        yield 0.0
        text = json.dumps(describe(self._activity, self._history) | {"plugins": self._plugins, _READ_AT: read_at})
        return pb.DescribeResponse(descriptions=[pb.MemberDescription(member_id=self._activity.member_id, json=text)])


def _describes(member_id: int, part: pb.DescribeResponse) -> bool:
    """Whether `part` describes that member. Checks only what `Descriptions.handle` uses: the rest varies by release."""
    try:
        (description,) = part.descriptions
        return description.member_id == member_id and isinstance(json.loads(description.json)[_READ_AT], int | float)
    except (LookupError, TypeError, ValueError):
        return False
