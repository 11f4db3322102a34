"""The key index in a file, between a clean stop and the next start, which then need not read every old version.

It is only a cache: a start ignores a file that is damaged, or was not saved for exactly the stored state. That start
has not verified the old records, so `verify` reads them afterwards.
Invariant: the file exists only while the store is closed, so it never has a key that a compaction has removed since.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from itertools import takewhile
from pathlib import Path
from typing import Final, NamedTuple

import trio

from trimaran.disk.space import RESERVE_BYTES, check_space, free_bytes
from trimaran.file_status import exists
from trimaran.hooks.log import Logger
from trimaran.hooks.storage import StorageError
from trimaran.member.base.condition import Use
from trimaran.member.member import Member
from trimaran.mvcc.checksums import seal, unseal
from trimaran.mvcc.errors import ChecksumError
from trimaran.mvcc.revision import Revision
from trimaran.mvcc.store import Store
from trimaran.runtime.storage.checked_state import CheckedState
from trimaran.runtime.storage.wrappers import Wrappers

INDEX_FILE: Final = "trimaran.index"
#: Fewer old versions are read in a few hundredths of a second.
OLD_VERSIONS_MIN = 20_000
#: Covered by the file's checksum, so that a file in any other format counts as damaged. Positions have native byte order.
_FORMAT: Final = b"trimaran index 1 " + sys.byteorder.encode()
#: Reading one value by its position takes as long as reading this many records in order.
_RECORDS_PER_VALUE: Final = 3
#: Verifying pauses for this many times as long as it has worked.
_PAUSE_FACTOR: Final = 2


class _Contents(NamedTuple):
    fingerprint: bytes
    stale_entries: bytes
    verified_until: tuple[int, int]
    revision: int
    stubs: list[bytes]
    subs: dict[bytes, int]
    older: dict[bytes, bytearray]
    old_version_totals: list[list[int]]


class SavedIndex:
    """The file of one state store. A start calls `load`, `delete` and `verify`, and a stop `capture` and `write`."""

    def __init__(self, directory: Path, wrappers: Wrappers, log: Logger) -> None:
        self._path = directory / INDEX_FILE
        self._wrappers = wrappers
        self._log = log
        #: The store that was loaded from the file, if any.
        self.loaded: Store | None = None
        #: Saved too, so that runs that are too short to verify everything continue each other's work.
        self._verified_until = (0, 0)

    def load(self, store: Store, state: CheckedState) -> Iterator[None]:
        """Fill a new store, in steps, if the file is usable. Raises StorageError if the state is damaged."""
        contents = self._read()
        if contents is None or not state.skip_first_pass(contents.fingerprint, contents.stale_entries):
            return
        try:
            with state.noting_damage():
                yield from store.load_saved(contents.revision, contents.stubs, contents.subs, contents.older)
        except StorageError:
            self.delete()  # so that the damage is confirmed without it
            raise
        store.index.old_versions.restore(contents.old_version_totals)
        self.loaded, self._verified_until = store, contents.verified_until
        self._log.debug("index_loaded", old_versions=store.index.old_versions.count)

    def _read(self) -> _Contents | None:
        with suppress(OSError):  # reading it reports that
            if not exists(self._path):
                return None
        import msgspec  # only now, because most stores have no such file

        try:
            data = self._wrappers.unseal_index(unseal(_FORMAT, self._path.read_bytes()))
            return msgspec.msgpack.decode(data, type=_Contents)
        except (OSError, ChecksumError, StorageError, msgspec.DecodeError):
            self._log.info("index_ignored", path=str(self._path))
            return None

    def delete(self) -> None:
        try:
            self._path.unlink(missing_ok=True)
        except OSError as error:
            self._log.warning("index_not_deleted", error=str(error), next_step=f"delete {self._path}")

    async def verify(self, member: Member) -> None:
        """Read the records that loading has skipped. The state store finds any damage, which fails the member."""
        store, self.loaded = self.loaded, None
        if store is None:
            return
        parts = _all_records(store, self._verified_until)
        while store is member.store and not store.retired and member.allows(Use.STATE) and member.stopped is None:
            began = trio.current_time()
            try:
                records = next(parts, None)
            except Exception as error:  # as for any other read of the state
                member.fail(error)
                return
            if records is None:
                self._log.debug("records_verified")
                return
            self._verified_until = records[-1].position
            await trio.sleep(_PAUSE_FACTOR * (trio.current_time() - began))

    def capture(self, store: Store, state: CheckedState, *, loads_values: bool) -> bytes | None:
        """The file's contents, if they would shorten the next start. `state` must have exactly what `store` has."""
        index = store.index
        worthwhile = max(OLD_VERSIONS_MIN, len(index.live) * (_RECORDS_PER_VALUE if loads_values else 1))
        if index.old_versions.count < worthwhile or not self._wrappers.can_seal_index:
            return None
        if (first_pass := state.first_pass()) is None:
            return None
        import msgspec

        fingerprint, stale_entries = first_pass
        contents = _Contents(
            fingerprint,
            stale_entries,
            self._verified_until,
            store.revision,
            index.stubs(),
            index.subs,
            index.older,
            index.old_versions.totals(),
        )
        return msgspec.msgpack.encode(contents)

    def write(self, data: bytes) -> None:
        """Blocks. It needs no sync, because a file that a crash has torn fails its checksum."""
        try:
            check_space(self._path.parent, free_bytes(self._path.parent), len(data) + RESERVE_BYTES, "the index")
            sealed = seal(_FORMAT, self._wrappers.seal_index(data))
            with open(self._path, "xb", opener=partial(os.open, mode=0o600)) as file:
                file.write(sealed)
        except (OSError, StorageError) as error:
            self._log.info("index_not_saved", reason=str(error))
            self.delete()


def _all_records(store: Store, start: tuple[int, int]) -> Iterator[list[Revision]]:
    """From `start` to the store's present revision, and then from the beginning to `start`."""
    newest = store.revision
    for records in store.stored_records(start):
        yield records
        if records[-1].main > newest:
            break
    yield from takewhile(lambda records: records[0].position < start, store.stored_records((0, 0)))
