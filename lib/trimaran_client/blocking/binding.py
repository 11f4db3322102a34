"""Which async object an adapter calls in this process.

A client's thread does not exist in a forked child. So at its first use there, a client with a connection is opened again,
and views of it that own nothing, such as namespaces and queues, are derived again. Everything else stays bound to the
parent's portal, which raises ForkedClient: that is why a child cannot release its parent's locks.

Like ../threads/crossing.py, this takes no lock. If several threads open the client at once, all but one close theirs.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Generic, TypeVar

from trimaran_client.threads.portal import Portal

C = TypeVar("C")
D = TypeVar("D")


class Binding(Generic[C]):
    """`rebind` makes its successor for a forked child.

    `here` is the same object for the calling thread, if its backend can block that: its coroutines never wait for a loop.
    """

    __slots__ = ("_rebind", "_successor", "here", "inner", "portal")

    def __init__(
        self, portal: Portal[Any], inner: C, rebind: Callable[[], Binding[C]] | None = None, here: C | None = None
    ) -> None:
        self.here = here
        self.portal = portal
        self.inner = inner
        self._rebind = rebind
        #: The first one counts. It is a list because appending is atomic.
        self._successor: list[Binding[C]] = []

    def latest(self) -> Binding[C]:
        """Opens nothing, so it may belong to a parent process."""
        if self._successor:
            return self._successor[0].latest()
        return self

    def current(self) -> Binding[C]:
        """Raises the error of opening the client, in which case the next call tries again."""
        if self._successor:
            return self._successor[0].current()
        if self._rebind is None or not self.portal.is_forked or self.portal.is_closing:
            return self
        made = self._rebind()
        self._successor.append(made)
        # Another thread may have been faster, or may have closed the client meanwhile.
        if made.portal is not self._successor[0].portal or self.portal.is_closing:
            made.portal.close()
        return self._successor[0]

    def view(self, make: Callable[[C], D], *, is_direct: bool = False) -> Binding[D]:
        """For an object that owns nothing. `make` must not need the client's thread.

        It `is_direct` if it only passes calls on, and so works on the calling thread too.
        """
        current = self.current()
        rebind = None
        if current._rebind is not None:
            rebind = partial(current.view, make, is_direct=is_direct)
        here = None
        if is_direct and current.here is not None:
            here = make(current.here)
        return Binding(current.portal, make(current.inner), rebind, here)
