"""The `audit` observer: appends one JSON line to a file for each write, admin call and denial.

records.py   formats an event; pure
logfile.py   appends whole lines, and follows log rotation
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

import pluggy

from trimaran.hooks.policy import Event, Observer, ObserverPlugin, PolicyContext
from trimaran_audit.logfile import LogFile
from trimaran_audit.records import format_events

_hookimpl = pluggy.HookimplMarker("trimaran")


@dataclass(frozen=True, slots=True)
class AuditOptions:
    """What the audit log records, and where.

    Attributes:
        file: the log file; the same as `--audit-log`.
        reads: also record reads that were allowed.
        values: also record values, and the errors of admission checks, which may quote them.
        on_failure: while the disk is full or too slow, `"drop"` records or `"refuse"` requests.
    """

    file: str | Path = ""
    reads: bool = False
    values: bool = False
    on_failure: Literal["drop", "refuse"] = "drop"

    def __post_init__(self) -> None:
        if not isinstance(self.file, str | Path) or not self.file:
            raise ValueError("no audit log file: pass --audit-log, or set the option file")


def open_audit(context: PolicyContext) -> Observer:
    options: AuditOptions = context.options
    required = options.on_failure == "refuse"
    path = Path(options.file).absolute()
    try:
        file = LogFile(path, durable=required)
    except OSError as error:
        raise ValueError(f"cannot open the audit log {path}: {error.strerror or error}") from error
    context.on_close(file.close)

    def record(events: Sequence[Event]) -> None:
        file.append(format_events(events, values=options.values))

    return Observer(record, reads=options.reads, required=required)


@_hookimpl
def trimaran_observer() -> ObserverPlugin:
    return ObserverPlugin(
        name="audit",
        summary="writes one JSON line for each write, admin call and denial",
        open=open_audit,
        options_type=AuditOptions,
    )
