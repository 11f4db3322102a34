"""A replica's turn: write and apply new input, respond to clients, send messages to other members, then save the state.

Owns that order, and where a turn runs: directly in the code that brings input, or in the task that waits for the
signal. Knows no trio, thread or socket. Hot: it runs for every message and every request that arrives alone.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from trimaran.api import errors
from trimaran.member.base.condition import Use
from trimaran.member.member import Member
from trimaran.runtime.base.signal import Signal
from trimaran.runtime.storage.persistence import Persistence
from trimaran.state.entry import EntryError
from trimaran.state.membership import Membership


class TurnOwner(Protocol):
    """The replica, as its turns see it."""

    @property
    def failed(self) -> bool:
        """Whether the replica is ending: no more turns do work."""
        ...

    def send(self) -> None:
        """Send the member's messages and peer RPCs."""
        ...

    def members_changed(self, members: Membership) -> None:
        """The cluster's members have changed."""
        ...

    def state_failed(self, error: BaseException) -> None:
        """The member's state must not be used any more. Called at each turn, until a repair has begun."""
        ...

    def not_understood(self, reason: str) -> None:
        """The log has entries that this build does not know."""
        ...

    def removed(self, why: str) -> None:
        """The member was removed from the cluster. Called at each turn."""
        ...


class Turn:
    """Attributes: `running` is whether the owner's loop has started. Until then, turns are delayed."""

    def __init__(self, member: Member, persistence: Persistence, signal: Signal, owner: TurnOwner) -> None:
        self.running = False
        self._member = member
        self._persistence = persistence
        self._signal = signal
        self._owner = owner
        self._flushes: list[Callable[[], None]] = []
        self._members: Membership | None = None
        self._serial = 0

    def at_end(self, flush: Callable[[], None]) -> None:
        """Register `flush`, which is called whenever responses must be sent to clients."""
        self._flushes.append(flush)

    def with_work(self, work: Callable[[], None]) -> None:
        """Run `work`, and then immediately the turn that it needs.

        Slices of long work are left to the owner's loop. Otherwise a request would wait for one at each of its steps.
        """
        if not self.running:
            work()
            return
        self._signal.hold()
        try:
            work()
        finally:
            if self._signal.take():
                # If the turn fails, the signal is set again, and the loop raises the error.
                self._take(with_slices=False)

    def take(self) -> None:
        """A turn of the owner's loop."""
        self._take(with_slices=True)

    def _take(self, *, with_slices: bool) -> None:
        member, owner = self._member, self._owner
        if not owner.failed:
            began = member.host.stopwatch()
            try:
                self._work(member, owner)
                member.metrics.turn_s.observe(member.host.stopwatch() - began)
                if member.background() if with_slices else member.has_background_work:
                    self._signal.set()
            except EntryError as error:
                owner.not_understood(str(error))
            except errors.ApiError:  # from a failed read of the store
                if member.allows(Use.STATE):
                    raise
            if member.failure is not None:
                owner.state_failed(member.failure)
        if owner.failed:
            member.stop(errors.Stopped())
        self._flush()

    def _work(self, member: Member, owner: TurnOwner) -> None:
        self._persistence.advance()
        self._flush()  # before messages to other members: a client waits for each response
        if member.has_messages or member.peer_rpcs.waiting:
            owner.send()
        members = member.machine.members
        if members is not self._members or members.serial != self._serial:
            # After the messages: the last ones to a removed member say that its removal is committed.
            self._members, self._serial = members, members.serial
            owner.members_changed(members)
        self._persistence.save()
        if member.removed:
            owner.removed("it has applied its own removal")

    def _flush(self) -> None:
        for flush in self._flushes:
            flush()
