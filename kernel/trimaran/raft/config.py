"""Settings and limits of one Raft core. They never change while it runs."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Config:
    """Times are in ticks; the owner decides the length of a tick.

    Attributes:
        id: this member; not 0.
        election_ticks: a voter campaigns after this time without a message from a leader, plus a random part of up to
            the same length.
        heartbeat_ticks: interval of a leader's heartbeats; below election_ticks.
        pre_vote: before an election, ask whether it could be won, so that a member that was disconnected does not
            replace a healthy leader when it returns (thesis 9.6).
        check_quorum: a leader without responses from a quorum for election_ticks steps down, and a member that received
            a message from its leader within election_ticks ignores candidates (thesis 6.2).
        append_bytes_max: payload bytes of one append; a single larger entry is still sent, alone.
        inflight_messages_max: unanswered appends to one member.
        inflight_bytes_max: their payload bytes; 0 means no limit.
        uncommitted_bytes_max: payload bytes of a leader's uncommitted entries; 0 means no limit.
        apply_entries_max: committed entries per Ready, so that the owner can do other work between.
        step_down_on_removal: a leader that is removed, or made a learner, transfers its leadership before that change
            is committed. If it leaves by a joint configuration, it steps down when it applies the change.
    """

    id: int
    election_ticks: int = 10
    heartbeat_ticks: int = 1
    pre_vote: bool = True
    check_quorum: bool = True
    append_bytes_max: int = 1 << 20
    inflight_messages_max: int = 256
    inflight_bytes_max: int = 64 << 20
    uncommitted_bytes_max: int = 0
    apply_entries_max: int = 4096
    step_down_on_removal: bool = True

    def __post_init__(self) -> None:
        """Raises ValueError for an impossible combination."""
        if not 0 < self.id < 1 << 64:
            raise ValueError(f"member id {self.id} is not between 1 and 2**64 - 1")
        if not 0 < self.heartbeat_ticks < self.election_ticks:
            raise ValueError(
                f"heartbeat_ticks {self.heartbeat_ticks} must be above 0 and below election_ticks {self.election_ticks}"
            )
        if self.inflight_messages_max < 1 or self.apply_entries_max < 1:
            raise ValueError("inflight_messages_max and apply_entries_max must be at least 1")
        for name in ("append_bytes_max", "inflight_bytes_max", "uncommitted_bytes_max"):
            if getattr(self, name) < 0:
                raise ValueError(f"{name} must not be negative")
