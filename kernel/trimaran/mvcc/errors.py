"""Errors of reads and compactions. They have the numbers as attributes; the API defines the texts for clients.

Source: etcd server/storage/mvcc/kvstore.go (ErrCompacted, ErrFutureRev).
"""

from __future__ import annotations


class RevisionError(Exception):
    """The store cannot serve this revision."""


class CompactedRevision(RevisionError):
    """The revision is below the compaction revision."""

    def __init__(self, revision: int, compact_revision: int) -> None:
        super().__init__(f"revision {revision} is compacted; the oldest readable one is {compact_revision}")
        self.revision = revision
        self.compact_revision = compact_revision

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.revision, self.compact_revision)


class FutureRevision(RevisionError):
    """The revision does not exist yet."""

    def __init__(self, revision: int, current: int) -> None:
        super().__init__(f"revision {revision} is in the future; the store is at {current}")
        self.revision = revision
        self.current = current

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.revision, self.current)


class StoreReplaced(Exception):
    """The read needs older records, which a snapshot is replacing or has replaced. Repeat it on the new store."""


class ChecksumError(Exception):
    """What a state store has returned is not what was written to it."""


class MissingRecord(Exception):
    """A record in the index is not in the state store: the data directory has lost a write."""

    def __init__(self, main: int, sub: int) -> None:
        super().__init__(f"revision record ({main}, {sub}) is indexed but not stored")
        self.main = main
        self.sub = sub

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.main, self.sub)
