"""What a salvage has lost, and what it cannot vouch for. Plain data.

Invariant: a key is right in the new directory unless it is in `lost` or `doubtful`, or `doubts` is not empty, or the new
directory lacks it and `may_lack_keys` is set.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass, field
from typing import Final

from trimaran.hooks.storage import StorageError

#: What reading a damaged store may raise: it can return values of any type and size.
DAMAGE: Final = (StorageError, TypeError, ValueError, IndexError, OverflowError, struct.error)
_ERRORS_MAX: Final = 10

Position = tuple[int, int]


class SalvageError(Exception):
    """Nothing was salvaged. The text says why, and the next step."""


@dataclass(slots=True)
class Report:
    """Revisions are those of the source.

    Attributes:
        revision: the last revision that was found.
        lost: the keys that were left out, each with the revision of its lost newest version.
        doubtful: the keys whose value, lease or absence may be wrong, each with the reason.
        doubts: reasons why any key may be wrong or missing.
        may_lack_keys: records were lost whose keys are unknown.
        lost_records: the key of each lost record, current or not; None if it is unknown.
        changes: what was lost besides keys, such as leases and users.
        notes: everything else that an operator should know.
        errors: the first errors of the source's stores.
    """

    revision: int = 1
    lost: dict[bytes, int] = field(default_factory=dict)
    doubtful: dict[bytes, str] = field(default_factory=dict)
    doubts: list[str] = field(default_factory=list)
    may_lack_keys: bool = False
    lost_records: dict[Position, bytes | None] = field(default_factory=dict)
    changes: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)

    @property
    def is_complete(self) -> bool:
        """Whether all current keys, leases and users are right. Older revisions may still be lost."""
        return not (self.lost or self.doubtful or self.doubts or self.may_lack_keys or self.changes)

    def add_error(self, error: Exception | str) -> None:
        if len(self.errors) < _ERRORS_MAX and str(error) not in self.errors:
            self.errors.append(str(error))
