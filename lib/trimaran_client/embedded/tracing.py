"""Attributes a call's work inside an embedded node, its proposals and reads, to the call's trace."""

from __future__ import annotations

from collections.abc import Coroutine, Generator
from types import coroutine
from typing import Any, TypeVar

from trimaran.hooks.frontend import RequestTrace, RequestTraces

T = TypeVar("T")


@coroutine
def followed(traces: RequestTraces, trace: RequestTrace, call: Coroutine[Any, Any, T]) -> Generator[Any, Any, T]:
    """Run `call` as `await call` does. `trace` is the current trace while it runs, but not while it waits."""
    resume, value = call.send, None
    while True:
        traces.current = trace
        try:
            waits_for = resume(value)
        except StopIteration as end:
            response: T = end.value
            return response
        finally:
            traces.current = None
        try:
            resume, value = call.send, (yield waits_for)
        except BaseException as error:  # raised by the event loop, and passed on to the call
            resume, value = call.throw, error
