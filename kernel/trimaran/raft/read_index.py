"""Linearizable reads that wait until the leader has proved that it still leads.

A read's index is the commit index at its arrival. It is confirmed once a quorum acknowledges a heartbeat sent after
that. Reads are numbered, and a heartbeat has the number of the newest one, so one round confirms all reads that were
waiting when it started. Before the leader has committed an entry of its own term, its commit index may be lower than
its predecessor's, so reads wait for that first.
Invariant: confirmed <= sent <= confirmed + waiting reads.
Source: Raft thesis 6.4; etcd-io/raft read_only.go (behaviour).
"""

from __future__ import annotations

from collections import deque

from trimaran.order.types import ConfState
from trimaran.raft.quorum import conf_acked

#: The requesting member and the context of its request.
Read = tuple[int, bytes]


class ReadIndex:
    """The reads of one term of leadership."""

    __slots__ = ("_acked", "_confirmed", "_early", "_sent", "_waiting")

    def __init__(self) -> None:
        self._early: list[Read] = []
        self._waiting: deque[tuple[int, Read]] = deque()
        self._confirmed = 0
        self._sent = 0
        self._acked: dict[int, int] = {}

    @property
    def newest(self) -> int:
        """The number of the newest read that a heartbeat can confirm; 0 if none is waiting."""
        return self._confirmed + len(self._waiting) if self._waiting else 0

    @property
    def unsent(self) -> bool:
        return self._confirmed + len(self._waiting) > self._sent

    def hold(self, read: Read) -> None:
        """Keep a read that arrived before the term's first commit."""
        self._early.append(read)

    def take_early(self) -> list[Read]:
        early, self._early = self._early, []
        return early

    def add(self, read: Read, commit: int) -> None:
        self._waiting.append((commit, read))

    def sent(self) -> None:
        """A heartbeat with `newest` was sent to a quorum."""
        self._sent = self._confirmed + len(self._waiting)

    def ack(self, member: int, number: int) -> None:
        if number > self._acked.get(member, 0):
            self._acked[member] = number

    def has_confirmed(self, member: int) -> bool:
        """Whether the member had confirmed the last completed read."""
        return self._acked.get(member, 0) >= self._confirmed

    def advance(self, conf: ConfState, leader: int) -> list[tuple[int, Read]]:
        """Take the reads that a quorum of `conf` has confirmed, oldest first.

        The leader confirms a read by sending it.
        """
        if not self._waiting:
            return []
        self._acked[leader] = self._sent
        number = min(conf_acked(conf, lambda voter: self._acked.get(voter, 0)), self._sent)
        confirmed = []
        while self._confirmed < number:
            confirmed.append(self._waiting.popleft())
            self._confirmed += 1
        return confirmed

    def abandon(self) -> list[Read]:
        """Take all reads, because the leader has lost leadership and will not respond to them."""
        reads = [*(read for _, read in self._waiting), *self._early]
        self._waiting.clear()
        self._early.clear()
        return reads
