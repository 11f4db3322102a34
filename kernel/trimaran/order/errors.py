"""Errors of a replication backend, with separate classes for refused requests and for members that break the protocol.

After each of them, the order is in a consistent state and can continue. Each class documents its other guarantees.
"""

from __future__ import annotations


class OrderError(Exception):
    """Base class of errors for input that can occur in normal operation."""


class ProposalDropped(OrderError):
    """The proposal was not appended, and never will be. Try again, possibly on another member."""


class ConfChangePending(ProposalDropped):
    """Another configuration change is in progress, or the leader has not yet applied an entry of its own term."""


class ConfChangeError(OrderError):
    """The change does not fit the configuration, which stays unchanged. Every member reaches the same decision."""


class LeaderUnknown(OrderError):
    """No leader is known here."""


class TransferRefused(OrderError):
    """The member cannot become leader: it is unknown, or a learner."""


class ProtocolError(OrderError):
    """A message contradicts the guarantees of the order: a peer is faulty, misconfigured, or has lost its log.

    Log, commit index, vote and configuration are unchanged; a higher term in the message may have been adopted.
    """


class LogLostError(ProtocolError):
    """This member no longer has entries that it acknowledged to the leader. It must stop, and never vote again."""


class LogDivergedError(ProtocolError):
    """This member has committed entries that the leader's log contradicts. It must stop; it may have the only copy."""
