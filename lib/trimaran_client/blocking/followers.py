"""Live values, caches and resolvers for threads. They own nothing in the store, so each process can open its own copy.

Outside a `with` block, and in a forked child, the first use opens a copy. It closes with its client, or when nothing refers
to it. Like binding.py, this takes no lock: if several threads open a copy at once, all but one drop theirs.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

from trimaran_client.blocking.adapters import Adapter, ContextAdapter, IteratorAdapter, PullingAdapter, run_on_thread
from trimaran_client.blocking.binding import Binding
from trimaran_client.blocking.blocks import Block, EnteredBlock
from trimaran_client.blocking.pulling import Pull
from trimaran_client.following.follower import ValueFollower, Values
from trimaran_client.threads.portal import Portal

C = TypeVar("C")
F = TypeVar("F")
T = TypeVar("T")
V = TypeVar("V", bound=ValueFollower[Any])


class FollowerBinding(Binding[F]):
    """The binding's own `inner` is the one that a `with` block enters. `make` is called in the client's thread."""

    def __init__(self, source: Binding[C], make: Callable[[C], F]) -> None:
        self._source: Binding[Any] = source
        self._make: Callable[[Any], F] = make
        self._copies: dict[Portal[Any], Binding[F]] = {}
        self._was_entered = False
        self._was_left = False
        super().__init__(*self._new())

    def _new(self) -> tuple[Portal[Any], F]:
        source = self._source.current()
        return source.portal, run_on_thread(source.portal, partial(self._make, source.inner))

    def latest(self) -> Binding[F]:
        return self._copies.get(self._source.latest().portal, self)

    def current(self) -> Binding[F]:
        if self._was_left:  # it is closed, and its calls must say so
            return self
        if self._was_entered and not self.portal.is_forked:
            return self
        portal = self._source.current().portal
        if portal.is_forked:  # an embedded node, which a child cannot open again
            portal.check_open()
        if (copy := self._copies.get(portal)) is not None:
            return copy
        return self._copies.setdefault(portal, _Copy(*self._new()))  # another thread may have been faster

    def new_block(self) -> EnteredBlock[Any]:
        if self.portal.is_forked and not self._was_entered:
            self.portal, self.inner = self._new()
        inner: Any = self.inner
        return _Block(self.portal, inner, self)


class _Block(EnteredBlock[Any]):
    def __init__(self, portal: Portal[Any], inner: Any, binding: FollowerBinding[Any]) -> None:
        super().__init__(portal, lambda: inner)
        self._binding = binding

    def enter(self) -> None:
        super().enter()
        self._binding._was_entered = True

    def leave(self, body: Any) -> bool:
        self._binding._was_left = True
        self._binding._copies.clear()
        return super().leave(body)


class _Copy(Binding[Any]):
    def __init__(self, portal: Portal[Any], inner: Any) -> None:
        super().__init__(portal, inner)
        block = EnteredBlock(portal, lambda: inner)
        try:
            block.enter()  # first: a failed block refers to this object through its error's traceback
            weakref.finalize(self, block.abandon).atexit = False
        except BaseException:
            block.abandon()
            raise


class FollowerAdapter(ContextAdapter[F], Adapter[F]):
    def _new_block(self) -> Block:
        if isinstance(self._binding, FollowerBinding):
            return self._binding.new_block()
        return super()._new_block()


class FollowerLoop(PullingAdapter[T, Any]):
    def __init__(self, portal: Portal[Any], inner: Any, follower: object) -> None:
        super().__init__(portal, inner)
        #: This reference keeps it open.
        self._follower = follower


class ValueAdapter(IteratorAdapter[T], FollowerAdapter[V]):
    def __init__(self, portal: Portal[Any], inner: V) -> None:
        super().__init__(portal, inner)
        self._items = Pull(portal, inner.__anext__)
        self._pulls = {inner: self._items}

    def __iter__(self) -> IteratorAdapter[T]:
        """Each loop has its own position."""
        return FollowerLoop[T](self._portal, Values(self._inner), self)

    def _take(self, taken: list[Any], timeout_s: float | None) -> T:
        inner = self._inner
        if inner not in self._pulls:  # a copy, as in a forked child
            self._pulls.setdefault(inner, Pull(self._portal, inner.__anext__))
        self._items = self._pulls[inner]
        return super()._take(taken, timeout_s)
