"""Runs a part of a test in its own process, which can be killed, or get a disk that accepts no data.

Uses fork, and a pipe for the results. The child is a copy of the test's process with all its open files, so it must
open the files for its work itself. It never returns into the test; its exceptions are sent back as lines.
The contract suites use spawned.py, which chooses between this and a new interpreter.
"""

from __future__ import annotations

import os
import select
import signal
import sys
import time
import traceback
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from trimaran.platforms import resource
from trimaran_testing.promises import fail

#: A child that sends nothing for this time is considered to hang.
_DEADLINE_S = 60.0
#: The prefix of the line that reports an exception of the child.
_RAISED = "raised "


class Forked:
    """The child process, as seen by the test. `lines` has everything read from it so far."""

    def __init__(self, pid: int, pipe: int, waitpid: Callable[[int, int], tuple[int, int]] = os.waitpid) -> None:
        self._pid, self._pipe, self._waitpid = pid, pipe, waitpid
        self._unread = b""
        self._reaped = False
        self.lines: list[str] = []

    def read_line(self) -> str | None:
        """The next line; None at the end. Fails if the child raised an exception or hangs."""
        while b"\n" not in self._unread:
            ready, _, _ = select.select([self._pipe], [], [], _DEADLINE_S)
            if not ready:
                fail(f"no output for {_DEADLINE_S:g} s from the child process; its last lines were {self.lines[-3:]}")
            data = os.read(self._pipe, 65536)
            if not data:
                return None
            self._unread += data
        line, _, self._unread = self._unread.partition(b"\n")
        text = line.decode()
        if text.startswith(_RAISED):
            fail(f"the child process raised:\n{text.removeprefix(_RAISED).encode().decode('unicode_escape')}")
        self.lines.append(text)
        return text

    def rest(self) -> list[str]:
        """All remaining lines."""
        while self.read_line() is not None:
            pass
        return self.lines

    def kill(self) -> None:
        """Like `kill -9`. Lines that were sent before can still be read."""
        os.kill(self._pid, signal.SIGKILL)
        self.wait()

    def wait(self) -> int:
        """The exit code, or the negative number of the signal that ended it."""
        if not self._reaped:
            deadline = time.monotonic() + _DEADLINE_S
            while (found := self._waitpid(self._pid, os.WNOHANG))[0] == 0:
                if time.monotonic() > deadline:
                    os.kill(self._pid, signal.SIGKILL)
                select.select([], [], [], 0.002)
            self._reaped, self._code = True, os.waitstatus_to_exitcode(found[1])
        return self._code

    def close(self) -> None:
        if not self._reaped:
            os.kill(self._pid, signal.SIGKILL)
            self.wait()
        os.close(self._pipe)


@contextmanager
def forked(work: Callable[[Callable[[str], None]], None]) -> Iterator[Forked]:
    """Run `work(emit)` in a child, which is killed at the end of the block. `emit` sends one line."""
    reading, writing = os.pipe()
    with warnings.catch_warnings():
        # The child uses nothing that another thread of the test could have locked; if it hangs, it is killed.
        warnings.simplefilter("ignore", DeprecationWarning)
        pid = os.fork()
    if pid == 0:
        os.close(reading)
        run_child(work, writing)
    os.close(writing)
    child = Forked(pid, reading)
    try:
        yield child
    finally:
        child.close()


def run_child(work: Callable[[Callable[[str], None]], None], pipe: int) -> None:
    code = 1
    try:
        work(lambda line: _write(pipe, line))
        code = 0
    except BaseException:
        _write(pipe, _RAISED + traceback.format_exc().encode("unicode_escape").decode())
    finally:
        os._exit(code)


def _write(pipe: int, line: str) -> None:
    data = line.encode() + b"\n"
    while data:
        data = data[os.write(pipe, data) :]


def refuse_growth(size: int) -> None:
    """From now on, this process cannot write beyond `size` bytes in a file. Simulates a full disk without root rights.

    Python ignores SIGXFSZ, so one write is short, and the next one fails with EFBIG.
    """
    sys.dont_write_bytecode = True  # a later import would leave a truncated file
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, resource.RLIM_INFINITY))
