"""How much of its TTL a lease has left when a lone member starts. Pure.

Only the time of day spans a reboot or a restore, but it can jump. That may end a key early, but it must not end a lock whose
holder is still running. So if there may be such a holder, time counts only as far as the boot clock confirms it. The clock
of another boot confirms nothing for a lock, because it may be that of another machine.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf
from typing import Final, NamedTuple

from trimaran.api.wire import mod_revision
from trimaran.order import Entry, EntryKind
from trimaran.state.deadline import Deadline, split_boot
from trimaran.state.entry import second_of
from trimaran.state.lease import Lease
from trimaran.state.machine import Machine

#: The year 2020. An earlier date must not shorten a stored deadline, or a machine that boots in 1970 would lose its leases
#: when its clock is set.
CLOCK_SET_SINCE_S: Final = 1_577_836_800
#: Only a cluster, or etcd, would continue from the checkpoint of a lease that has a deadline. So on a lone member it may
#: lag by this share of the TTL. Otherwise a store with 100,000 long-lived keys would log a gigabyte a day.
CHECKPOINT_LAG: Final = 0.02


class LastRun(NamedTuple):
    """What a starting member knows about the run before it.

    Attributes:
        logged_second: the time of its last entry; 0 if that is unknown, as after a restore.
        renewed_second: until when it may have renewed leases without logging that, as older cluster versions do.
        has_local_clients: a process that used the directory's socket is still running.
        had_network: it may have had clients on other machines, whose fate is unknown.
    """

    logged_second: int
    renewed_second: int
    has_local_clients: bool
    had_network: bool


def last_second(entries: Sequence[Entry]) -> int:
    """The time of the last entry that has one; 0 if none has."""
    seconds = (second_of(entry.data) for entry in reversed(entries) if entry.kind is EntryKind.NORMAL)
    return next(filter(None, seconds), 0)


def time_left_s(lease: Lease, machine: Machine, last_run: LastRun, now: Deadline) -> float:
    """A lease's remaining time at startup; negative if overdue, infinite if it cannot be determined safely."""
    may_be_held = last_run.has_local_clients or (lease.may_be_lock and last_run.had_network)
    deadline = lease.deadline
    if deadline is None:
        return inf if may_be_held else _estimated_end(lease, machine, last_run) - now.unix_ms / 1000
    (stored_boot, end_ms), (this_boot, uptime_ms) = split_boot(deadline), split_boot(now)
    # Without a checkpoint, a crash may have lost the last renewal.
    if may_be_held and lease.may_be_lock and (not lease.remaining or stored_boot not in (0, this_boot)):
        return inf
    by_date_s, by_uptime_s = (deadline.unix_ms - now.unix_ms) / 1000, (end_ms - uptime_ms) / 1000
    if now.unix_ms < 1000 * CLOCK_SET_SINCE_S:
        return by_uptime_s
    return max(by_date_s, by_uptime_s) if may_be_held else by_date_s


def _estimated_end(lease: Lease, machine: Machine, last_run: LastRun) -> float:
    """The Unix time at which a lease without a deadline ends: one from an earlier release, or granted just before a crash."""
    if not last_run.logged_second:  # a checkpoint may be much newer than the last revision, so the whole TTL counts
        end = _after(machine.times.last, lease.ttl)
    elif lease.remaining:
        end = _after(last_run.logged_second, lease.remaining)
    else:
        end = _after(max(last_run.logged_second, last_run.renewed_second), lease.ttl)
    if lease.is_ttl and len(lease.keys or ()) == 1 and (wire := machine.store.peek(lease.sorted_keys()[0])):
        return min(end, _after(machine.times.second_of(mod_revision(wire)), lease.ttl))
    return end


def _after(second: int | None, duration_s: int) -> float:
    """The time `duration_s` after the end of `second`, which was rounded down; infinite if that is unknown."""
    return second + 1 + duration_s if second else inf
