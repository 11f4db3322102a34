"""The rules that all long-lived objects share: each is opened once, and works only while it is open.

It belongs to the process that has opened it. In a forked child, using or closing it raises ForkedClient.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from trimaran_client.process.forking import Process


class NotOpen(RuntimeError):
    """An object such as a session, watch or cache was used before its block was entered, or after it was exited."""


class Lifetime:
    """`what` names the object in errors, and `usage` is the expression that a program enters."""

    __slots__ = ("_owner", "_usage", "_what", "is_closed", "is_open")

    def __init__(self, what: str, usage: str) -> None:
        self._owner: Process | None = None
        self._what = what
        self._usage = usage
        self.is_open = self.is_closed = False

    @contextmanager
    def opening(self) -> Iterator[None]:
        """The object is open after this block. If the block fails, the program may try again."""
        if self._owner is not None:
            raise RuntimeError(f"a {self._what} can be entered only once: create another with {self._usage}")
        self._owner = Process.current
        try:
            yield
        except BaseException:
            self._owner = None
            raise
        self.is_open = True

    def close(self) -> None:
        self.check_owner()
        self.is_open, self.is_closed = False, True

    def check_owner(self) -> None:
        if self._owner is not None:
            self._owner.check()

    def check(self) -> None:
        self.check_owner()
        if self.is_closed:
            raise NotOpen(f"the {self._what} is closed: its block has exited")
        if not self.is_open:
            raise self.not_open()

    def not_open(self) -> NotOpen:
        return NotOpen(f"enter the {self._what} first: `with {self._usage}`, or `async with` in async code")
