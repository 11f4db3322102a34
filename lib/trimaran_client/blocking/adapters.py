"""Adapters for async objects, which make them usable from threads: the same names and parameters, without `await`.

    blocking(Client.put)              a coroutine method: blocks until it returns
    on_thread(Session.check)          a plain method that uses data of the client's thread
    deriving(Client.scan, Scan)       a plain method that returns another object, which is adapted too
    entering(Client.watch, Watch)     a method that returns an async context manager, adapted to a context manager
    Forwarded[int]()                  an attribute that any thread can read
    @same_as(Client.lock)             a method that is adapted by hand, and only shares the docstring

acquisitions.py has the adapters for coroutine methods that acquire or release something.
Attributes are read directly, except those that use the loop's clock. All methods can be called from any number of
threads.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import AbstractAsyncContextManager
from datetime import timedelta
from functools import partial, wraps
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, Protocol, Self, TypeVar

from trimaran_client.blocking.binding import Binding
from trimaran_client.blocking.blocks import Block, BlockManager, EnteredBlock, Entering
from trimaran_client.blocking.pulling import Pull
from trimaran_client.blocking.waiting import call_in
from trimaran_client.data.durations import seconds
from trimaran_client.data.kinds import ForThreads
from trimaran_client.data.named import Named, shown_name
from trimaran_client.life.closed import ClientClosed
from trimaran_client.process.log_relay import LOG
from trimaran_client.threads.portal import Portal

A = TypeVar("A", bound=AsyncIterator[Any])
B = TypeVar("B")
C = TypeVar("C")
C_co = TypeVar("C_co", covariant=True)
D = TypeVar("D")
P = ParamSpec("P")
T = TypeVar("T")
H = TypeVar("H", bound="Held")
Z = TypeVar("Z", bound="Adapter[Any]")


class Adapter(ForThreads, Named, Generic[C_co]):
    """`_inner` is for use in the portal's thread only; this object can be used in any other thread."""

    def __init__(self, portal: Portal[Any], inner: C_co) -> None:
        self._binding = Binding(portal, inner)

    def _shown_name(self) -> str | bytes | None:
        inner = self._binding.latest().inner  # not `current`, which would open the store in a forked child
        return shown_name(inner) if isinstance(inner, Named) else None

    @property
    def _portal(self) -> Portal[Any]:
        return self._binding.current().portal

    @property
    def _inner(self) -> C_co:
        return self._binding.current().inner

    def _run(
        self, method: Callable[Concatenate[C_co, P], Coroutine[Any, Any, T]], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Call a coroutine method of `_inner`, and wait for its result."""
        bound = self._binding.current()
        return call_in(bound.portal, method, bound.inner, *args, **kwargs)


# Functions, because an adapter's own attributes are only those that programs use.


def adapted(kind: type[Z], binding: Binding[Any]) -> Z:
    adapter = kind(binding.portal, binding.inner)
    adapter._binding = binding
    return adapter


def binding_of(adapter: Adapter[C]) -> Binding[C]:
    return adapter._binding


def portal_of(adapter: Adapter[Any]) -> Portal[Any]:
    return adapter._portal


def inner_of(adapter: Adapter[C]) -> C:
    return adapter._inner


def call_through(adapter: Adapter[C], method: Callable[..., Coroutine[Any, Any, T]], *args: Any) -> T:
    """Call a coroutine function with the adapter's async object, on the thread that the adapter chooses."""
    return adapter._run(method, *args)


class Forwarded(Generic[T]):
    """Becomes a read-only property for the attribute of `_inner` with the same name."""

    def __set_name__(self, owner: type, name: str) -> None:
        setattr(owner, name, property(lambda adapter: getattr(adapter._inner, name)))

    if TYPE_CHECKING:

        def __get__(self, adapter: Adapter[Any], owner: type) -> T: ...


def blocking(method: Callable[Concatenate[C, P], Coroutine[Any, Any, T]]) -> Callable[Concatenate[Adapter[C], P], T]:
    @wraps(method)
    def call(self: Adapter[C], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._run(method, *args, **kwargs)

    return call


def on_thread(method: Callable[Concatenate[C, P], T]) -> Callable[Concatenate[Adapter[C], P], T]:
    @wraps(method)
    def call(self: Adapter[C], /, *args: P.args, **kwargs: P.kwargs) -> T:
        return run_on_thread(self._portal, partial(method, self._inner, *args, **kwargs))

    return call


def deriving(
    method: Callable[Concatenate[C, P], D], adapter: Callable[[Portal[Any], D], B]
) -> Callable[Concatenate[Adapter[C], P], B]:
    @wraps(method)
    def call(self: Adapter[C], /, *args: P.args, **kwargs: P.kwargs) -> B:
        return adapter(self._portal, run_on_thread(self._portal, partial(method, self._inner, *args, **kwargs)))

    return call


def entering(
    method: Callable[Concatenate[C, P], AbstractAsyncContextManager[D]],
    adapter: Callable[[Portal[Any], D], B],
    block_type: Callable[[Portal[Any], Any], Block] = EnteredBlock,
) -> Callable[Concatenate[Adapter[C], P], Entering[B]]:
    @wraps(method)
    def call(self: Adapter[C], /, *args: P.args, **kwargs: P.kwargs) -> Entering[B]:
        return Entering(self._portal, partial(method, self._inner, *args, **kwargs), adapter, block_type)

    return call


def same_as(
    method: Callable[Concatenate[Any, P], object],
) -> Callable[[Callable[Concatenate[B, ...], T]], Callable[Concatenate[B, P], T]]:
    """Give the decorated method the docstring of `method`, whose parameters it must have.

    Editors follow the ParamSpec to that docstring. Type checkers lose a type variable in it, so a generic method has
    a copy instead.
    """

    def documented(adapted: Callable[..., T]) -> Callable[..., T]:
        adapted.__doc__ = method.__doc__
        return adapted

    return documented


def run_on_thread(portal: Portal[Any], function: Callable[[], T]) -> T:
    async def run() -> T:
        return function()

    return call_in(portal, run)


class Held(Protocol):
    @property
    def lost(self) -> bool: ...


def is_lost(adapter: Adapter[H]) -> bool:
    """Checked in the client's thread, because it may need that loop's clock. True if the client is closed."""
    try:
        return run_on_thread(adapter._portal, lambda: adapter._inner.lost)
    except ClientClosed:
        return True


class IteratorAdapter(Generic[T]):
    """Iterate over it, or call `next` with a timeout. Several threads can do so; each item goes to one of them."""

    _items: Pull[Any]
    _binding: Binding[Any]

    def __iter__(self) -> IteratorAdapter[T]:
        return self

    def __next__(self) -> T:
        """Stops when the client is closed, so that threads reading a stream exit too."""
        taken: list[Any] = []
        try:
            return self._take(taken, None)
        except BaseException as error:
            self._items.put_back(taken)
            # A node that has failed raises ClientClosed too, which must not look like the end of the items.
            if not (isinstance(error, ClientClosed) and self._binding.latest().portal.is_closing):
                raise
        LOG.warning("%s stopped: the client is closed", type(self).__name__)
        raise StopIteration

    def next(self, timeout_s: float | timedelta | None = None) -> T:
        """Wait for the next item, such as a watch's event, for at most `timeout_s`.

        >>> with store.watch("greeting") as watch:
        ...     _ = store.put("greeting", b"hello")
        ...     watch.next(timeout_s=5).kv.value
        b'hello'

        By default, there is no limit. With 0, it returns only an item that has already arrived. Raises
        TimeoutError without losing an item, and StopIteration at the end.
        """
        taken: list[Any] = []
        try:
            return self._take(taken, seconds(timeout_s))
        except BaseException:
            self._items.put_back(taken)
            raise

    def _take(self, taken: list[Any], timeout_s: float | None) -> T:
        """Only the outermost function can put the item back after an interruption at any point."""
        try:
            self._items.take(taken, timeout_s)
        except StopAsyncIteration:
            raise StopIteration from None
        item: T = taken[0]
        return item


class PullingAdapter(IteratorAdapter[T], Adapter[A]):
    """For an async iterator whose items cross to the thread one at a time."""

    def __init__(self, portal: Portal[Any], inner: A) -> None:
        super().__init__(portal, inner)
        self._items = Pull(portal, inner.__anext__)


class ContextAdapter(BlockManager[Any], Generic[C]):
    """A context manager, for an async context manager that returns itself."""

    _binding: Binding[C]

    if TYPE_CHECKING:

        def __enter__(self) -> Self: ...

    def _new_block(self) -> Block:
        inner: Any = self._binding.inner
        return EnteredBlock(self._binding.portal, lambda: inner)

    def _adapt(self, _value: Any) -> Self:
        return self
