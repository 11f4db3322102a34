"""Opens the copy of a damaged state as far as possible, and the scratch store that receives what verifies.

Both have the member's wrappers, but not the kernel's checksums, which would stop at the first damage. The scratch store
is always SQLite: it takes records in any order, and cannot turn out to be the source's store on a server.
"""

from __future__ import annotations

import shutil
import sqlite3
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, suppress
from functools import partial
from itertools import count
from pathlib import Path
from typing import Final, NamedTuple

from trimaran.file_status import exists
from trimaran.hooks.storage import (
    StateStore,
    StorageCorruptError,
    StorageError,
    StorageLockedError,
    StorageOptions,
    StoragePlugin,
)
from trimaran.hooks.wrapper import ForwardingState
from trimaran.mvcc.batch import WriteBatch
from trimaran.mvcc.revision import Revision, in_parts
from trimaran.runtime.storage.stores import StoreCollectors
from trimaran.runtime.storage.wrappers import Wrappers
from trimaran.state import meta
from trimaran_cli.salvage.lmdb_file import LmdbRows, open_rows
from trimaran_cli.salvage.report import DAMAGE, Position, Report, SalvageError
from trimaran_cli.salvage.sqlite_file import FREE_LIST, OLDER_PAGE_BYTES, PAGE_SIZE, leaf_records
from trimaran_sqlite.schema import MAIN_MAX, STATE, SUB_MAX
from trimaran_sqlite.state import SqliteState

PART_RECORDS: Final = 1_000
PART_BYTES: Final = 4 << 20
_FILE: Final = "state.db"
#: In SQLite's header: https://www.sqlite.org/fileformat.html#the_database_header
_PAGE_COUNT: Final = slice(28, 32)
_LMDB_CHECKSUM_BYTES: Final = 4


class DamagedState(NamedTuple):
    """The copy of the source's state.

    Attributes:
        is_authenticated: a record that can be read is intact.
        may_lack_pairs: a scan may skip some without an error.
        open_strays: a store with the wanted records that are anywhere in the file, even removed ones.
    """

    store: StateStore
    is_authenticated: bool
    may_lack_pairs: bool
    open_strays: Callable[[Callable[[Position], bool]], StateStore]


def open_scratch(folder: Path, wrappers: Wrappers) -> StateStore:
    return wrappers.state(_new_store(folder), on_disk=True)


def _new_store(folder: Path) -> SqliteState:
    folder.mkdir(mode=0o700)
    return SqliteState(folder / _FILE)


def open_damaged(plugin: StoragePlugin, options: StorageOptions, wrappers: Wrappers, report: Report) -> DamagedState:
    """Open the copy of a damaged state. One that cannot be opened at all is treated as empty."""
    copy, may_lack_pairs = options.data_dir, False
    strays: Callable[[], Iterator[Revision]] | None = None
    try:
        if plugin.name == "lmdb":
            store, may_lack_pairs = _from_lmdb(copy, report)
            strays = partial(_lmdb_strays, copy)
        elif plugin.name == "sqlite":
            store = _open_sqlite(copy, report)
            strays = partial(leaf_records, copy / _FILE)
        else:
            assert plugin.open_state is not None
            store = StoreCollectors().open("state", plugin.name, plugin.open_state, options)
    except StorageLockedError:  # a copy of the directory is in use, and shares the state on a server
        raise
    except DAMAGE as error:
        if plugin.name == "lmdb" and not isinstance(error, StorageCorruptError):
            raise  # writing the rows has failed
        report.add_error(error)
        store = _new_store(copy / ".empty")

    folders = (copy / f".strays-{number}" for number in count())

    def open_strays(is_wanted: Callable[[Position], bool]) -> StateStore:
        found = () if strays is None else filter(_is_storable, strays())
        wanted = (record for record in found if is_wanted(record.position))
        return _wrapped(_filled(next(folders), WriteBatch(), wanted), wrappers, report)

    return DamagedState(_wrapped(store, wrappers, report), "encrypted" in wrappers.formats, may_lack_pairs, open_strays)


def _filled(folder: Path, pairs: WriteBatch, records: Iterable[Revision]) -> StateStore:
    """Create a store with these pairs and records. Of several records at one position, the first counts."""
    store = _new_store(folder)
    try:
        store.commit(pairs)
        for part in in_parts(records, PART_RECORDS, PART_BYTES):
            batch, positions = WriteBatch(), {record.position: record for record in reversed(part)}
            batch.add([record for at, record in positions.items() if store.revision(*at) is None])
            store.commit(batch)
    except BaseException:
        store.close()
        raise
    return store


def _is_storable(record: Revision) -> bool:
    return record.sub <= SUB_MAX and max(record.main, record.create_revision, record.version) <= MAIN_MAX


class _Hiding(ForwardingState):
    """A state whose scans return no pairs while `is_hiding`."""

    is_hiding = False

    def scan(self, bucket: str) -> Iterable[tuple[bytes, bytes]]:
        return [] if self.is_hiding else self.inner.scan(bucket)

    def close(self) -> None:
        """Do nothing: a wrapper that fails to open calls this, but the second attempt needs the store."""


