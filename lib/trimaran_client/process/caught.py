"""Carries a result or an exception to another thread, without a reference cycle."""

from __future__ import annotations

from typing import Self


class Caught:
    """Catches any exception that its block raises, including a BaseException.

    A future keeps its exception, whose traceback has the frames that hold the future. All locals of a failed job would then
    stay until the garbage collector runs. This object lets go of the exception when it raises it.
    """

    def __init__(self) -> None:
        self.result: object = None
        self._errors: list[BaseException] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> bool:
        if error is not None:
            self._errors.append(error)
        return True

    def take(self) -> object:
        if self._errors:
            raise self._errors.pop()
        return self.result
