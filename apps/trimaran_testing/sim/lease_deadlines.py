"""A lease that is not renewed expires within its bound, also during faults. leases.py has the clients' view.

The bound has two parts, which together hold across elections. A leader ends a lease after its TTL from the last renewal,
or after the saved time plus an election timeout from the takeover. And it saves the remaining time every half TTL.
A leader is blamed only while it has been able to commit promptly for some time. To expire a lease, it must also be able
to confirm its leadership.
Source: docs/guarantees.md, "Leases and locks".
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from trimaran.state.leases import Lease
from trimaran_testing.sim.reign import Reign
from trimaran_testing.sim.violation import Violation

if TYPE_CHECKING:
    from trimaran_testing.sim.host import Host

EXPIRES: Final = "lease: expires in time"
#: From the end of the TTL to the proposal, if all members respond.
_PROPOSED_S: Final = 0.3
#: The delay that unresponsive members may add, in election timeouts.
_UNRESPONSIVE_ELECTIONS: Final = 2
#: A leader that takes longer than this to apply an entry of its log does not commit promptly.
_COMMIT_S: Final = 0.7
#: Checkpoints are whole seconds, and at least a second apart.
_CHECKPOINT_UNIT_S: Final = 1.0


class _Deadline(NamedTuple):
    """`renewal` changes with each renewal that reaches the leader, even a failed one. `at_s` is a time of the reign."""

    lease: Lease
    renewal: tuple[int, float, int]
    at_s: float


class LeaseDeadlines:
    """Checks the leases during one leader's term."""

    def __init__(self, reign: Reign) -> None:
        self._reign = reign
        self._host, self._member = reign.leader, reign.leader.member
        self._deadlines: dict[int, _Deadline] = {}
        self._is_primary = False
        #: When the leader began to commit promptly, and when all members also began to respond.
        self._steady_since_s = self._responsive_since_s = 0.0
        #: Since when it can read the shared log, which confirms its leadership.
        self._reads_since_s = 0.0
        #: The oldest entry that it is known to wait for, and since when.
        self._awaited = (0, 0.0)

    def turned(self) -> None:
        """Over a shared log, a leader may take the leases over several times."""
        lessor = self._member.machine.lessor
        if self._member.lease_timers.primary != self._is_primary:
            self._is_primary = self._member.lease_timers.primary
            self._steady_since_s = now_s = self._reign.served_s
            for lease in lessor.all():
                at_s = now_s + self._member.config.election_s + (lease.remaining or lease.ttl)
                spared_s = (
                    now_s + lease.spared_until - self._member.lease_timers.now
                )  # by a renewal that has arrived before the takeover
                self._deadlines[lease.id] = _Deadline(lease, _renewal(lease), max(at_s, spared_s))

    def ticked(self) -> None:
        now_s, before = self._reign.served_s, self._deadlines
        if not (self._commits_promptly() and self._has_quorum()):
            self._steady_since_s = now_s
        if self._steady_since_s > self._responsive_since_s or not self._all_respond():
            self._responsive_since_s = now_s
        if self._host.world.loop.now_us < self._host.log_silent_until_us:
            self._reads_since_s = now_s
        self._deadlines = {}
        for lease in self._member.machine.lessor.all():
            deadline = before.get(lease.id)
            if deadline is None or deadline.lease is not lease or deadline.renewal != _renewal(lease):
                # A failed renewal does not shorten the time from the takeover.
                earlier_s = deadline.at_s if deadline is not None and deadline.lease is lease else now_s
                deadline = _Deadline(lease, _renewal(lease), max(earlier_s, now_s + lease.ttl))
            self._deadlines[lease.id] = deadline
            self._check(lease, deadline.at_s - now_s, now_s - self._steady_since_s)

    def _check(self, lease: Lease, left_s: float, steady_s: float) -> None:
        prompt_s, responsive_s = _PROPOSED_S + _COMMIT_S, self._reign.served_s - self._responsive_since_s
        late_s = prompt_s + _UNRESPONSIVE_ELECTIONS * self._member.config.election_s
        reads_s = self._reign.served_s - self._reads_since_s
        if min(-left_s, steady_s, reads_s) > late_s or (-left_s > prompt_s and responsive_s > late_s):
            raise Violation(EXPIRES, f"{self._host} still has lease {lease.id}, {-left_s:.1f} s after its end")
        # A failed renewal spares a lease without changing the time that is saved.
        is_saved = lease.spared_until <= lease.expiry
        age_max_s = max(_CHECKPOINT_UNIT_S, lease.ttl / 2) + _PROPOSED_S + _COMMIT_S
        saved_s = lease.remaining or lease.ttl
        if is_saved and left_s > 0 and steady_s > age_max_s and saved_s > left_s + age_max_s + _CHECKPOINT_UNIT_S:
            raise Violation(
                EXPIRES, f"lease {lease.id} has {left_s:.1f} s left at {self._host}, but the log still has {saved_s} s"
            )

    def _commits_promptly(self) -> bool:
        member, now_s = self._member, self._reign.served_s
        status = member.order.status()
        if member.machine.applied_index >= self._awaited[0]:
            self._awaited = (status.last_index, now_s)
        return now_s - self._awaited[1] < _COMMIT_S and not status.transferee and not member.machine.alarms.corrupt

    def _all_respond(self) -> bool:
        """Always false over a shared log, where the leader also waits for former members."""
        world = self._host.world
        others = [host for host in world.present if host is not self._host]
        return not (world.is_shared or self._reign.absent) and all(map(self._responds, others))

    def _responds(self, host: Host) -> bool:
        """A member that has missed the addition of the leader has no address to respond to."""
        is_linked = host.id in self._member.linked_since and host.running and self._host.id in host.member.linked_since
        return is_linked and not _is_slow(host)

    def _has_quorum(self) -> bool:
        world, leader = self._host.world, self._host
        network, server = world.network, world.log_server
        if network.loss or network.extra_us or _is_slow(leader):
            return False
        if world.is_shared:
            is_cut = any(network.is_cut(leader, each) or network.is_cut(each, leader) for each in world.present)
            return not (is_cut or server.down or server.lags)
        voters = {voter.id for voter in self._member.machine.members.voters()}
        linked = voters.intersection((leader.id, *self._member.linked_since)).difference(self._reign.absent)
        return 2 * sum(host.id in linked and host.running and not _is_slow(host) for host in world.hosts) > len(voters)


def _is_slow(host: Host) -> bool:
    return bool(host.hung or host.disk_slow or any(host.worker_slow.values()))


def _renewal(lease: Lease) -> tuple[int, float, int]:
    return lease.refreshed, lease.spared_until, lease.holds
