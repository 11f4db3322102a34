"""A folder's note `about`: its retention, and whose it is. Everything here blocks, and raises ArchiveError."""

from __future__ import annotations

import json
from typing import NamedTuple

from trimaran_backup.destination import Destination
from trimaran_backup.files import read_note, write_note
from trimaran_backup.names import ABOUT


class About(NamedTuple):
    """A backup folder's retention and owners.

    `incarnations` are the members' random numbers. They are replicated, so each member can prove that the folder is its
    own.
    """

    retention_s: float
    incarnations: list[int]


def read_about(folder: Destination) -> About | None:
    """Read the folder's ABOUT note; None for a folder of an older release."""
    found = json.loads(read_note(folder, ABOUT) or b"{}")
    return About(found["retention_s"], found["incarnations"]) if found else None


def write_about(folder: Destination, about: About) -> None:
    write_note(folder, ABOUT, json.dumps(about._asdict()).encode())
