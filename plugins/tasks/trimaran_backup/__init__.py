"""The task `backup`: archives full snapshots and the log entries between them, and restores them. See docs/backup.md.

An *archive* is everything below the backup URL. It has a *folder* for each history of the store: a restored store
begins a new one. A folder has snapshots, files of changes, and a *head*, which says up to where the folder is complete.

archiver.py is the task. changes.py uploads, at the pace of pacing.py; reviews.py adds snapshots (snapshots.py) and
deletes files (expiry.py); keeper.py writes the heartbeat. names.py, files.py, ages.py and about.py define a folder's
format, and destination.py where it is kept. catalog.py decides what can be restored, inspection.py reads the files, and
replay.py and recovery.py carry out a restore.

ownership.py decides which store is current, from the archive's claims.py and a directory's tenure.py. starting.py
restores that store's folder (latest.py) into an empty directory (staging.py) or an outdated one (returning.py,
guard.py), and standby.py waits for its owner. origins.py records each restore, and superseded.py deletes the earlier
folders in time.
docs/design.md#an-automatic-restore follows a start through these modules.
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
