"""Request traces: the stages of single requests in a member, each with its start and end time.

Owns the current stage of each traced request. No decision depends on the clock that it uses. Without traced requests,
each step of the member costs one comparison.
Invariant: a stage ends when the next begins.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from trimaran.api.errors import ApiError
from trimaran.order import Entry, EntryKind
from trimaran.state.entry import request_id_of

#: From the proposal to the write of the log here, including the wait for a leader and the network.
PROPOSE: Final = "propose"
#: Being written durably here.
PERSIST: Final = "persist"
#: Waiting for a quorum to have it, and for its turn to be applied.
COMMIT: Final = "commit"
#: Being applied, together with the other entries of its batch.
APPLY: Final = "apply"
#: Waiting until a quorum has confirmed the read index and the state has caught up with it.
READ_INDEX: Final = "read_index"

ReadDone = Callable[[ApiError | None], None]


class RequestTrace:
    """`stages` are (name, start, end), in order, as numbers of the given clock."""

    __slots__ = ("_began", "_clock", "_stage", "stages")

    def __init__(self, clock: Callable[[], int]) -> None:
        self._clock = clock
        self._stage = ""
        self._began = 0
        self.stages: list[tuple[str, int, int]] = []

    def enter(self, stage: str) -> None:
        self.leave()
        self._stage, self._began = stage, self._clock()

    def leave(self) -> None:
        """End the current stage, if there is one."""
        if self._stage:
            self.stages.append((self._stage, self._began, self._clock()))
            self._stage = ""


class RequestTraces:
    """The traces of one member. `current` is the request whose call is being started; the starting code sets it."""

    __slots__ = ("_proposed", "clock", "current")

    def __init__(self, clock: Callable[[], int]) -> None:
        self.clock = clock
        self.current: RequestTrace | None = None
        self._proposed: dict[int, RequestTrace] = {}

    def begin(self) -> RequestTrace:
        return RequestTrace(self.clock)

    def proposed(self, request_id: int) -> None:
        """A call proposes once: what the member proposes on its own in the same turn is not the call's."""
        trace, self.current = self.current, None
        if trace is not None:
            trace.enter(PROPOSE)
            self._proposed[request_id] = trace

    def reading(self, done: ReadDone) -> ReadDone:
        """Wrap `done` so that the wait for it is recorded as a stage."""
        trace = self.current
        if trace is None:
            return done
        trace.enter(READ_INDEX)

        def confirmed(error: ApiError | None) -> None:
            trace.leave()
            done(error)

        return confirmed

    def enter(self, stage: str, entries: Iterable[Entry]) -> None:
        """These entries enter this stage now."""
        for entry in entries if self._proposed else ():
            if (trace := self._proposed.get(_id(entry))) is not None:
                trace.enter(stage)

    def applied(self, entries: Iterable[Entry]) -> None:
        for entry in entries if self._proposed else ():
            self.forget(_id(entry))

    def forget(self, request_id: int) -> None:
        """The request was applied, or has timed out."""
        trace = self._proposed.pop(request_id, None)
        if trace is not None:
            trace.leave()


def _id(entry: Entry) -> int:
    """The request id of an entry; 0 if no call has proposed it."""
    return request_id_of(entry.data) if entry.kind is not EntryKind.CONFIG and entry.data else 0
