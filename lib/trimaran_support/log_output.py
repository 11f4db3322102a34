"""Outputs for a member's log that never raise, and never wait for a reader. Lines that cannot be written are counted.

A regular file is written directly, so a crash loses no line. A pipe, socket or terminal is written by a thread.
"""

from __future__ import annotations

import atexit
import os
import select
import stat
import threading
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final, TextIO
from weakref import WeakSet

from trimaran.platforms import register_at_fork

#: Characters that may wait for a slow reader.
BACKLOG_MAX: Final = 1024 * 1024
#: How long an exiting process waits for a reader.
_DRAIN_S: Final = 1.0


class _Dropped:
    """Of the whole process, as in the metric."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.total = 0


_dropped: Final = _Dropped()


def dropped_lines() -> int:
    return _dropped.total


class LogOutput:
    """Thread-safe. `write` may raise OSError or ValueError; `notice` makes the line that reports a number of lost ones."""

    def __init__(self, write: Callable[[str], None], notice: Callable[[int], str], *, may_block: bool) -> None:
        self._write = write
        self._notice = notice
        self._may_block = may_block
        self._failed = False
        self.reset()
        _outputs.add(self)

    def reset(self) -> None:
        """Also for a forked child, which has its parent's backlog and locks but not its thread."""
        self._changed = threading.Condition()
        self._backlog: deque[str] = deque()
        self._backlog_size = 0
        self._thread: threading.Thread | None = None
        self._unreported = 0

    def write(self, line: str) -> None:
        with self._changed:
            if not self._may_block:
                self._deliver(line)
            elif self._backlog and self._backlog_size + len(line) > BACKLOG_MAX:
                self._drop()
            else:
                self._backlog.append(line)
                self._backlog_size += len(line)
                self._start()

    def drain(self) -> None:
        """Wait briefly for the backlog to be written."""
        with self._changed:
            self._changed.wait_for(lambda: not self._backlog, _DRAIN_S)

    def _start(self) -> None:
        if self._thread is None:
            self._thread = threading.Thread(target=self._run, name="log output", daemon=True)
            try:
                self._thread.start()
            except RuntimeError:  # no more threads, or the interpreter is exiting; the next line tries again
                self._thread = None

    def _run(self) -> None:
        """Ends when the backlog is empty, so that a closed node leaves no thread behind."""
        while True:
            self._deliver(self._backlog[0])
            with self._changed:
                self._backlog_size -= len(self._backlog.popleft())
                if not self._backlog:
                    self._thread = None
                    self._changed.notify_all()
                    return

    def _deliver(self, line: str) -> None:
        lost = self._unreported
        try:
            # A failed write may have left a part of a line.
            self._write("\n" * self._failed + (self._notice(lost) if lost else "") + line)
        except (OSError, ValueError):
            self._failed = True
            self._drop()
        else:
            with self._changed:
                self._failed = False
                self._unreported -= lost

    def _drop(self) -> None:
        with self._changed, _dropped.lock:
            self._unreported += 1
            _dropped.total += 1


_outputs: Final[WeakSet[LogOutput]] = WeakSet()


def _reset_in_child() -> None:
    _dropped.lock = threading.Lock()
    for output in _outputs:
        output.reset()


register_at_fork(after_in_child=_reset_in_child)


@atexit.register
def drain_outputs() -> None:
    """Call this before printing anything that must follow the log's last line."""
    for output in list(_outputs):
        output.drain()


def stream_output(stream: TextIO | None, notice: Callable[[int], str]) -> LogOutput:
    """For standard output or error, which is None if the process was started without it."""
    if stream is None:
        return LogOutput(lambda _text: None, notice, may_block=False)
    try:
        may_block = not stat.S_ISREG(os.fstat(stream.fileno()).st_mode)
    except (OSError, ValueError, AttributeError):  # the program has replaced it
        return LogOutput(partial(_write_stream, stream), notice, may_block=False)
    # Not through the stream's buffer: it would keep failed lines, and a blocked thread would hold its lock at exit.
    return LogOutput(partial(_write_unbuffered, stream), notice, may_block=may_block)


def _write_stream(stream: TextIO, text: str) -> None:
    stream.write(text)
    stream.flush()


def _write_unbuffered(stream: TextIO, text: str) -> None:
    descriptor = stream.fileno()  # fails once the stream is closed, when its number may belong to another file
    data = text.encode(errors="backslashreplace")
    while data:
        try:
            data = data[os.write(descriptor, data) :]
        except BlockingIOError:  # another process has made the pipe non-blocking
            writable = select.poll()
            writable.register(descriptor, select.POLLOUT)
            writable.poll()
