"""What clients did and saw: operations and watches, with their times. Nothing about the state of members.

Pure. Only the recorder writes; checkers read. Time is real time in whole microseconds, measured by the recorder
(virtual in the simulator). Every moment also has a sequence number, so that no two are equal, and "before" is exact.
Invariants: sequence numbers increase; an operation ends at most once; a client has at most one open operation, unless
it uses several client numbers.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from enum import Enum
from typing import Any, NamedTuple

from trimaran.api.errors import ApiError
from trimaran_client.data.requests import WatchFrom
from trimaran_client.data.values import Event
from trimaran_testing.sim.rpc import Request, Result, brief


class Moment(NamedTuple):
    """Compare whole moments, or `sequence`; two moments can have the same `at_us`."""

    at_us: int
    sequence: int


class CallOutcome(Enum):
    OK = "ok"
    """Answered: it took effect once, between its call and its return."""
    FAILED = "failed"
    """Ended with an error that is `retry_safe`: it had no effect, and never will."""
    UNKNOWN = "unknown"
    """The result is unknown: it may have taken effect after its call, may do so later, or never."""


@dataclass(frozen=True, slots=True)
class Operation:
    """`id` is its position in the record.

    If the result is unknown, `returned` is the time when the client gave up, or None. `revision` is the one in the
    response's header, or 0 without a response; `error` is a text for people.
    """

    id: int
    client: int
    member: int
    """The member that the client called."""
    request: Request
    invoked: Moment
    returned: Moment | None = None
    outcome: CallOutcome = CallOutcome.UNKNOWN
    revision: int = 0
    result: Result = None
    error: str = ""

    def __str__(self) -> str:
        end = "..." if self.returned is None else f"{self.returned.at_us / 1e6:.6f}"
        says = self.outcome.value
        if self.outcome is CallOutcome.OK:
            says += f" {brief(self.result)} at revision {self.revision}"
        text = f" ({self.error})" if self.error else ""
        head = f"[{self.invoked.at_us / 1e6:.6f}, {end}] client {self.client} at member {self.member}"
        return f"{head}: {brief(self.request)} -> {says}{text}"


# -- Watches


@dataclass(frozen=True, slots=True)
class Created:
    """The watch was created; `revision` is the header's.

    With a start revision of 0, it gets the events after this one.
    """

    at: Moment
    revision: int


@dataclass(frozen=True, slots=True)
class Batch:
    """One message with events. `fragment`: it was marked as incomplete, and is continued."""

    at: Moment
    revision: int
    events: tuple[Event, ...]
    fragment: bool = False


@dataclass(frozen=True, slots=True)
class ProgressNotice:
    """A progress notification: all events up to `revision` were sent."""

    at: Moment
    revision: int


@dataclass(frozen=True, slots=True)
class WatchCompaction:
    """The watch ended because events that it needs were compacted. It can start again at `compact_revision`."""

    at: Moment
    compact_revision: int


@dataclass(frozen=True, slots=True)
class Closed:
    """The stream broke, or one side has closed it; messages may have been lost."""

    at: Moment
    reason: str = ""


Seen = Created | Batch | ProgressNotice | WatchCompaction | Closed


@dataclass(frozen=True, slots=True)
class WatchRecord:
    """One watch at one member, from its request to its end. `resumes` is the id of the watch that it continues."""

    id: int
    client: int
    member: int
    request: WatchFrom
    asked: Moment
    seen: tuple[Seen, ...] = ()
    resumes: int | None = None

    @property
    def events(self) -> list[Event]:
        return [event for seen in self.seen if isinstance(seen, Batch) for event in seen.events]

    def __str__(self) -> str:
        return f"watch {self.id} of client {self.client} at member {self.member}: {brief(self.request)}"


@dataclass(frozen=True, slots=True)
class History:
    """Operations by id, which is the order of their calls; watches by id.

    `quiet`: from this moment on, the cluster was healthy and idle, and all clients were connected. So open watches must
    have received all their events by the end of the record. None if there was no such time; missing events are then no
    error. `calm`: the earlier moment after which no fault happened. `base`: the store's revision at the start of the
    record. None of the record's keys existed then.
    """

    operations: tuple[Operation, ...]
    watches: tuple[WatchRecord, ...] = ()
    quiet: Moment | None = None
    calm: Moment | None = None
    base: int = 1


@dataclass(slots=True)
class _OpenWatch:
    head: WatchRecord
    seen: list[Seen] = field(default_factory=list)


class Recorder:
    """Records events; read `history` at any time. Calls must come in the order of time."""

    def __init__(self, base: int = 1) -> None:
        """`base`: see History."""
        self._base = base
        self._operations: list[Operation] = []
        self._watches: list[_OpenWatch] = []
        self._sequence = 0
        self._at_us = 0
        self.quiet: Moment | None = None
        self.calm: Moment | None = None

    def moment(self, at_us: int) -> Moment:
        """A new moment, after all earlier ones."""
        assert at_us >= self._at_us, f"time went back from {self._at_us} to {at_us} us"
        self._at_us = at_us
        self._sequence += 1
        return Moment(at_us, self._sequence)

    def invoke(self, client: int, member: int, request: Request, at_us: int) -> int:
        """A client sends a request. Returns the operation's id.

        Its result is unknown until `ok` or `failed` is called.
        """
        self._operations.append(Operation(len(self._operations), client, member, request, self.moment(at_us)))
        return len(self._operations) - 1

    def ok(self, operation: int, at_us: int, revision: int, result: Result) -> None:
        self._end(operation, at_us, outcome=CallOutcome.OK, revision=revision, result=result)

    def failed(self, operation: int, at_us: int, error: ApiError) -> None:
        """If the error is `retry_safe`, the operation's effect must not be visible anywhere."""
        outcome = CallOutcome.FAILED if error.retry_safe else CallOutcome.UNKNOWN
        self._end(operation, at_us, outcome=outcome, error=error.text)

    def _end(self, operation: int, at_us: int, **what: Any) -> None:
        before = self._operations[operation]
        assert before.returned is None, f"it has already ended: {before}"
        self._operations[operation] = replace(before, returned=self.moment(at_us), **what)

    def watch(self, client: int, member: int, request: WatchFrom, at_us: int, resumes: int | None = None) -> int:
        """A client requests a watch. Returns its id."""
        number = len(self._watches)
        self._watches.append(
            _OpenWatch(WatchRecord(number, client, member, request, self.moment(at_us), resumes=resumes))
        )
        return number

    def created(self, watch: int, at_us: int, revision: int) -> None:
        self._watches[watch].seen.append(Created(self.moment(at_us), revision))

    def events(self, watch: int, at_us: int, revision: int, events: Sequence[Event], *, fragment: bool = False) -> None:
        self._watches[watch].seen.append(Batch(self.moment(at_us), revision, tuple(events), fragment))

    def progress(self, watch: int, at_us: int, revision: int) -> None:
        self._watches[watch].seen.append(ProgressNotice(self.moment(at_us), revision))

    def compacted(self, watch: int, at_us: int, compact_revision: int) -> None:
        self._watches[watch].seen.append(WatchCompaction(self.moment(at_us), compact_revision))

    def closed(self, watch: int, at_us: int, reason: str = "") -> None:
        self._watches[watch].seen.append(Closed(self.moment(at_us), reason))

    def now_calm(self, at_us: int) -> None:
        """The last fault has ended. Replaces earlier calls."""
        self.calm = self.moment(at_us)

    def now_quiet(self, at_us: int) -> None:
        """From now on the cluster is healthy, and no client writes; see History."""
        self.quiet = self.moment(at_us)

    def history(self) -> History:
        watches = tuple(replace(each.head, seen=tuple(each.seen)) for each in self._watches)
        return History(tuple(self._operations), watches, self.quiet, self.calm, self._base)
