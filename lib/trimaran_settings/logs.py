"""A member's own log: readable lines on a terminal, JSON otherwise, on standard error by default.

A logger is created and passed on. structlog's global configuration is not changed, because embedding programs may use
it.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from trimaran.file_status import is_file, seems
from trimaran_settings.model import LOG_LEVELS
from trimaran_support.log_output import LogOutput, stream_output


@contextmanager
def _without(module: str) -> Iterator[None]:
    """Make imports of this module fail inside the block, unless it is already loaded."""
    hidden = module not in sys.modules
    if hidden:
        sys.modules[module] = None  # type: ignore[assignment]
    try:
        yield
    finally:
        if hidden:
            del sys.modules[module]


# If rich is installed, structlog imports it for coloured tracebacks: 5 MiB that a member would keep in memory.
with _without("rich"):
    import structlog

CONSOLE = "console"
FORMATS = ("json", CONSOLE)
#: Names of outputs that are not files. With systemd, standard error goes to the journal.
_STREAMS = {"": "stderr", "default": "stderr", "stderr": "stderr", "systemd/journal": "stderr", "stdout": "stdout"}


class LogFile:
    """A file that is opened for each line, so that logrotate and others can move it away."""

    def __init__(self, path: str, fallback: Callable[[str], object] | None = None) -> None:
        """Raises OSError."""
        self._path = path
        self._fallback = fallback or sys.stderr.write
        self._append("")

    def write(self, text: str) -> None:
        """If the file cannot be written, the line goes to `fallback`: by default, standard error."""
        try:
            self._append(text)
        except OSError as error:
            self._fallback(f"{self._path}: {error.strerror or error}: {text}")

    def flush(self) -> None:
        """Does nothing, because every line is already written."""

    def isatty(self) -> bool:
        return False

    def _append(self, text: str) -> None:
        with open(self._path, "a", encoding="utf-8") as file:
            file.write(text)


class _Outputs:
    """All outputs of the log, as one file object."""

    def __init__(self, names: str, notice: Callable[[int], str]) -> None:
        wanted = dict.fromkeys(_STREAMS.get(name.strip(), name.strip()) for name in names.split(","))
        streams = {name: getattr(sys, name) for name in ("stderr", "stdout")}
        self.is_terminal = all(streams.get(name) is not None and streams[name].isatty() for name in wanted)
        self._outputs = [
            stream_output(streams[name], notice) if name in streams else _file_output(name, notice) for name in wanted
        ]

    def write(self, text: str) -> None:
        for output in self._outputs:
            output.write(text)

    def flush(self) -> None:
        """Does nothing: the outputs do not buffer lines that they could write."""


def _file_output(path: str, notice: Callable[[int], str]) -> LogOutput:
    path = os.path.expanduser(path)
    file = LogFile(path, stream_output(sys.stderr, notice).write)
    return LogOutput(file.write, notice, may_block=not seems(is_file, path))


def make_logger(
    level: str, outputs: str = "", log_format: str | None = None, **bound: Any
) -> structlog.typing.FilteringBoundLogger:
    """`outputs` has the form of etcd's `--log-outputs`. They determine the default `log_format`. Raises OSError."""

    def notice(count: int) -> str:
        event: Any = {**bound, "count": count, "event": "log_lines_dropped"}
        for processor in processors:
            event = processor(None, "warning", event)
        return f"{event}\n"

    file = _Outputs(outputs, notice)
    terminal = file.is_terminal
    readable = log_format == CONSOLE if log_format else terminal
    renderer: Any = (
        structlog.dev.ConsoleRenderer(colors=terminal, exception_formatter=structlog.dev.plain_traceback)
        if readable
        else structlog.processors.JSONRenderer()
    )
    processors: list[structlog.typing.Processor] = [
        structlog.processors.add_log_level,
        structlog.processors.TimeStamper(fmt="%H:%M:%S" if terminal else "iso", utc=not terminal),
        structlog.processors.StackInfoRenderer(),
        *([] if readable else [structlog.processors.format_exc_info]),
        renderer,
    ]
    logger: structlog.typing.FilteringBoundLogger = structlog.wrap_logger(
        structlog.WriteLogger(file),  # type: ignore[arg-type]
        processors=processors,
        wrapper_class=structlog.make_filtering_bound_logger(LOG_LEVELS[level]),
        cache_logger_on_first_use=True,
        **bound,
    )
    return logger
