"""A folder's note `about`: its retention, whose it is, and whether that store is encrypted.

Everything here blocks, and raises ArchiveError.
"""

from __future__ import annotations

import json
from typing import NamedTuple

from trimaran_backup.destination import Destination
from trimaran_backup.files import read_note, write_note
from trimaran_backup.names import ABOUT


class About(NamedTuple):
    """A backup folder's retention and owners.

    `incarnations` are the members' random numbers. They are replicated, so each member can prove that the folder is its
    own. `is_store_encrypted` cannot be told from the files, because a plain store's backup may have a key too.
    """

    retention_s: float
    incarnations: list[int]
    is_store_encrypted: bool


def read_about(folder: Destination) -> About | None:
    """Read the folder's ABOUT note; None for a folder of an older release."""
    found = json.loads(read_note(folder, ABOUT) or b"{}")
    if not found:
        return None
    is_store_encrypted = found.get("is_store_encrypted", False)  # notes from before 0.9 lack it
    return About(found["retention_s"], found["incarnations"], is_store_encrypted)


def write_about(folder: Destination, about: About) -> None:
    write_note(folder, ABOUT, json.dumps(about._asdict()).encode())
