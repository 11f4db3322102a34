"""The task `backup`: archives full snapshots and the log entries between them, and restores them. See docs/backup.md.

An *archive* is everything below the backup URL. It has a *folder* for each history of the store: a restored store
begins a new one. A folder has snapshots, files of changes, and a *head*, which says up to where the folder is complete.

archiver.py is the task. changes.py uploads, at the pace of pacing.py; reviews.py adds snapshots (snapshots.py) and
deletes files (expiry.py); keeper.py writes the heartbeat; long_stop.py extends a stop. names.py, files.py, ages.py and
about.py define a folder's format, and destination.py where it is kept. catalog.py decides what can be restored,
inspection.py reads the files, and replay.py and recovery.py carry out a restore.

ownership.py decides which store is current, from the archive's claims.py and a directory's tenure.py. starting.py
restores that store's folder (latest.py) into an empty directory (staging.py) or an outdated one (returning.py,
guard.py), and standby.py waits for its owner. origins.py records each restore, and superseded.py deletes the earlier
folders in time. places.py tells a starting node what is at its URL.

Walk-through: an automatic restore.

A store with `backup_restore=True` starts in a new container, with an empty directory. Its *archive* is everything below
the backup URL, and has a *folder* of snapshots and log entries for each store that has written there. The *owner* is
the store that has *claimed* the archive last, by writing a small file; this has nothing to do with a lock's claim. A
restored store is a *standby* until it has claimed the archive: it serves reads, and its writes wait.

1. Prepare. Before it opens the node, `start_node` (`trimaran_host/starting/sequence.py`) calls `BackupStart.prepare`
   (`starting.py`). The directory is empty, so that runs `restore_if_needed` on a thread.
2. Choose. `latest_folder` (`latest.py`) normally chooses the folder of the last claim, and fails if only a person can
   choose. It works from a listing that `Root` (`claims.py`) has parsed. `Catalog.plan` (`catalog.py`) picks a snapshot
   in that folder, and the files of changes after it.
3. Rebuild. `restore_archive` (`recovery.py`) calls `rebuilt` (`replay.py`), which installs the snapshot and applies the
   entries. `restore_state` (`trimaran_tools/restore.py`) turns the result into a data directory, and `staged`
   (`staging.py`) moves that into place. `write_tenure` (`tenure.py`) records in the directory which point was restored.
4. Hold the writes. `BackupStart._close_gate` (`starting.py`) pauses the node's `WriteGate` (`member/base/gate.py`), and
   the node opens. `Proposals.add` (`member/parts/proposals.py`) proposes no write while the gate is paused, so writes
   wait. A gate can also refuse them.
5. Wait. `BackupStart.serving` (`starting.py`) starts `Standby.run` (`standby.py`), which calls `Ownership.contend`
   (`ownership.py`) about twice a second. That decides whether the archive is *free*: its owner has closed, or has sent
   no heartbeat for 20 s. `Ownership._watch` measures the silence.
6. Take over. If the archive is free and has nothing newer, `Ownership._claim` (`ownership.py`) writes the claim.
   `Standby._has_ended` (`standby.py`) then opens the gate, and the waiting writes proceed.
7. Archive. The backup task, `Archiver.__call__` (`archiver.py`), now begins a folder of its own. `beat` (`keeper.py`)
   writes the heartbeat that the next standby will watch.
8. Close. At a clean stop, `Archiver.at_stop` (`archiver.py`) uploads the last entries. `Ownership.close`
   (`ownership.py`) then marks the claim as closed, so the next standby need not wait for 20 s.

- If the directory is empty, and the archive cannot be read: `restore_if_needed` (`starting.py`) fails the start. The
  store starts empty only if a listing has shown that there is no backup.
- If the member belongs to a cluster: `_require_alone` (`starting.py`) refuses the setting.
- If a file of the archive is damaged: `rebuilt` (`replay.py`) starts again with the other files.
- If the process was killed during a restore: at the next start, `_undo_interrupted` (`staging.py`) deletes what it has
  left.
- If two standbys claim at the same moment: `Ownership._claim` (`ownership.py`) lists the archive again after writing
  its claim, and withdraws if it sees a rival.
- If the owner has written more since the standby's restore: `Ownership.is_outdated` (`ownership.py`) detects that, and
  `Standby._catch_up` (`standby.py`) stops the node for a restart. In a shared store, `BackupStart._restore_for_swap`
  (`starting.py`) first restores the newer data beside the old, and the next host swaps it in with `after_swap`
  (`guard.py`).
- If a standby has waited for five minutes: `Standby.run` (`standby.py`) marks it as *yielding*. `Ownership.contend`
  (`ownership.py`) then claims only if a write is waiting, and 20 s later than a new standby would, so that a newly
  deployed container wins over a forgotten one.
- If a standby needs newer data but cannot be restarted, or was restored by hand to an earlier point and has waited for
  five minutes: `Standby._give_up` (`standby.py`) makes the gate refuse writes.
- If the archive is free, but the claim cannot be written: `Standby._has_ended` (`standby.py`) keeps the writes paused,
  and tries again.
- If an owner that was frozen resumes after another store has taken over: `watch` (`keeper.py`) calls `Ownership.settle`
  (`ownership.py`), which finds the newer claim. `Ownership.step_down` then makes the gate refuse writes.
- If the directory is not empty, but another store has owned the archive since: `is_behind` (`returning.py`) detects
  that. `BackupStart._replace` (`starting.py`) restores the backup, and sets the old data aside.
- If a process without `backup_restore` starts a standby's next host: `without_restore` (`guard.py`) keeps the writes
  blocked.
- If a process without `backup_restore` has already opened an outdated store: `require_current`
  (`trimaran_host/shared/restore_check.py`) refuses to open it for a program that has the setting.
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
