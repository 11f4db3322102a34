"""The state that the parts of a member share. They depend on this class, and `Member` (member.py) on them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import ceil
from typing import Protocol

from trimaran.api.errors import ApiError, NoLeader, Stopped
from trimaran.member.base.activity import MemberActivity
from trimaran.member.base.condition import ALLOWED, TRANSITIONS, Condition, Event, Use
from trimaran.member.base.config import MemberConfig
from trimaran.member.base.gate import WriteGate
from trimaran.member.base.host import ManualHost, MemberHost
from trimaran.member.base.request_trace import RequestTraces
from trimaran.member.base.steps import Resume
from trimaran.member.base.timers import Timers
from trimaran.metrics.member import MemberMetrics
from trimaran.order import Entry, Order, Role
from trimaran.state.deadline import BOOT_SPAN_MS, Deadline
from trimaran.state.machine import Machine


class MemberRandomness(Protocol):
    """The only randomness of a member; the simulator passes a seeded one."""

    def randrange(self, stop: int, /) -> int: ...
    def getrandbits(self, bits: int, /) -> int: ...


class MemberCore:
    """The state that a member's parts share. Anyone may read it; only this class and `Member` change it."""

    def __init__(
        self,
        config: MemberConfig,
        order: Order,
        machine: Machine,
        random: MemberRandomness,
        now: float,
        host: MemberHost | None,
    ) -> None:
        self.config = config
        self.id = order.id
        self.order = order
        self.machine = machine
        self.store = machine.store
        self.metrics: MemberMetrics = machine.metrics
        self.random = random
        self.timers = Timers(now, self._now)
        self.host: MemberHost = host or ManualHost(self.timers)
        self.activity = MemberActivity(self.host.stopwatch)
        #: Called with the entries that have just been applied, for code that keeps a copy of the log.
        self.on_applied: Callable[[Sequence[Entry]], None] | None = None
        #: Traces of single requests; None if requests are never traced.
        self.traces: RequestTraces | None = None
        #: Bytes in use at the last measurement of the state store, plus the cost of its proposals that were applied since.
        self.used_bytes = 0
        self.condition = Condition.SERVING
        self.gate = config.write_gate or WriteGate()
        #: Clear it before the keys or the condition change: see trimaran_server/pipeline/direct_reads.py.
        self.published: list[list[dict[bytes, bytes]]] = []
        #: Why the state must not be used, until a repair has taken over.
        self.failure: BaseException | None = None
        self._condition_waits: list[Resume] = []
        #: When each reachable peer became reachable, as reported by the runtime (`link_up`, `link_down`).
        self.linked_since: dict[int, float] = {}
        #: When the link to each member last broke.
        self.link_lost_at: dict[int, float] = {}
        #: Over a shared log, which has no links that could break: the members that the log last named as running.
        self.attending: frozenset[int] | None = None
        #: When this member last lost a leader.
        self.leader_lost_at = float("-inf")
        #: For how long it had known that leader.
        self.last_term_s = float("inf")
        self._timeout_s = config.request_timeout_s

    def _now(self) -> float:
        return self.host.now()

    def deadline(self) -> float:
        """When a request that begins now times out."""
        return self.host.now() + self._timeout_s

    def lease_deadline(self, left_s: float, *, may_be_lock: bool = True) -> Deadline:
        """The deadline to store for a lease that has this much time left. Only a lock needs the boot ID."""
        unix_ms = ceil((self.host.unix_time() + left_s) * 1000)
        if (clock := self.host.log_clock) is not None:
            return Deadline(unix_ms, ceil((clock.now() + left_s) * 1000))
        boot_id = self.host.boot_id if may_be_lock else 0
        return Deadline(unix_ms, boot_id * BOOT_SPAN_MS + ceil((self.host.boot_time() + left_s) * 1000))

    @property
    def is_alone(self) -> bool:
        """Whether this is the only member, with a log of its own."""
        return len(self.machine.members) == 1 and self.order.consensus is not None

    def is_reachable(self, peer: int) -> bool:
        return peer in self.linked_since and (self.attending is None or peer in self.attending)

    @property
    def has_leader(self) -> bool:
        return self.order.leader != 0

    @property
    def is_leader(self) -> bool:
        return self.order.role is Role.LEADER

    def handle(self, event: Event) -> None:
        """Change the condition as condition.py says."""
        after = TRANSITIONS[self.condition].get(event, self.condition)
        if after is not self.condition:
            self.published.clear()
            self.condition = after
            waits, self._condition_waits = self._condition_waits, []
            for resume in waits:
                resume(after)
            self.host.wake()

    def next_condition(self, resume: Resume) -> None:
        """Wait for the next change of the condition. A wait for `steps`."""
        self._condition_waits.append(resume)

    def allows(self, use: Use) -> bool:
        return self.condition is Condition.SERVING or use in ALLOWED[self.condition]

    def refusal(self, use: Use) -> ApiError | None:
        return None if self.allows(use) else self.stopped or NoLeader()

    @property
    def stopped(self) -> ApiError | None:
        """The error for requests once the member has stopped."""
        return Stopped() if self.condition is Condition.STOPPED or self.condition is Condition.ABORTED else None

    def fail(self, error: BaseException) -> ApiError:
        """Stop using the state; the runtime acts on it in the next turn. Returns the error for a request that needed it."""
        if self.allows(Use.STATE):
            self.failure = error
            self.handle(Event.FAILURE)
        return NoLeader()
