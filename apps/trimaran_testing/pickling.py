"""Pickles a test's values for a child process, including modules, lambdas and nested functions."""

from __future__ import annotations

import io
import marshal
import pickle
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module
from types import CellType, FunctionType, ModuleType
from typing import Any


class NotTransferableError(Exception):
    """The test has state that cannot be rebuilt in another process."""


class _Pickler(pickle.Pickler):
    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, ModuleType):
            return import_module, (value.__name__,)
        if isinstance(value, FunctionType) and "<" in value.__qualname__:  # a lambda or a nested function
            module = sys.modules[value.__globals__["__name__"]]
            attributes = {"__defaults__": value.__defaults__, "__kwdefaults__": value.__kwdefaults__, **vars(value)}
            # pytest's rewritten assertions use these, and the child's import does not rewrite.
            hidden = {name: each for name, each in vars(module).items() if name in ("@pytest_ar", "@py_builtins")}
            return _function, (marshal.dumps(value.__code__), module, hidden, value.__closure__), (None, attributes)
        if isinstance(value, CellType):
            return _cell, (), (None, {"cell_contents": value.cell_contents})
        if isinstance(value, socket.socket | subprocess.Popen | threading.Thread):
            # Importing the module again would start a second server.
            raise NotTransferableError(f"cannot pickle {value!r}")
        if type(value) is ThreadPoolExecutor:
            return ThreadPoolExecutor, (value._max_workers,)
        for lock in (threading.Lock, threading.RLock):
            if type(value) is type(lock()):
                return lock, ()
        return NotImplemented


def _function(
    code: bytes, module: ModuleType, hidden: dict[str, object], closure: tuple[CellType, ...] | None
) -> FunctionType:
    vars(module).update(hidden)
    return FunctionType(marshal.loads(code), vars(module), closure=closure)  # noqa: S302 -- from the test's own process


def _cell() -> CellType:
    return CellType()


def dumps(value: object) -> bytes:
    data = io.BytesIO()
    _Pickler(data).dump(value)
    return data.getvalue()


def loads(data: bytes) -> Any:
    return pickle.loads(data)  # noqa: S301 -- from the test's own process
