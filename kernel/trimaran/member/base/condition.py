"""A member's condition: whether it serves, and if not, why. Every state and transition is in this file. Pure.

A member has exactly one condition, and begins as SERVING. Only `MemberCore.handle` changes it, by the table TRANSITIONS.
Code that asks whether the member may do something uses the table ALLOWED, through `MemberCore.allows`.

In service. The monitor of progress (duties/progress.py) reports one of these four at every tick, so each can follow any other:

    SERVING      all is well
    BLOCKED      it has a leader, but its writes do not commit. The cause may be elsewhere, so it counts for a quorum
    LAGGING      the others have committed entries that its disk has not written. This takes precedence over BLOCKED
    STALLED      it has been LAGGING for two election timeouts, and sends clients to other members, except for renewals

Out of service. A failure leads here from any of those, and a repair (trimaran/runtime/cluster/recovery.py) leads back:

    FAILED       its state must not be used. In the next turn, the node either begins a repair or ends
    REPAIRING    its state is being replaced, in as many attempts as needed. A leader first hands over; then it does not vote
    CATCHING_UP  it has a state again, but that may be older than what its clients have seen

    in service --FAILURE--> FAILED --REPAIR--> REPAIRING --NEW_STATE--> CATCHING_UP --CAUGHT_UP--> SERVING
                              ^--------------------FAILURE-------------------'

The end. STOP leads here from everywhere, and nothing leads back:

    STOPPED      it was in service, so its last changes are still saved, and can be read without a quorum
    ABORTED      it was out of service, or has failed since

Whether a member leads or votes is not part of its condition. Nor is `Store.retired`, which is also set while a member in
service installs a snapshot. A repair at the start (runtime/cluster/decision.py) ends before there is a member.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final


class Condition(Enum):
    """Whether a member is serving, or why it is not. The names are part of the protocol between members."""

    SERVING = auto()
    BLOCKED = auto()
    LAGGING = auto()
    STALLED = auto()
    FAILED = auto()
    REPAIRING = auto()
    CATCHING_UP = auto()
    STOPPED = auto()
    ABORTED = auto()


class Event(Enum):
    PROGRESS = auto()
    NO_COMMITS = auto()
    DISK_LATE = auto()
    DISK_HUNG = auto()
    FAILURE = auto()
    REPAIR = auto()
    NEW_STATE = auto()
    CAUGHT_UP = auto()
    STOP = auto()


class Use(Enum):
    CALL = auto()  # any request of a client or another member, such as a serializable read
    READ = auto()  # a linearizable read; for a client, CALL is needed too
    WRITE = auto()  # a client's write
    OWN_WRITE = auto()  # an entry of the member itself, such as a service's clean-up
    RENEWAL = auto()  # as the leader: renew a lease, or report its remaining time
    STATE = auto()  # apply entries, save the state, and as the leader, expire leases
    QUORUM = auto()  # a membership change may count on it (parts/peer_conditions.py)


_IN_SERVICE: Final = {
    Event.PROGRESS: Condition.SERVING,
    Event.NO_COMMITS: Condition.BLOCKED,
    Event.DISK_LATE: Condition.LAGGING,
    Event.DISK_HUNG: Condition.STALLED,
    Event.FAILURE: Condition.FAILED,
    Event.STOP: Condition.STOPPED,
}

#: An event that is not listed changes nothing.
TRANSITIONS: Final[dict[Condition, dict[Event, Condition]]] = {
    Condition.SERVING: _IN_SERVICE,
    Condition.BLOCKED: _IN_SERVICE,
    Condition.LAGGING: _IN_SERVICE,
    Condition.STALLED: _IN_SERVICE,
    Condition.FAILED: {Event.REPAIR: Condition.REPAIRING, Event.STOP: Condition.ABORTED},
    Condition.REPAIRING: {Event.NEW_STATE: Condition.CATCHING_UP, Event.STOP: Condition.ABORTED},
    Condition.CATCHING_UP: {
        Event.CAUGHT_UP: Condition.SERVING,
        Event.FAILURE: Condition.FAILED,
        Event.STOP: Condition.ABORTED,
    },
    Condition.STOPPED: {Event.FAILURE: Condition.ABORTED},
    Condition.ABORTED: {},
}

#: A request that is not allowed gets "server stopped" at the end, and otherwise "no leader", so that its client tries
#: another member. A stream that does not require a leader gets `Repairing` instead. Only SERVING passes the readiness probe.
ALLOWED: Final[dict[Condition, tuple[Use, ...]]] = {
    Condition.SERVING: tuple(Use),
    Condition.BLOCKED: tuple(Use),
    Condition.LAGGING: (Use.CALL, Use.STATE, Use.RENEWAL, Use.OWN_WRITE, Use.READ, Use.WRITE),
    Condition.STALLED: (Use.CALL, Use.STATE, Use.RENEWAL, Use.OWN_WRITE),
    Condition.FAILED: (),
    Condition.REPAIRING: (),
    Condition.CATCHING_UP: (Use.STATE, Use.READ),  # its own read shows that it has caught up
    Condition.STOPPED: (Use.CALL, Use.STATE),
    Condition.ABORTED: (),
}