class _Closing(ForwardingState):
    def __init__(self, wrapped: StateStore, store: StateStore) -> None:
        super().__init__(wrapped)
        self._store = store

    def close(self) -> None:
        with closing(self._store):
            self.inner.close()


def _wrapped(store: StateStore, wrappers: Wrappers, report: Report) -> StateStore:
    """Apply the wrappers. If one fails on a damaged bucket of its own, open them again with the buckets hidden."""
    hiding = _Hiding(store)
    try:
        wrapped = wrappers.state(hiding, on_disk=True)
    except DAMAGE as error:
        report.add_error(error)
        hiding.is_hiding = True
        wrapped = wrappers.state(hiding, on_disk=True)
        hiding.is_hiding = False
    return _Closing(wrapped, store)


def _open_sqlite(copy: Path, report: Report) -> StateStore:
    """Open a state, replacing its header and schema if needed: one bad byte there makes SQLite refuse the file."""
    path, wal = copy / _FILE, copy / f"{_FILE}-wal"
    if not exists(path):
        raise StorageCorruptError(f"{path} is missing")
    if errors := _first_errors(path):
        report.add_error(errors[0])
        _replace_first_page(path)
        if exists(wal) and len(_first_errors(path)) > 1:
            wal.unlink()  # this leaves an earlier state, which the log continues
    return SqliteState(path)


def _first_errors(path: Path) -> list[Exception]:
    """Try to read both tables, and return an error for each that fails."""
    errors: list[Exception] = []
    for is_records in (True, False):
        try:
            with closing(SqliteState(path)) as store:
                _ = store.revisions((0, 0), 1) if is_records else store.get(meta.BUCKET, meta.APPLIED_KEY)
        except DAMAGE as error:
            errors.append(error)
    return errors


def _first_page(folder: Path) -> bytearray:
    """Build a first page that is valid for any state's SQLite file.

    Every state has the same tables and root pages, and without its views the schema fits into the first page.
    Without a page count, SQLite uses the file's size.
    """
    with closing(_new_store(folder)) as template:
        template.sync()
    with closing(sqlite3.connect(folder / _FILE)) as database:
        views = database.execute("SELECT name FROM sqlite_master WHERE type = 'view'").fetchall()
        database.executescript("".join(f'DROP VIEW "{name}";' for (name,) in views) + "VACUUM")
    page = bytearray((folder / _FILE).read_bytes()[: STATE.page_bytes])
    page[_PAGE_COUNT] = bytes(4)
    shutil.rmtree(folder)
    return page


def _replace_first_page(path: Path) -> None:
    try:
        page = _first_page(path.parent / ".template")
    except (StorageError, sqlite3.Error) as error:  # must not pass for damage of the source
        raise SalvageError(f"cannot write to the new directory's disk: {error}") from error
    with path.open("r+b") as file:
        header = file.read(FREE_LIST.stop).ljust(FREE_LIST.stop, b"\0")
        page[FREE_LIST] = header[FREE_LIST]
        if int.from_bytes(header[PAGE_SIZE]) != OLDER_PAGE_BYTES:
            file.seek(0)
            file.write(page)


def _from_lmdb(copy: Path, report: Report) -> tuple[StateStore, bool]:
    """Move the rows to SQLite as they are stored. Also returns whether pairs are missing."""
    with open_rows(copy, "state") as file:
        pairs, is_whole = _lmdb_pairs(file)
        store = _filled(copy / ".rows", pairs, filter(_is_storable, _lmdb_records(file)))
        if file.skipped or not is_whole:
            report.add_error(f"{copy}: the state's LMDB file has invalid pages or rows")
    return store, not is_whole


def _lmdb_pairs(file: LmdbRows) -> tuple[WriteBatch, bool]:
    from trimaran_lmdb.records import pair_of  # needs the extra `lmdb`

    batch, skipped = WriteBatch(), file.skipped
    for stored, value in file.rows("pairs"):
        name = stored.partition(b"\0")[0]
        try:
            batch.put(name.decode(), *pair_of(name + b"\0", stored, value))
        except DAMAGE:
            file.skipped += 1
    return batch, file.skipped == skipped and sum(map(len, batch.pairs.values())) == file.count("pairs")


def _lmdb_records(file: LmdbRows) -> Iterator[Revision]:
    """Yield the records, even with a wrong checksum: they may show their key, and the kernel's checks reject them."""
    from trimaran_lmdb.records import revision_of, sealed

    for stored, value in file.rows("revisions"):
        try:
            yield revision_of(stored, sealed(stored, value[_LMDB_CHECKSUM_BYTES:]))
        except DAMAGE:
            file.skipped += 1


def _lmdb_strays(copy: Path) -> Iterator[Revision]:
    from trimaran_lmdb.records import revision_of

    with open_rows(copy, "state") as file:
        for row in file.leaf_rows():
            with suppress(*DAMAGE):  # a row of another table, or one that was reported already
                yield revision_of(*row)
