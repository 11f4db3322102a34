"""A store's stage (history_policy.py), in the file `trimaran.history` of its data directory.

Invariant: if the file is missing, damaged or another directory's, the store is INHERITED, which drops the least.
"""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Final

from trimaran.disk.fsync import replace_file
from trimaran.member.member import Member
from trimaran.runtime.storage.identity import read_incarnation
from trimaran.runtime.storage.stores import Stores
from trimaran_server.upkeep.history_policy import Stage

FILE: Final = "trimaran.history"


class StageFile:
    """Keeps the history's Stage in the data directory. Create it before the member applies an entry."""

    def __init__(self, member: Member, stores: Stores) -> None:
        self._member = member
        self._stores = stores
        self._path = stores.data_dir.path / FILE if stores.data_dir else None
        self._incarnation = read_incarnation(stores.data_dir.path) if stores.data_dir else 0
        self.stage = Stage.INHERITED if self._path is None else self._read(self._path)
        if member.config.is_embedded and _is_new(member):
            self.change(Stage.GROWING)

    def _content(self, stage: Stage) -> bytes:
        return f"{stage.value} {self._incarnation:x}\n".encode()

    def _read(self, path: Path) -> Stage:
        try:
            content = path.read_bytes()
        except FileNotFoundError:
            return Stage.INHERITED
        except OSError as error:
            self._report(error)
            return Stage.INHERITED
        return next((each for each in Stage if self._content(each) == content), Stage.INHERITED)

    def change(self, stage: Stage) -> None:
        self.stage = stage
        if self._path is not None:
            self._stores.state_worker.submit(partial(replace_file, self._path, self._content(stage)), self._report)

    def _report(self, error: Exception | None) -> None:
        if error is not None:
            self._member.host.warn("history_stage_unusable", reason=str(error))


def _is_new(member: Member) -> bool:
    """Whether this is a lone member without writes, even in its log, which may be ahead after a crash."""
    consensus = member.order.consensus
    if consensus is None or not member.is_alone or member.machine.applied_index or member.store.revision > 1:
        return False
    return not any(entry.data for entry in member.unapplied(consensus.last_index) or ())
