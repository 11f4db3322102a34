"""The task `backup`: archives full snapshots and the log entries between them. See docs/backup.md.

archiver.py is the task, with changes.py and reviews.py as its two halves; a review adds snapshots (snapshots.py) and
deletes files (expiry.py). names.py, files.py and ages.py define the archive's format, and destination.py where it is kept.
catalog.py decides what can be restored, inspection.py reads the files, and replay.py and recovery.py carry out a restore.
starting.py and staging.py do that automatically, for a member whose directory is empty; latest.py chooses its history,
origins.py records it, and superseded.py deletes the earlier ones in time.
"""

from __future__ import annotations

from trimaran.hooks import hookimpl
from trimaran.hooks.tasks import RunsOn, Task, TaskOptions, TaskPlugin
from trimaran_backup.options import BackupOptions


def _open(options: TaskOptions) -> Task:
    from trimaran_backup.archiver import Archiver  # reading an archive does not need it

    return Archiver(options)


@hookimpl
def trimaran_tasks() -> TaskPlugin:
    return TaskPlugin(
        name="backup",
        summary="archives snapshots and the changes between them, for a restore to any second",
        open=_open,
        runs_on=RunsOn.ONE_MEMBER,
        options_type=BackupOptions,
        reads_log=True,
    )
