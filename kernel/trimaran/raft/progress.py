"""What a leader knows of one member's log, and what it may send to it.

PROBE: the last matching entry is unknown; one append per heartbeat interval. REPLICATE: the logs match; appends are
sent without waiting for responses, within the inflight limits. SNAPSHOT: the member needs compacted entries; nothing is
sent until it has installed the state.
Invariant: match < next.
Source: etcd-io/raft tracker/progress.go, tracker/inflights.go, design.md (behaviour).
"""

from __future__ import annotations

from collections import deque
from typing import Final

from trimaran.order.ready import ProgressState

#: Writing more than this costs a member far more than being woken for it, so a larger batch would save nothing.
_BATCH_BYTES_MAX: Final = 256 * 1024


class Inflights:
    """The unanswered appends: their number and payload bytes."""

    __slots__ = ("_bytes", "_bytes_max", "_count_max", "_sent")

    def __init__(self, count_max: int, bytes_max: int) -> None:
        """`bytes_max` of 0 means no limit. An append may start below a limit and exceed it."""
        self._count_max = count_max
        self._bytes_max = bytes_max
        self._bytes = 0
        self._sent: deque[tuple[int, int]] = deque()

    def __len__(self) -> int:
        return len(self._sent)

    @property
    def full(self) -> bool:
        return len(self._sent) >= self._count_max or 0 < self._bytes_max <= self._bytes

    def may_delay(self, size_bytes: int) -> bool:
        """Whether another append may wait for later ones. Delayed appends use at most half of each limit."""
        total_bytes = self._bytes + size_bytes
        if total_bytes > _BATCH_BYTES_MAX or 0 < self._bytes_max < 2 * total_bytes:
            return False
        return len(self._sent) < self._count_max // 2

    def add(self, last_index: int, size_bytes: int) -> None:
        self._sent.append((last_index, size_bytes))
        self._bytes += size_bytes

    def free_to(self, index: int) -> None:
        """Appends whose last entry is at or before `index` are acknowledged."""
        while self._sent and self._sent[0][0] <= index:
            self._bytes -= self._sent.popleft()[1]

    def clear(self) -> None:
        self._sent.clear()
        self._bytes = 0


class Progress:
    """One member as the leader sees it.

    Attributes:
        match: the last entry known to be durable there.
        next: the first entry of the next append.
        sent_commit: the highest commit index sent to it.
        paused: no append is sent until a response, or that of the next heartbeat, arrives.
        needs_snapshot: it has no configuration yet, so it cannot use entries and needs a snapshot.
        forced: one append is sent even if it is empty, to compare the logs.
        retry: the next heartbeat's response may force an append; once per heartbeat interval.
        quorum_with_leader: this member and the leader are a quorum.
        awaited_index: the last entry whose commit it waits for, and must be notified of immediately.
        vouched: up to this index, the leader has reported its own entries to it as durable.
        is_spare: the last commit did not need it. See "Spare followers" in leadership.py.
        has_clients: it has forwarded a proposal or a read in this heartbeat interval.
        active: it has sent a message since the last quorum check.
        pending_snapshot: the index of the snapshot sent to it; 0 outside SNAPSHOT.
        snapshots: the number of snapshots sent to it.
    """

    __slots__ = (
        "active",
        "active_before",
        "awaited_index",
        "forced",
        "has_clients",
        "id",
        "inflights",
        "is_spare",
        "match",
        "needs_snapshot",
        "next",
        "paused",
        "pending_snapshot",
        "quorum_with_leader",
        "retry",
        "sent_commit",
        "snapshots",
        "state",
        "vouched",
    )

    def __init__(self, member: int, next_index: int, inflights: Inflights, *, active: bool) -> None:
        self.id = member
        self.match = 0
        self.next = next_index
        self.sent_commit = 0
        self.state = ProgressState.PROBE
        self.paused = False
        self.needs_snapshot = False
        self.forced = False
        self.retry = False
        self.quorum_with_leader = False
        self.awaited_index = 0
        self.vouched = 0
        self.is_spare = False
        self.has_clients = False
        self.active = active
        self.active_before = active
        self.pending_snapshot = 0
        self.snapshots = 0
        self.inflights = inflights

    def _enter(self, state: ProgressState, next_index: int) -> None:
        self.state = state
        self.next = next_index
        self.sent_commit = min(self.sent_commit, next_index - 1)
        self.paused = False
        self.pending_snapshot = 0
        self.inflights.clear()

    def become_probe(self) -> None:
        # After a snapshot it has at least these entries, even if its response has not arrived yet.
        self._enter(ProgressState.PROBE, max(self.match, self.pending_snapshot) + 1)

    def become_replicate(self) -> None:
        self._enter(ProgressState.REPLICATE, self.match + 1)

    def become_snapshot(self, index: int) -> None:
        self._enter(ProgressState.SNAPSHOT, index + 1)
        self.pending_snapshot = index
        self.snapshots += 1
        self.sent_commit = index
        self.needs_snapshot = self.forced = False

    def probe_context(self) -> bytes:
        """Identifies the probes since the last snapshot. Empty before the first one, and outside PROBE."""
        return str(self.snapshots).encode() if self.snapshots and self.state is ProgressState.PROBE else b""

    def sent(self, entries: int, size_bytes: int, commit: int) -> None:
        """An append was sent, with this many entries from `next` on."""
        self.forced = False
        self.sent_commit = commit
        if self.state is ProgressState.PROBE:
            self.paused = self.paused or entries > 0
            return
        if entries:
            self.next += entries
            self.inflights.add(self.next - 1, size_bytes)
        self.paused = self.inflights.full

    def update(self, index: int) -> bool:
        """The member has everything up to `index`. False if this was already known."""
        if index <= self.match:
            return False
        self.match = index
        self.next = max(self.next, index + 1)
        self.paused = False
        return True

    def reject(self, index: int, hint: int) -> bool:
        """The member refused an append after `index`, and suggests `hint` instead. False for an outdated refusal."""
        if self.state is ProgressState.REPLICATE:
            if index <= self.match:
                return False
            self.become_probe()
            return True
        if self.state is ProgressState.SNAPSHOT or index != self.next - 1:
            return False
        self.next = max(min(index, hint + 1), self.match + 1)
        self.sent_commit = min(self.sent_commit, self.next - 1)
        self.paused = False
        return True

    def owes_commit(self, commit: int) -> bool:
        """Whether an empty append would tell the member of newly committed entries that it is known to have."""
        return self.sent_commit < commit and self.sent_commit < self.next - 1
