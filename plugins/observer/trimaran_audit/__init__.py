"""The `audit` observer: appends one JSON line to a file for each write, admin call and denial.

records.py   formats an event; pure
denials.py   limits the records of refused requests; pure
logfile.py   appends whole lines, and follows log rotation
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Literal

import pluggy

from trimaran.hooks.policy import Event, Observer, ObserverPlugin, PolicyContext
from trimaran_audit.logfile import LogFile
from trimaran_audit.records import Lines

_hookimpl = pluggy.HookimplMarker("trimaran")


@dataclass(frozen=True, slots=True)
class AuditOptions:
    """What the audit log records, and where.

    Attributes:
        file: the log file; the same as `--audit-log`.
        reads: also record reads that were allowed.
        values: also record values, and the errors of admission checks, which may quote them.
        on_failure: while the disk is full or too slow, `"refuse"` requests or `"drop"` records. With the first, a
            write is acknowledged only when its record is on disk. With the second, a crash can lose records too.
        denials_per_second: how many denied or rejected requests of one caller are recorded, after a burst of 100 times as
            many. The others are counted. `inf` records all.
    """

    file: str | Path = ""
    reads: bool = False
    values: bool = False
    on_failure: Literal["drop", "refuse"] = "refuse"
    denials_per_second: float = 1.0

    def __post_init__(self) -> None:
        if not isinstance(self.file, str | Path) or not self.file:
            raise ValueError("no audit log file: pass --audit-log, or set the option file")
        if not self.denials_per_second > 0:
            raise ValueError(f"denials_per_second is {self.denials_per_second}; expected a positive number or inf")


def open_audit(context: PolicyContext) -> Observer:
    options: AuditOptions = context.options
    required = options.on_failure == "refuse"
    path = Path(options.file).absolute()
    try:
        file = LogFile(path, durable=required)
    except OSError as error:
        raise ValueError(f"cannot open the audit log {path}: {error.strerror or error}") from error
    lines = Lines(values=options.values, denials_per_second=options.denials_per_second)
    context.on_close(partial(_close, file, lines))
    return Observer(partial(_record, file, lines), options.reads, required, before_response=required, prepare=lines.of)


def _record(file: LogFile, lines: Lines, batch: Sequence[str | Event]) -> None:
    """The member passes lines. An event is formatted here if that has failed on its thread, or if a program passes it."""
    text = "".join([each if isinstance(each, str) else lines.of(each) or "" for each in batch])
    if text:
        file.append(text.encode("ascii"))


def _close(file: LogFile, lines: Lines) -> None:
    try:
        _record(file, lines, [lines.summary(None)])
    finally:
        file.close()


@_hookimpl
def trimaran_observer() -> ObserverPlugin:
    return ObserverPlugin(
        name="audit",
        summary="writes one JSON line for each write, admin call and denial",
        open=open_audit,
        options_type=AuditOptions,
    )
