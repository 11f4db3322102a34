"""The failure messages of contract tests: what was observed, and the promise that it breaks, quoted from the contract.

pytest does not rewrite asserts of installed modules, so all messages are built here, for every kind of plugin.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from contextvars import ContextVar
from functools import wraps
from typing import Any, NamedTuple, NoReturn, TypeVar

_Test = TypeVar("_Test", bound=Callable[..., Any])
_SHOWN_CHARACTERS = 600
#: Runs its callbacks at the end of the current test that is marked with `promised`.
CLOSERS: ContextVar[ExitStack] = ContextVar("closers")


class Promise(NamedTuple):
    """`words` is a quotation from the docstring of `source`, a Protocol's method or a module; a test checks it."""

    source: Any
    words: str

    @property
    def place(self) -> str:
        name = getattr(self.source, "__qualname__", "")
        return f"{self.source.__module__}.{name}" if name else str(self.source.__name__)

    def __str__(self) -> str:
        return f'The promise: "{self.words}" ({self.place})'


def promised(source: Any, words: str) -> Callable[[_Test], _Test]:
    """Mark a test with the promise that it checks. The promise is added to every failure of the test."""
    promise = Promise(source, words)

    def mark(test: _Test) -> _Test:
        @wraps(test)
        def kept(*args: Any, **kwargs: Any) -> Any:
            __tracebackhide__ = True  # pytest leaves this frame out of tracebacks
            try:
                with ExitStack() as closers:
                    closers.callback(CLOSERS.reset, CLOSERS.set(closers))
                    return test(*args, **kwargs)
            except Exception as error:
                error.add_note(str(promise))
                raise

        kept.promise = promise  # type: ignore[attr-defined]
        return kept  # type: ignore[return-value]

    return mark


def fail(message: str) -> NoReturn:
    raise AssertionError(message)


def equal(actual: object, expected: object, what: str) -> None:
    if actual != expected:
        fail(f"{what}: {short(actual)}, not {short(expected)}")


def short(value: object) -> str:
    text = repr(value)
    return text if len(text) <= _SHOWN_CHARACTERS else f"{text[:_SHOWN_CHARACTERS]}... ({len(text)} characters)"
