"""Data about a member that HTTP clients can read besides the API, in etcd's format.

Source: etcd server/etcdserver/api/etcdhttp/peer.go, server/embed/etcd.go, go.etcd.io/raft status.go (behaviour).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import Enum
from typing import Any

from trimaran.order import CoreStatus
from trimaran.state.membership import Membership


def raft_status(status: CoreStatus) -> Mapping[str, Any]:
    """`raft.status` in /debug/vars."""
    return {
        "id": f"{status.id:x}",
        "term": status.term,
        "vote": f"{status.vote:x}",
        "commit": status.commit,
        "lead": f"{status.leader:x}",
        "raftState": _state(status.role),
        "applied": status.applied,
        "progress": {
            f"{each.id:x}": {"match": each.match, "next": each.next, "state": _state(each.state)}
            for each in status.progress
        },
        "leadtransferee": f"{status.transferee:x}",
    }


def members_page(members: Membership) -> Sequence[Mapping[str, Any]]:
    """The content of /members on a peer port."""
    return [
        {
            "id": each.id,
            "peerURLs": each.peer_urls,
            **({"isLearner": True} if each.is_learner else {}),
            **({"name": each.name} if each.name else {}),
            **({"clientURLs": each.client_urls} if each.client_urls else {}),
        }
        for each in members.all()
    ]


def _state(state: Enum) -> str:
    """The state's name as in etcd: StatePreCandidate for PRE_CANDIDATE."""
    return "State" + state.name.title().replace("_", "")
