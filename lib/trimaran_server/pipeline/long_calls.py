"""What all services share: calls that stay open, and the waits of their steps."""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import partial
from typing import Any, Final, Protocol, TypeVar

from trimaran.api import errors
from trimaran.api.errors import ApiError, StatusCode
from trimaran.member.base.condition import Use
from trimaran.member.base.steps import Resume, Running, Steps, Wait
from trimaran.member.member import LONG_READS_MAX, Member
from trimaran.mvcc.values import ValueRead
from trimaran_server.pipeline.call import ServedCall

_TOO_LARGE: Final = "trimaran: the responses in progress need over half of the member's memory; read the keys in pages"


class Encodable(Protocol):
    """The part of an API message that a service needs in order to respond with it."""

    def SerializeToString(self) -> bytes: ...  # noqa: N802 - protobuf's name


R = TypeVar("R")


def reply_now(call: ServedCall, body: Encodable) -> None:
    """End a unary call with a message without its header; the header of the current revision is added."""
    call.reply(call.member.header(call.member.store.revision) + body.SerializeToString())


class Open:
    """A call that stays open after its request. `release` runs once, however the call ends.

    End the call through this object: the member keeps it registered until then, to end it when the member stops or
    loses the leader.
    """

    __slots__ = ("_call", "_release", "needs_state")

    def __init__(
        self, call: ServedCall, release: Callable[[], None], *, streaming: bool = True, needs_state: bool = True
    ) -> None:
        self.needs_state = needs_state
        self._call = call
        self._release: Callable[[], None] | None = release
        call.follow_client(self.end)
        call.member.register(self, needs_leader=streaming and call.wants_leader)

    @property
    def ended(self) -> bool:
        return self._release is None

    def fail(self, error: ApiError) -> None:
        if not self.ended:
            self.end()
            is_refusal = isinstance(error, errors.NoLeader) and not self._call.member.allows(Use.CALL)
            self._call.fail(self._call.out_of_service() if is_refusal else error)

    def finish(self) -> None:
        if not self.ended:
            self.end()
            self._call.finish()

    def end(self) -> None:
        """Release the call: it was cancelled, or is about to be ended."""
        release = self._release
        if release is not None:
            self.forget()
            release()

    def forget(self) -> None:
        """The call has ended normally: unregister it without calling `release`."""
        self._release = None  # its owner refers to this object: without a cycle, both are freed immediately
        self._call.member.unregister(self)


def when_current(call: ServedCall, handle: Callable[[], None]) -> None:
    """Run `handle` once reads are linearizable, if the caller is still allowed to. It may raise ApiError."""
    call.timer.wait_for_cluster()
    call.member.read(partial(_current, call, handle))


def _current(call: ServedCall, handle: Callable[[], None], error: ApiError | None) -> None:
    if call.cancelled:
        call.report(StatusCode.CANCELLED.name, 0)
        return
    is_resumed = call.timer.resume()
    call.timer.cluster_responded()
    try:
        if error is not None:
            raise error
        call.confirm()
        handle()
    except ApiError as failure:
        call.fail(failure)
    if is_resumed:
        call.timer.pause(call)


# Waits, for services written as steps.


def writable(call: ServedCall) -> Wait:
    """Wait for space in a call's send buffer, after `send` has returned False."""

    def wait(resume: Resume) -> None:
        call.when_writable(partial(resume, None))

    return wait


def next_slice(member: Member, pause: object, call: ServedCall | None = None) -> Wait:
    """Wait until a generator of slices that has yielded `pause` may continue."""
    if not isinstance(pause, ValueRead) or member.value_reads.read_records is None:
        return member.next_turn
    if call is not None:
        call.timer.wait_for_values()
    return partial(member.value_reads.add, pause)


def run_slices(
    member: Member, slices: Generator[object, None, R], call: ServedCall | None = None
) -> Generator[Wait, None, R]:
    """Run a generator of slices to its end, one slice per turn, and return its result.

    Raises ApiError if all reads together hold too many evicted values, and this one at least an equal share.
    """
    pause: object = None
    reads, read_bytes = member.value_reads, 0
    try:
        while True:
            previous = pause
            try:
                pause = next(slices)
            except StopIteration as done:
                result: R = done.value
                return result
            if isinstance(previous, ValueRead):
                read_bytes += previous.size_bytes
                reads.held_bytes += previous.size_bytes
                if reads.held_bytes > reads.response_bytes_max and read_bytes * LONG_READS_MAX >= reads.held_bytes:
                    raise errors.StatusError(StatusCode.RESOURCE_EXHAUSTED, _TOO_LARGE)
            yield next_slice(member, pause, call)
    finally:
        reads.held_bytes -= read_bytes


def run_for(call: ServedCall, steps: Steps, *, streaming: bool = False) -> None:
    """Run steps on behalf of a call. An ApiError from them ends the call; if the call ends first, they are closed.

    A `streaming` call also ends when the member loses the leader that its client requires.
    """
    _CallSteps(call).start(steps, streaming)


class _TimedSteps(Running):
    """Counts as the work of a call."""

    def __init__(self, steps: Steps, call: ServedCall) -> None:
        super().__init__(steps)
        self._call = call

    def advance(self, value: Any) -> None:
        is_resumed = self._call.timer.resume()
        super().advance(value)
        if is_resumed:
            self._call.timer.pause(self._call)


class _CallSteps:
    """A class, because compiled closures are reference cycles: they would keep what the steps have read."""

    def __init__(self, call: ServedCall) -> None:
        self._call = call
        self._opened: Open | None = None

    def start(self, steps: Steps, streaming: bool) -> None:
        running = _TimedSteps(self._guarded(steps), self._call)
        running.advance(None)
        if self._call.cancelled:
            running.cancel()
        elif not running.done:
            self._opened = Open(self._call, running.cancel, streaming=streaming)

    def _guarded(self, steps: Steps) -> Steps:
        try:
            yield from steps
        except ApiError as error:
            self._call.fail(error)
        finally:
            if self._opened is not None:
                self._opened.forget()
