"""Checks a data directory completely and reports every violated invariant.

`HistoryCheck` checks revision records in order, `check_log` the contents of a log. `check_data_dir` opens the directory
through its storage plugins and runs both, and checks the buckets. Finally it applies the rest of the log to the state,
in memory, as startup would. Takes the directory's lock, but changes no data: the stores are only opened, loaded and
read, which by contract changes nothing (hooks/storage.py), not even a journal left by a crash.
Invariant: each kind of problem is reported once, at its first occurrence, with the number of further ones.
Source: docs/design.md; the invariants are those of mvcc/index.py, mvcc/compaction.py, state/machine.py.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import zip_longest
from struct import Struct
from typing import NamedTuple

import trio
from google.protobuf.message import DecodeError

from trimaran.api.wire import Kv, decode_kv
from trimaran.disk.datadir import check_finished, check_no_etcd
from trimaran.failures import reason_of
from trimaran.file_status import exists
from trimaran.hooks.loader import Plugins
from trimaran.hooks.storage import (
    LogContents,
    StateStore,
    StorageCorruptError,
    StorageError,
    StorageForeignError,
    index_records,
)
from trimaran.mvcc import store as mvcc_store
from trimaran.mvcc.pending import Pending
from trimaran.mvcc.revision import Revision
from trimaran.order import EntryKind
from trimaran.platforms import require_posix
from trimaran.runtime.base.config import NodeConfig
from trimaran.runtime.storage.repair_files import INTERRUPTED, unfinished_repair
from trimaran.runtime.storage.stores import Stores, open_stores
from trimaran.state import auth, leases, membership, meta
from trimaran.state.auth import AuthState
from trimaran.state.cluster_version import TARGET_KEY, VERSION_KEY, ClusterVersion
from trimaran.state.entry import EntryError, UnknownKindError, decode_entry
from trimaran.state.machine import Machine
from trimaran.state.membership import Membership
from trimaran_tools.ownership import keeping_owner
from trimaran_tools.value_cache import VALUE_CACHE_BYTES

#: Called with the bytes of records read so far, and the approximate total.
Progress = Callable[[int, int], None]

_REVISION_KEY = Struct(">QcQ")
_LEASE_ID = Struct(">Q")
#: Size of a record in a store besides its key and KeyValue; used for progress only.
_RECORD_BYTES = 32
_PROGRESS_RECORDS = 10_000
_PAGE_RECORDS = 1_000


@dataclass(slots=True)
class Problem:
    """`place` is that of the first problem of its kind, `more` the number of further ones."""

    kind: str
    place: str
    text: str
    more: int = 0

    def __str__(self) -> str:
        return f"{self.kind}: {self.place}: {self.text}" + (f" (and {self.more} more)" if self.more else "")


class Problems:
    """One problem of each kind, in the order of discovery."""

    def __init__(self) -> None:
        self.found: dict[str, Problem] = {}

    def add(self, kind: str, place: str, text: str) -> None:
        known = self.found.get(kind)
        if known is None:
            self.found[kind] = Problem(kind, place, text)
        else:
            known.more += 1

    def __len__(self) -> int:
        return len(self.found)


@dataclass(slots=True)
class CheckReport:
    """What was read. `revision` includes the rest of the log; `applied_index` is the one in the state store."""

    stores: str
    problems: list[Problem] = field(default_factory=list)
    records: int = 0
    keys: int = 0
    leases: int = 0
    auth: str = ""
    revision: int = 1
    compact_revision: int = -1
    cluster_id: int = 0
    members: int = 0
    log_start: int = 0
    log_last: int = 0
    applied_index: int = 0


class _Key(NamedTuple):
    """The newest record of a key so far; `create_revision` 0 marks a tombstone."""

    main: int
    create_revision: int
    version: int
    lease: int


class HistoryCheck:
    """Checks revision records in order. Memory: a small tuple per key.

    `compacted`: reads below this revision are rejected. `finished`: up to this revision, old records have been removed.
    -1 for none.
    """

    def __init__(self, problems: Problems, compacted: int = -1, finished: int = -1) -> None:
        self._problems = problems
        self._compacted = compacted
        self._finished = finished
        self._keys: dict[bytes, _Key] = {}
        self._last = (max(compacted, 1), -1)
        self.records = 0

    @property
    def revision(self) -> int:
        return self._last[0] if self.records else 1

    def add(self, record: Revision) -> None:
        self._check_position(record)
        self._check_fields(record)
        self._check_lineage(record)
        newest = _Key(record.main, record.create_revision, record.version, record.lease)
        self._keys[record.key] = newest
        self._last = (record.main, record.sub)
        self.records += 1

    def live(self) -> Iterator[tuple[bytes, int, int]]:
        """(key, mod_revision, lease) of each key that exists at the end."""
        return ((key, last.main, last.lease) for key, last in self._keys.items() if last.create_revision)

    def finish(self) -> None:
        """Check what is only known after the last record."""
        # If the last change was a deletion, its record may be missing: etcd 3.4 drops a tombstone at the compaction's
        # own revision.
        if self._compacted > max(1, self.revision, self._finished):
            text = f"compacted at {self._compacted}, but the last record has revision {self.revision}"
            self._problems.add("compaction", "meta", text)
        for key, last in self._keys.items():
            if not last.create_revision and last.main < self._finished:
                text = f"the tombstone of {key!r} was not removed by the finished compaction at {self._finished}"
                self._problems.add("compaction", f"revision {last.main}", text)

    def _check_position(self, record: Revision) -> None:
        last_main, last_sub = self._last
        main, sub = record.main, record.sub
        if self.records and (main, sub) <= self._last:
            self._problems.add("order", _place(record), f"does not follow revision {last_main}.{last_sub}")
        elif main <= self._compacted:
            pass  # compaction leaves gaps
        elif main > max(last_main, self._finished) + 1:
            self._problems.add("gap", _place(record), f"the preceding records end at revision {last_main}")
        elif sub != (last_sub + 1 if main == last_main else 0):
            self._problems.add("gap", _place(record), "earlier records of its transaction are missing")

    def _check_fields(self, record: Revision) -> None:
        try:
            kv = decode_kv(record.wire)
        except (ValueError, IndexError) as error:
            self._problems.add("record", _place(record), f"its KeyValue cannot be decoded: {error}")
            return
        mod_revision = 0 if record.tombstone else record.main
        columns = Kv(record.key, record.create_revision, mod_revision, record.version, kv.value, record.lease)
        if kv != columns or (record.tombstone and kv != Kv(record.key, 0, 0, 0, b"", 0)):
            text = f"its KeyValue has {_fields(kv)}, but its columns have {_fields(columns)}"
            self._problems.add("record", _place(record), text)

    def _check_lineage(self, record: Revision) -> None:
        before = self._keys.get(record.key)
        if before is not None and record.main <= self._finished and before.main < self._finished:
            text = f"the older record of {record.key!r} was not removed by the finished compaction at {self._finished}"
            self._problems.add("compaction", f"revision {before.main}", text)
        alive = before is not None and before.create_revision != 0
        if record.tombstone:
            if not alive and (before is not None or record.main > self._compacted):
                self._problems.add("tombstone", _place(record), f"deletes {record.key!r}, which does not exist")
            return
        if before is not None and alive:
            expected = (before.create_revision, before.version + 1)
        elif before is not None or record.main > self._compacted or record.version == 1:
            expected = (record.main, 1)
        elif record.version > 1 and record.create_revision < record.main:
            return  # earlier records were compacted
        else:
            expected = (record.main, 1)
        if (record.create_revision, record.version) != expected:
            text = (
                f"{record.key!r} has create revision {record.create_revision} and version {record.version}; "
                f"the preceding records imply {expected[0]} and {expected[1]}"
            )
            self._problems.add("version", _place(record), text)


def _place(record: Revision) -> str:
    return f"revision {record.main}.{record.sub}"


def _fields(kv: Kv) -> str:
    return (
        f"key {kv.key!r}, create {kv.create_revision}, mod {kv.mod_revision}, version {kv.version}, lease {kv.lease:x}"
    )


def check_log(contents: LogContents, problems: Problems, applied: int = 0) -> None:
    """Check the log: indices without a gap, terms that never decrease, a consistent hard state, payloads that decode.

    Entries of a kind from a newer build are a problem only if not applied yet: the cluster may have been downgraded
    since.
    """
    hard_state, expected, term = contents.hard_state, contents.start_index + 1, contents.start_term
    for entry in contents.entries:
        place = f"entry {entry.index}"
        if entry.index != expected:
            problems.add("log gap", place, f"expected entry {expected}")
        if entry.term < term:
            problems.add("log term", place, f"has term {entry.term}, but the previous entry has term {term}")
        expected, term = entry.index + 1, entry.term
        if entry.kind is EntryKind.NORMAL and entry.data:
            try:
                decode_entry(entry.data)
            except EntryError as error:
                if entry.index > applied or not isinstance(error, UnknownKindError):
                    problems.add("log entry", place, str(error))
    if hard_state.term < term:
        problems.add("log term", "hard state", f"has term {hard_state.term}, but the last entry has term {term}")
    if hard_state.commit >= expected:
        problems.add("log gap", "hard state", f"entry {hard_state.commit} is committed; the log ends at {expected - 1}")


async def check_data_dir(
    config: NodeConfig, *, plugins: Plugins | None = None, progress: Progress | None = None
) -> CheckReport:
    """Check everything. Blocks the loop and holds the directory's lock meanwhile.

    Raises StorageError or PluginError if the directory cannot be opened: it is locked, foreign, of a newer version, or
    missing.
    """
    require_posix("a store in a directory")
    try:
        has_format = exists(config.data_dir / "format")
    except OSError as error:
        raise StorageError(f"data directory {config.data_dir} cannot be read: {reason_of(error)}") from error
    if not has_format:
        check_finished(config.data_dir)
        check_no_etcd(config.data_dir)
        raise StorageForeignError(f"{config.data_dir} is not a trimaran data directory: it has no `format` file")
    with keeping_owner(config.data_dir):
        stores = open_stores(config, plugins or Plugins())
        try:
            report = _check(stores, progress or (lambda _done, _total: None))
            await trio.lowlevel.checkpoint()
        finally:
            with trio.CancelScope(shield=True):
                await stores.close()
    return report


def _check(stores: Stores, progress: Progress) -> CheckReport:
    problems = Problems()
    report = CheckReport(stores.summary)
    if stores.checked is not None:  # its first error would hide the findings below, which say more
        stores.state = stores.checked.inner
    if stores.data_dir is not None and (reason := unfinished_repair(stores.data_dir.path)) is not None:
        problems.add("repair", reason, INTERRUPTED)
    contents = _load_log(stores, problems)
    if contents is not None:
        report.log_start, report.log_last = contents.start_index, contents.start_index + len(contents.entries)
        check_log(contents, problems, _applied(stores))
    try:
        _check_state(stores.state, report, problems, progress)
        if contents is not None:
            _check_fit(contents, stores, report, problems)
            if not problems:
                _replay(contents, stores, report, problems)
        if stores.checked is not None and not problems:
            stores.checked.verify()
    except StorageCorruptError as error:
        problems.add("state", "state store", str(error))
    report.problems = list(problems.found.values())
    return report


def _applied(stores: Stores) -> int:
    """The applied index; 0 if it cannot be decoded, which is reported elsewhere."""
    try:
        applied = stores.state.get(meta.BUCKET, meta.APPLIED_KEY)
    except StorageCorruptError:
        return 0
    return meta.decode_applied(applied)[0] if applied is not None and len(applied) == 16 else 0


def _load_log(stores: Stores, problems: Problems) -> LogContents | None:
    try:
        return stores.log.load()
    except (StorageCorruptError, StorageForeignError) as error:
        problems.add("log", "log store", str(error))
        return None


def _check_state(state: StateStore, report: CheckReport, problems: Problems, progress: Progress) -> None:
    finished = _compact_revision(state, mvcc_store.FINISHED_COMPACT_KEY, problems)
    scheduled = _compact_revision(state, mvcc_store.SCHEDULED_COMPACT_KEY, problems)
    if finished > scheduled:
        problems.add("compaction", "meta", f"finished at {finished}, but scheduled only up to {scheduled}")
    report.compact_revision = max(finished, scheduled)
    history = HistoryCheck(problems, report.compact_revision, finished)
    done, total = 0, max(1, state.size().in_use)
    for number, record in enumerate(_records(state, problems), 1):
        history.add(record)
        done += len(record.wire) + len(record.key) + _RECORD_BYTES
        if number % _PROGRESS_RECORDS == 0:
            progress(min(done, total), total)
    history.finish()
    report.records, report.revision = history.records, max(history.revision, report.compact_revision)
    _check_leases(state, history, report, problems)
    _check_members(state, report, problems)
    _check_auth(state, report, problems)
    progress(total, total)


def _records(state: StateStore, problems: Problems) -> Iterator[Revision]:
    """All records. A store may keep a second copy of their keys and numbers for startup, which is compared on the way."""
    start, pages = (0, 0), Pending(state)
    while True:
        page, more = pages.page(start, _PAGE_RECORDS)
        _compare_index(page, index_records(state, start, len(page) if more else len(page) + 1), problems)
        yield from page
        if not more:
            return
        start = (page[-1].main, page[-1].sub + 1)


def _compare_index(records: list[Revision], indexed: list[Revision], problems: Problems) -> None:
    for record, entry in zip_longest(records, indexed):
        if record is None or entry is None or record.fields()[:-1] != entry.fields()[:-1]:
            text = "the store's index does not match its records"
            problems.add("index", _place(record or entry), text)
            return


def _compact_revision(state: StateStore, key: bytes, problems: Problems) -> int:
    value = dict(state.scan(mvcc_store.META_BUCKET)).get(key)
    if value is None:
        return -1
    try:
        revision: int = _REVISION_KEY.unpack(value)[0]
    except struct.error as error:
        problems.add("meta", key.decode(), f"{value.hex()} cannot be decoded: {error}")
        return -1
    return revision


def _check_leases(state: StateStore, history: HistoryCheck, report: CheckReport, problems: Problems) -> None:
    known = set()
    for key, value in state.scan(leases.BUCKET):
        if len(key) != _LEASE_ID.size or len(value) not in leases.VALUE_SIZES:
            problems.add("lease", f"lease {key.hex()}", f"{value.hex()} cannot be decoded")
            continue
        known.add(_LEASE_ID.unpack(key)[0])
    report.leases = len(known)
    for name, main, lease in history.live():
        report.keys += 1
        if lease and lease % (1 << 64) not in known:
            problems.add("lease", f"revision {main}", f"{name!r} refers to missing lease {lease % (1 << 64):x}")


def _check_members(state: StateStore, report: CheckReport, problems: Problems) -> None:
    pairs = dict(state.scan(meta.BUCKET))
    members = Membership()
    conf = None
    try:
        members.load(
            pairs.get(membership.CLUSTER_ID_KEY),
            state.scan(membership.MEMBERS_BUCKET),
            state.scan(membership.REMOVED_BUCKET),
        )
        ClusterVersion().load(pairs.get(VERSION_KEY), pairs.get(TARGET_KEY))
        if meta.APPLIED_KEY in pairs:
            report.applied_index, _ = meta.decode_applied(pairs[meta.APPLIED_KEY])
        if meta.CONF_STATE_KEY in pairs:
            conf = meta.decode_conf_state(pairs[meta.CONF_STATE_KEY])
    except (struct.error, ValueError, DecodeError) as error:
        problems.add("meta", "membership", f"cannot be decoded: {error}")
        return
    report.cluster_id, report.members = members.cluster_id, len(members)
    known = tuple(member.id for member in members.all())
    if conf is not None and conf.members() != known:
        text = f"members are {_ids(known)}, but the configuration has {_ids(conf.members())}"
        problems.add("membership", "meta", text)
    if members.cluster_id and not known:
        problems.add("membership", "members", f"cluster {members.cluster_id:x} has no members")


def _check_auth(state: StateStore, report: CheckReport, problems: Problems) -> None:
    kept = AuthState()
    try:
        kept.load(state.scan(auth.BUCKET), state.scan(auth.USERS_BUCKET), state.scan(auth.ROLES_BUCKET))
    except (struct.error, ValueError, DecodeError) as error:
        problems.add("auth", "users and roles", f"cannot be read: {error}")
        return
    report.auth = kept.summary()
    for fault in kept.faults():
        problems.add("auth", "users and roles", fault)


def _ids(ids: Iterable[int]) -> str:
    return ", ".join(f"{member:x}" for member in ids) or "none"


def _check_fit(contents: LogContents, stores: Stores, report: CheckReport, problems: Problems) -> None:
    """The log must continue from the applied index without a gap, and have the same term for that entry."""
    applied = stores.state.get(meta.BUCKET, meta.APPLIED_KEY)
    index, term = meta.decode_applied(applied) if applied is not None and len(applied) == 16 else (0, 0)
    last = report.log_last
    if report.cluster_id == 0 and not (report.log_last or contents.hard_state.term):
        text = (
            "both are missing or empty: no member has written anything here yet, or its files have been removed; put "
            "both back, or restore a snapshot into a new directory"
        )
        problems.add("fit", "log and state", text)
    elif report.cluster_id == 0:
        problems.add("fit", "state store", "is empty, but the log is not: restore the state that belongs to the log")
    elif not contents.start_index <= index <= last:
        text = f"the state has applied entry {index}, but the log holds {contents.start_index + 1} to {last}"
        problems.add("fit", f"entry {index}", text)
    else:
        known = contents.start_term if index == contents.start_index else _term_at(contents, index)
        if known != term:
            problems.add("fit", f"entry {index}", f"has term {known} in the log, but was applied with term {term}")


def _term_at(contents: LogContents, index: int) -> int:
    return contents.entries[index - contents.start_index - 1].term


def _replay(contents: LogContents, stores: Stores, report: CheckReport, problems: Problems) -> None:
    """Apply the rest of the log to the state in memory, as startup would.

    A single member has committed its whole log. Otherwise only entries known to be committed are applied.
    """
    machine = Machine(stores.state, VALUE_CACHE_BYTES, load_values=False)
    try:
        for _ in machine.load_slices():
            pass
        last = contents.hard_state.commit if report.members > 1 else report.log_last
        for entry in contents.entries[machine.applied_index - contents.start_index :]:
            if entry.index > last or entry.kind is EntryKind.CONFIG:
                break
            machine.apply(entry.index, entry.term, entry.data, answered=False)
    except (AssertionError, EntryError) as error:
        place = f"entry {machine.applied_index + 1}"
        problems.add("replay", place, f"the log cannot be applied to the state: {error}")
    report.revision = machine.store.revision


__all__ = ["CheckReport", "HistoryCheck", "Problem", "Problems", "check_data_dir", "check_log"]
