"""The summary of a state's checksums, which is stored with each batch, and when a state has one.

Releases before 0.4.0 would not update the checksums, and cannot save a snapshot of a state with an unknown bucket. So they
are stored by the batch that raises the cluster version to STORED_SINCE, and deleted by the one that lowers it.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from dataclasses import asdict, dataclass, field
from typing import Final

from trimaran.mvcc.checksums import RecordChecksums, seal, unseal
from trimaran.mvcc.errors import ChecksumError
from trimaran.state import meta
from trimaran.state.cluster_version import VERSION_KEY, encode_version
from trimaran.state.version import Version

#: Has the summary and the blocks of mvcc/checksums.py. It is not part of the replicated state.
BUCKET: Final = "checksums"
#: Shorter than the key of a block, and before all of them.
KEY: Final = b"\0"
#: Stands for the summary between an installation and the commit of its checksums.
INSTALLING: Final = seal(KEY, b"installing")
STORED_SINCE: Final = Version(3, 7, 4)


@dataclass(slots=True)
class Summary:
    """The sums over the records, and over each bucket that has pairs."""

    records: int = 0
    buckets: dict[str, int] = field(default_factory=dict)

    def encode(self) -> bytes:
        return seal(KEY, json.dumps(asdict(self), separators=(",", ":"), sort_keys=True).encode())

    def check_bucket(self, bucket: str, total: int) -> None:
        """Raises ChecksumError."""
        if total != self.buckets.get(bucket, 0):
            raise ChecksumError(f"the bucket {bucket!r} does not match its checksum")

    def set_bucket(self, bucket: str, total: int) -> None:
        self.buckets.pop(bucket, None)
        if total:
            self.buckets[bucket] = total


def needs_checksums(stored_version: bytes | None) -> bool:
    return stored_version is not None and stored_version >= encode_version(STORED_SINCE)


def read_checksums(
    scan: Callable[[str], Iterable[tuple[bytes, bytes]]], *, always: bool
) -> tuple[Summary, RecordChecksums] | None:
    """None if the state legitimately has none. `always`: it needs them at any version. Raises ChecksumError."""
    stored = dict(scan(BUCKET))
    sealed = stored.pop(KEY, None)
    if sealed is None:
        settings = dict(scan(meta.BUCKET))
        if stored or needs_checksums(settings.get(VERSION_KEY)) or (always and settings):
            raise ChecksumError("the stored checksums are missing")
    if sealed is None or sealed == INSTALLING:
        return None
    summary = Summary(**json.loads(unseal(KEY, sealed)))
    return summary, RecordChecksums(stored.items(), summary.records)
