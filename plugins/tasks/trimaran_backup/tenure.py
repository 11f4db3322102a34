"""Records in a data directory its store's place in the backup: its folder, its claim, and its restored point.

This record is called the store's *tenure*, and is kept in the file `trimaran.archive`. It lets the next start continue
where the last one ended. If the host of a standby is killed, for example, the next host reads here that it must not
accept writes yet.
"""

from __future__ import annotations

import json
from enum import StrEnum
from pathlib import Path
from typing import Final, NamedTuple

from trimaran.disk.fsync import replace_file
from trimaran.hooks.storage import StorageError

FILE: Final = "trimaran.archive"
_FOLDER_KEY: Final = "timeline_id"
#: The fields that the files of earlier releases lack.
_LATER_FIELDS: Final = {"is_yielding": False, "has_heard_owner": False, "first_pulse": "", "url": ""}


class TenureState(StrEnum):
    """Whether a store owns its archive, has yet to claim it, or has lost it to another store."""

    CANDIDATE = "candidate"  # it has not claimed the archive, and may have writes of its own
    STANDBY = "standby"  # it has exactly the restored revisions
    OWNER = "owner"
    DISPLACED = "displaced"  # another store is in charge, so this data is replaced once its clients have left


class RestoredFrom(NamedTuple):
    """The point that a store was restored from. It `is_rewind` if a person has chosen it over a newer one.

    `note` is the name of an automatic restore's record (origins.py), which is written when the store begins its folder.
    """

    folder_id: str
    index: int  # type: ignore[assignment]  # Raft's term for it
    revision: int
    is_rewind: bool = False
    note: str = ""

    @property
    def was_left(self) -> bool:
        """Whether nothing was restored: the store has left this folder, because it could not continue it."""
        return self.revision == 0


class Tenure(NamedTuple):
    """A store's place in its archive. It has a `folder_id` even before that folder exists.

    `claim` and `is_closed` are saved before the archive gets their notes, so later notes are those of a copy.
    `silent` is the owner's last heartbeat, if a standby has already waited for the next one in vain.
    A standby that `has_given_up` refuses writes, and one that `is_yielding` lets newer ones go first (standby.py). Both
    last for as long as any of its clients remains.
    A copy by hand that `has_heard_owner` has run beside the real store, so only `backup_restore` makes it claim.
    `first_pulse` is the first heartbeat that it saw. Its run may be too short for another, so its next run compares them.
    `url` is the archive's, with which a command can compare the closed store. It never has credentials.
    """

    folder_id: str
    state: TenureState = TenureState.CANDIDATE
    source: RestoredFrom | None = None
    claim: int = 0
    is_closed: bool = False
    silent: str = ""
    has_given_up: bool = False
    is_yielding: bool = False
    has_heard_owner: bool = False
    first_pulse: str = ""
    url: str = ""


def read_tenure(data_dir: Path) -> Tenure | None:
    """Read the file; None if there is none. Raises StorageError."""
    try:
        found = {**_LATER_FIELDS, **json.loads((data_dir / FILE).read_bytes())}
        found["folder_id"] = found[_FOLDER_KEY]
        if found["state"] == "unclaimed":  # before 0.9, a candidate that accepted writes
            found["state"] = TenureState.CANDIDATE
        source = found["source"] and RestoredFrom(*found["source"])
        return Tenure(*(found[name] for name in Tenure._fields))._replace(
            state=TenureState(found["state"]), source=source
        )
    except (FileNotFoundError, NotADirectoryError):
        return None
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise StorageError(
            f"{data_dir / FILE} cannot be read ({error}): delete it, and the store finds its backup's folder by its log"
        ) from error


def write_tenure(data_dir: Path, tenure: Tenure) -> None:
    """Replace the file durably. Raises StorageError."""
    fields = tenure._asdict()
    fields[_FOLDER_KEY] = fields.pop("folder_id")
    try:
        replace_file(data_dir / FILE, json.dumps(fields).encode(), like=data_dir / "format", may_change_owner=True)
    except OSError as error:
        raise StorageError(f"cannot write {data_dir / FILE}: {error}") from error
