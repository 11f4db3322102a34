"""Steps: generators for work that has to wait, without an event loop.

A generator yields *waits*: functions that take a `resume` callback and call it once, with the awaited value. So code
that waits for another client's lock, or hashes a million records in slices, reads from top to bottom. It runs the same
in production, in a test's plain loop and in a simulator.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any

Resume = Callable[[Any], None]
Wait = Callable[[Resume], None]
#: The return value is defined by each generator; `yield from` passes it on.
Steps = Generator[Wait, Any, Any]


class Running:
    """A running generator. `cancel` closes it at its current wait, so that its `finally` blocks run."""

    __slots__ = ("_inside", "_steps")

    def __init__(self, steps: Steps) -> None:
        self._steps: Steps | None = steps
        self._inside = False

    def cancel(self) -> None:
        steps, self._steps = self._steps, None
        if steps is not None and not self._inside:
            steps.close()

    @property
    def done(self) -> bool:
        """Whether the generator has ended, normally or by `cancel`."""
        return self._steps is None

    def advance(self, value: Any) -> None:
        """Run until the generator ends or has to wait for a value."""
        steps = self._steps
        # If the value is available immediately, this loop continues. A recursive call could overflow the stack after a
        # thousand waits.
        while steps is not None and (wait := self._send(steps, value)) is not None:
            arrival = Future()
            wait(arrival.set)
            if not arrival.is_set:
                arrival.wait(self.advance)
                return
            steps, value = self._steps, arrival.value

    def _send(self, steps: Steps, value: Any) -> Wait | None:
        self._inside = True
        try:
            wait: Wait = steps.send(value)
        except BaseException as end:
            self._steps = None
            if isinstance(end, StopIteration):
                return None
            raise
        finally:
            self._inside = False
        if self._steps is None:  # its own code has cancelled it
            steps.close()
            return None
        return wait


class Future:
    """A value that arrives once, before or after someone waits for it. `wait` is a Wait."""

    __slots__ = ("_resume", "is_set", "value")

    def __init__(self) -> None:
        self.is_set = False
        self.value: Any = None
        self._resume: Resume | None = None

    def set(self, value: Any = None) -> None:
        """Later calls are ignored."""
        if not self.is_set:
            self.is_set, self.value = True, value
            resume, self._resume = self._resume, None
            if resume is not None:
                resume(value)

    def wait(self, resume: Resume) -> None:
        if self.is_set:
            resume(self.value)
        else:
            self._resume = resume


def run(steps: Steps) -> Running:
    """Start the generator and run it up to its first wait."""
    running = Running(steps)
    running.advance(None)
    return running


def start(steps: Steps) -> None:
    """Like `run`, but it cannot be cancelled, and costs less if the generator never waits."""
    for wait in steps:  # only up to its first wait
        arrival = Future()
        wait(arrival.set)
        arrival.wait(Running(steps).advance)
        return
