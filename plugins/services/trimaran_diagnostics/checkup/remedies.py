"""The advice that several findings share. Commands are in backticks, and their placeholders in capitals.

Invariant: no name from a server is put into a command, because people paste these into a shell.
"""

from __future__ import annotations

import re
from typing import Final


def by_origin(composed: str, by_hand: str) -> str:
    """Word a remedy both with and without `cluster init`: a member does not know how its files were made."""
    return f"`trimaran cluster {composed}` (without a directory from cluster init: {by_hand})"


def renew_or(step: str, error: str) -> str:
    """The next step after a failed connection: renewal if `error` reports an expired certificate, otherwise `step`."""
    return f"run {RENEW}" if re.search(r"(?i)certificate[ _](has )?expired", error) else step


START: Final = "its service, or with " + by_origin("run MEMBER_FOLDER", "`trimaran serve --config-file FILE`")
RESTART: Final = f"restart one member at a time, each with {START}"
REPLACE: Final = by_origin(
    "replace-member DIR OLD NEW",
    "`trimaran member remove MEMBER`, then `trimaran member add NAME --learner --peer-urls URL`",
)
RESTORE: Final = by_origin("restore DIR", "`trimaran snapshot restore FILE`, then `trimaran backup adopt DATA_DIR`")
RENEW: Final = by_origin(
    "renew DIR", "replace the file with a new one from your CA; members load theirs without a restart"
)
FREE_SPACE: Final = (
    "see `trimaran usage` and delete unneeded keys, or raise --quota-backend-bytes. If the members keep all history, "
    "run `trimaran compaction REVISION` and `trimaran defrag --cluster`"
)
MOVE_LEADER: Final = "`trimaran move-leader MEMBER`"
