"""Storage in SQLite: the state in `state.db`, and optionally the log in `log.db`, to use one format for both.

Any SQLite tool can read both files while the member runs (never write to them). The views `history`, `current`,
`leases`, `members` and `meta` are for manual inspection (docs/state-file.md). The segment log is faster, and is the
default; the configuration selects the log.
"""

from __future__ import annotations

import pluggy

from trimaran.hooks.storage import LogStore, StateStore, StorageOptions, StoragePlugin
from trimaran_sqlite.log import SqliteLog
from trimaran_sqlite.state import SqliteState

__all__ = ["SqliteLog", "SqliteState", "trimaran_storage"]

hookimpl = pluggy.HookimplMarker("trimaran")


def open_log(options: StorageOptions) -> LogStore:
    return SqliteLog(options.data_dir / "log.db")


def open_state(options: StorageOptions) -> StateStore:
    return SqliteState(options.data_dir / "state.db")


@hookimpl
def trimaran_storage() -> StoragePlugin:
    return StoragePlugin(
        name="sqlite",
        summary="state (and optionally the log) in SQLite files that any SQLite tool can read",
        open_log=open_log,
        open_state=open_state,
        # An fsync of a preallocated file is much faster than a WAL commit (docs/performance.md).
        default_log="segments",
        state_files=("state.db", "state.db-wal", "state.db-shm"),
    )
