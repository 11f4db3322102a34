"""Detects the wrong kind of client or function, with which a call would silently return a coroutine or a generator."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import partial, wraps
from types import MethodType
from typing import Any, TypeVar, cast

F = TypeVar("F", bound=Callable[..., Any])


class ForThreads:
    """The base of all blocking objects."""


def check_async(*given: object) -> None:
    if any(isinstance(each, ForThreads) for each in given):
        raise TypeError(
            "an async recipe got a blocking client or session: use the recipe's blocking form, such as "
            "recipes.BlockingQueue or recipes.stm_blocking"
        )


def check_blocking(*given: object) -> None:
    if not all(hasattr(each, "_binding") for each in given):  # by attribute, so that a proxy of a client passes
        raise TypeError(
            "a blocking recipe needs a blocking client or session: with an async one, use the recipe's async form, such as "
            "recipes.Queue or recipes.stm"
        )


def is_generator_function(function: Callable[..., object]) -> bool:
    """Also an async one, and one under other decorators. Calling it does not run its body."""
    layers = function, inspect.unwrap(function)
    return any(inspect.isgeneratorfunction(each) or inspect.isasyncgenfunction(each) for each in layers)


class _AsyncOnly(partial[Any]):
    """`inspect.iscoroutinefunction` looks through a partial. Python 3.11 has no other way to mark a wrapper."""

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        check_async(*args, *kwargs.values())
        return self.func(*args, **kwargs)

    def __get__(self, instance: object, _owner: type | None = None) -> Any:
        return self if instance is None else MethodType(self, instance)

    def __reduce__(self) -> str:
        return self.func.__qualname__


def async_only(function: F) -> F:
    """For a coroutine function: checks its arguments at the call, because a thread would never await it."""
    return cast(F, wraps(function)(_AsyncOnly(function)))
