"""How old a folder's snapshots are at least, measured without the time of day. Pure.

A member adds the time on its monotonic clock to the ages that it finds in the archive, and stores them again. So time in
which no member runs does not count, and a lost, outdated or overwritten record only delays the expiry.
Invariant: no age is above the time since the snapshot was taken.
"""

from __future__ import annotations

import json
from collections.abc import Iterable

from trimaran_backup.names import ArchiveFile


class Ages:
    """`now` is the monotonic time. It must be read after the listing or the record that it is passed with."""

    def __init__(self) -> None:
        self._existed_at: dict[str, float] = {}
        self._digests: dict[str, str] = {}

    def update(self, listed: Iterable[ArchiveFile], record: bytes, now: float) -> None:
        stored = json.loads(record or b"{}")
        existed_at, digests = {}, {}
        for name in map(str, listed):
            age_s, digest = stored.get(name, (0.0, ""))
            existed_at[name] = min(self._existed_at.get(name, now), now - age_s)
            digests[name] = self._digests.get(name) or digest
        self._existed_at, self._digests = existed_at, digests

    def add(self, snapshot: ArchiveFile, digest: str, now: float) -> None:
        self._existed_at[str(snapshot)], self._digests[str(snapshot)] = now, digest

    def age_s(self, snapshot: ArchiveFile, now: float) -> float:
        return now - self._existed_at.get(str(snapshot), now)

    def digest(self, snapshot: ArchiveFile) -> str:
        """That of files.stored_digest when it was written; empty if unknown."""
        return self._digests.get(str(snapshot), "")

    def record(self, now: float) -> bytes:
        return json.dumps({name: (now - at, self._digests[name]) for name, at in self._existed_at.items()}).encode()
