"""Decides which calls of a command ask for a member with a leader, if there are several endpoints. Pure.

A member that is cut off from the others accepts a call, and holds it until the timeout. A long-lived client learns to
avoid that member from its status, but a command ends before that. With `hasleader`, the member refuses the call without
applying it, and another one can be asked.
"""

from __future__ import annotations

from enum import Enum
from typing import Final

from trimaran.api import messages as pb

HAS_LEADER: Final = ("hasleader", "true")
_RANGE: Final = "/etcdserverpb.KV/Range"
_TXN: Final = "/etcdserverpb.KV/Txn"
_MEMBER_LIST: Final = "/etcdserverpb.Cluster/MemberList"
#: The beginnings of the paths of the other calls that no member completes without a leader.
_REPLICATED: Final = (
    "/etcdserverpb.KV/Put",
    "/etcdserverpb.KV/DeleteRange",
    "/etcdserverpb.KV/Compact",
    "/etcdserverpb.Lease/LeaseGrant",
    "/etcdserverpb.Lease/LeaseRevoke",
    "/etcdserverpb.Cluster/",
    "/etcdserverpb.Auth/Authenticate",
)


class LeaderNeed(Enum):
    #: Any member serves the call.
    NONE = "none"
    #: A member without a leader may serve it too, so one is asked if no endpoint has a leader.
    PREFERRED = "preferred"
    #: It waits until an endpoint has a leader.
    REQUIRED = "required"


def leader_need(path: str, request: bytes) -> LeaderNeed:
    if path == _RANGE:
        is_local = pb.RangeRequest.FromString(request).serializable
    elif path == _MEMBER_LIST:
        is_local = not pb.MemberListRequest.FromString(request).linearizable
    elif path == _TXN:
        txn = pb.TxnRequest.FromString(request)
        if all(each.request_range.serializable for each in (*txn.success, *txn.failure)):
            return LeaderNeed.PREFERRED  # it may have only comparisons, which do not state their consistency
        is_local = False
    elif path.startswith(_REPLICATED):
        is_local = False
    else:
        return LeaderNeed.PREFERRED
    return LeaderNeed.NONE if is_local else LeaderNeed.REQUIRED
