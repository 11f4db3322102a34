"""The contract tests for storage plugins, as pytest classes to subclass.

Define how to open the two stores in a directory, and pytest collects the tests:

    class TestMyStorage(StorageContract):
        def open(self, path: Path) -> Stores:
            return Stores(MyLog(path), MyState(path))

`open` is called again on the same path after both stores were closed, and must then find the written data. If a plugin
has only a log or only a state store, combine it with another plugin's, as a member would; or subclass
`LogStoreContract` or `StateStoreContract`. Every failure also shows the promise that was broken.

Data that a killed process wrote stays in the operating system, so only the power failure tests check that a store syncs.
Source: the docstrings in hooks/storage.py are the contract. Nothing here imports pytest.
"""

from __future__ import annotations

import random
import select
from abc import abstractmethod
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from hashlib import sha256
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, ClassVar, NamedTuple
from unittest import SkipTest

from trimaran.disk.directory_id import new_directory_id
from trimaran.disk.listing import matching
from trimaran.file_status import exists, is_file
from trimaran.hooks import storage as seam
from trimaran.hooks.loader import Plugins, make_options
from trimaran.hooks.storage import LogStore, StateStore, StorageError, StorageLockedError, StorageOptions
from trimaran.hooks.wrapper import Wrapper
from trimaran.mvcc.batch import WriteBatch
from trimaran.order import Entry, HardState
from trimaran_testing.forked import Forked, refuse_growth
from trimaran_testing.promises import equal, fail, promised
from trimaran_testing.spawned import spawned
from trimaran_testing.storage_log import LogStoreTests, entry, run_of
from trimaran_testing.storage_state import StateStoreTests, batch_of, content_of, record, tombstone

__all__ = [
    "LogStoreContract",
    "StateStoreContract",
    "StorageContract",
    "Stores",
    "batch_of",
    "content_of",
    "entry",
    "open_wrapped",
    "options_for",
    "record",
    "run_of",
    "tombstone",
]

#: The minimum and maximum number of reports from a process before it is killed.
_REPORTS_MIN, _REPORTS_MAX = 3, 120
#: The log is compacted this far behind its end, at this interval; then the state is synced.
_KEPT_ENTRIES = 30
_COMPACT_EVERY = 20
#: The size of a slow write, and the window in which the writer is killed.
_LONG_BYTES = 1 << 20
_LONG_S = 0.03
_SYNC_EVERY = 7
#: Each batch drops the records that are this many batches old; its pairs use this number of keys in turn.
_KEPT_BATCHES = 5
_KEYS = 10
#: The number of writes tried on a full disk. One that still succeeds had enough space.
_WRITES_MAX = 60
#: Incompressible. If a directory is smaller than half of it after a write, the store is on a server.
_PROBE = random.Random(0).randbytes(100_000)  # noqa: S311 -- replayable


class _Crashes:
    """Helpers for the tests that use child processes."""

    on_disk: ClassVar[bool | None] = None
    kills: ClassVar[int] = 6

    def _check_on_disk(self, path: Path) -> None:
        if self.on_disk is None:
            # The probe has its own directory, because the tests expect theirs to be empty.
            with TemporaryDirectory(dir=path.parent) as probe:
                if not self._outlives_its_process(Path(probe)):
                    raise SkipTest("this store's data ends with its process (if that is a bug, set on_disk=True)")
        elif not self.on_disk:
            raise SkipTest("this storage is not persistent (on_disk=False)")

    @abstractmethod
    def _outlives_its_process(self, path: Path) -> bool: ...

    def _expect_lock(
        self, path: Path, fill: Callable[[Path], LogStore | StateStore], read: Callable[[Path], object]
    ) -> None:
        self._check_on_disk(path)
        with closing(fill(path)):
            if sum(each.stat().st_size for each in matching(path, "**/*") if is_file(each)) > len(_PROBE) // 2:
                raise SkipTest("the store has its files in the data directory, which the kernel locks")
            with spawned(self, partial(_try_to_read, read, path)) as child:
                equal(child.rest(), ["locked"], "the result in a second process while the first has the store open")

    def _until_killed(self, child: Forked, chance: random.Random) -> tuple[int, int]:
        """The highest numbers that the child reported as done and as synced, up to its end."""
        for _ in range(chance.randint(_REPORTS_MIN, _REPORTS_MAX)):
            child.read_line()
        child.kill()
        reported = [line.split() for line in child.rest()]
        return _greatest(reported, "done"), _greatest(reported, "synced")


class _LogCrashTests(_Crashes, LogStoreTests):
    """Kills and full disks, for a log."""

    def _write_entry(self, path: Path, _emit: Callable[[str], None]) -> None:
        with closing(self._loaded(path)[0]) as log:
            log.append([entry(1)], None)

    def _outlives_its_process(self, path: Path) -> bool:
        with spawned(self, partial(self._write_entry, path)) as child:
            child.rest()
        log, contents = self._loaded(path)
        log.close()
        return bool(contents.entries)

    @promised(seam, "A store on a server keeps a second process out by a lock there")
    def test_log_on_a_server_locks_out_a_second_process(self, tmp_path: Path) -> None:
        def fill(path: Path) -> LogStore:
            log, _ = self._loaded(path)
            log.append([entry(1, data=_PROBE)], None)
            return log

        self._expect_lock(tmp_path, fill, self._loaded)

    @promised(seam.LogStore.append, "on return both survive a power failure, or StorageError is raised")
    def test_appended_entries_survive_a_kill(self, tmp_path: Path) -> None:
        """`kill -9` at a random moment; the next process continues with the data it finds."""
        self._check_on_disk(tmp_path)
        chance = random.Random(1)  # noqa: S311 -- replayable
        last = start = 0
        for _ in range(self.kills):
            with spawned(self, partial(self._append_forever, tmp_path)) as child:
                appended, cut = self._until_killed(child, chance)
            log, contents = self._loaded(tmp_path)
            log.close()
            last, start = max(last, appended), max(start, cut)
            found = contents.start_index + len(contents.entries)
            if not (contents.start_index >= start and last <= found <= last + 1):
                fail(
                    f"the log contains ({contents.start_index}, {found}], but ({start}, {last}] was reported as durable"
                )
            equal(contents.entries, run_of(contents.start_index + 1, found), "entries after a kill")
            equal(contents.hard_state, HardState(1, 2, max(0, found - 1)), "hard state after a kill")
            last = found

    def _append_forever(self, path: Path, emit: Callable[[str], None]) -> None:
        log, contents = self._loaded(path)
        index, start = contents.start_index + len(contents.entries), contents.start_index
        emit("ready")
        while True:
            index += 1
            log.append([entry(index)], HardState(1, 2, index - 1))
            emit(f"done {index}")
            if index % _COMPACT_EVERY == 0 and index - _KEPT_ENTRIES > start:
                start = index - _KEPT_ENTRIES
                log.compact(start, 1)
                emit(f"synced {start}")

    @promised(seam.LogStore.load, "Nothing that an earlier process has begun may arrive later")
    def test_unfinished_write_of_a_killed_process_does_not_appear_later(self, tmp_path: Path) -> None:
        """Each process is killed during a long write, and the next one continues immediately."""
        self._check_on_disk(tmp_path)
        chance = random.Random(3)  # noqa: S311 -- replayable
        kept: list[Entry] = []
        for term in range(1, 2 * self.kills, 2):
            with spawned(self, partial(self._append_long, tmp_path, term)) as child:
                child.read_line()
                select.select([], [], [], chance.random() * _LONG_S)
                child.kill()
            log, contents = self._loaded(tmp_path)
            equal(
                _ids(contents.entries[: len(kept)]),
                _ids(kept),
                "entries of earlier processes, after another was killed",
            )
            if len(contents.entries) > len(kept) + 1:
                fail(f"{len(contents.entries)} entries, but only {len(kept)} existed and one more was in progress")
            kept = [*contents.entries, entry(len(contents.entries) + 1, term + 1)]
            log.append(kept[-1:], HardState(term + 1, 1, 0))
            log.close()
        log, contents = self._loaded(tmp_path)
        log.close()
        equal(_ids(contents.entries), _ids(kept), "entries after the last process")

    def _append_long(self, path: Path, term: int, emit: Callable[[str], None]) -> None:
        log, contents = self._loaded(path)
        emit("appending")
        log.append([entry(len(contents.entries) + 1, term, bytes(_LONG_BYTES))], HardState(term, 1, 0))

    @promised(seam, "A method that cannot do its work raises `StorageError`")
    def test_log_on_a_full_disk_raises_and_keeps_acknowledged_entries(self, tmp_path: Path) -> None:
        self._check_on_disk(tmp_path)
        with spawned(self, partial(self._append_until_refused, tmp_path)) as child:
            reported = [line.split() for line in child.rest()]
        log, contents = self._loaded(tmp_path)
        found = len(contents.entries)
        done = _greatest(reported, "done")
        if not done <= found <= done + 1:
            fail(f"only {found} of {done} acknowledged entries survived: {reported[-2:]}")
        equal(contents.entries, run_of(1, found), "entries after the disk was full")
        log.append([entry(found + 1)], None)  # the disk is no longer full
        log.close()
        self._expect(tmp_path, run_of(1, found + 1), hard_state=contents.hard_state)

    def _append_until_refused(self, path: Path, emit: Callable[[str], None]) -> None:
        log, _ = self._loaded(path)
        numbers = iter(range(1, 1000))

        def append() -> int:
            number = next(numbers)
            log.append([entry(number)], HardState(1, 2, number - 1))
            return number

        _write_until_refused(path, append, log.close, emit)


class _StateCrashTests(_Crashes, StateStoreTests):
    """Kills and full disks, for a state store."""

    def _write_batch(self, path: Path, _emit: Callable[[str], None]) -> None:
        with closing(self._open_state(path)) as state:
            state.commit(_batch(1))
            state.sync()

    def _outlives_its_process(self, path: Path) -> bool:
        with spawned(self, partial(self._write_batch, path)) as child:
            child.rest()
        with closing(self._open_state(path)) as state:
            return state.get("meta", b"applied") is not None

    @promised(seam, "A store on a server keeps a second process out by a lock there")
    def test_state_on_a_server_locks_out_a_second_process(self, tmp_path: Path) -> None:
        def fill(path: Path) -> StateStore:
            state = self._open_state(path)
            state.commit(batch_of([], {"meta": {b"probe": _PROBE}}))
            state.sync()
            return state

        self._expect_lock(tmp_path, fill, self._read_probe)

    def _read_probe(self, path: Path) -> bytes | None:
        return self._open_state(path).get("meta", b"probe")

    @promised(seam.StateStore.commit, "after a crash no batch may be there without all earlier ones")
    def test_kill_leaves_a_prefix_of_the_batches(self, tmp_path: Path) -> None:
        self._check_on_disk(tmp_path)
        chance = random.Random(2)  # noqa: S311 -- replayable
        for _ in range(self.kills):
            with spawned(self, partial(self._commit_forever, tmp_path)) as child:
                committed, synced = self._until_killed(child, chance)
            state = self._open_state(tmp_path)
            found = int(state.get("meta", b"applied") or b"0")
            if not synced <= found <= committed + 1:
                fail(f"the state has applied {found}, but {synced} was synced and {committed} was the last committed")
            equal(content_of(state.snapshot()), _content_after(found), f"the state that has applied {found}")
            state.close()

    def _commit_forever(self, path: Path, emit: Callable[[str], None]) -> None:
        state = self._open_state(path)
        number = int(state.get("meta", b"applied") or b"0")
        state.sync()
        emit(f"synced {number}")
        while True:
            number += 1
            state.commit(_batch(number))
            emit(f"done {number}")
            if number % _SYNC_EVERY == 0:
                state.sync()
                emit(f"synced {number}")

    @promised(seam, "A method that cannot do its work raises `StorageError`")
    def test_state_store_on_a_full_disk_raises_and_stays_consistent(self, tmp_path: Path) -> None:
        self._check_on_disk(tmp_path)
        with spawned(self, partial(self._commit_until_refused, tmp_path)) as child:
            reported = [line.split() for line in child.rest()]
        state = self._open_state(tmp_path)
        found = int(state.get("meta", b"applied") or b"0")
        done = _greatest(reported, "done")
        if not done <= found <= done + 1:
            fail(f"the state has applied {found}, but {done} was committed before a clean exit: {reported[-2:]}")
        equal(content_of(state.snapshot()), _content_after(found), f"the state that has applied {found}")
        state.commit(_batch(found + 1))
        state.sync()
        equal(content_of(state.snapshot()), _content_after(found + 1), "the state after disk space was freed")
        state.close()

    def _commit_until_refused(self, path: Path, emit: Callable[[str], None]) -> None:
        state = self._open_state(path)
        numbers = iter(range(1, 1000))

        def commit() -> int:
            number = next(numbers)
            state.commit(_batch(number))
            state.sync()
            return number

        _write_until_refused(path, commit, state.close, emit)


class LogStoreContract(_LogCrashTests):
    """Subclass it with `open`, for a log without a state store. Paths are new directories.

    `on_disk` and `kills` are as in `StorageContract`. If `on_disk` is not set, the suite checks whether data outlives
    the process that wrote it.
    """

    @abstractmethod
    def open(self, path: Path) -> LogStore: ...

    def _open_log(self, path: Path) -> LogStore:
        return self.open(path)


class StateStoreContract(_StateCrashTests):
    """Subclass it with `open`, for a state store without a log. Paths are new directories.

    `on_disk` and `kills` are as in `StorageContract`. If `on_disk` is not set, the suite checks whether data outlives
    the process that wrote it.
    """

    @abstractmethod
    def open(self, path: Path) -> StateStore: ...

    def _open_state(self, path: Path) -> StateStore:
        return self.open(path)


class Stores(NamedTuple):
    """The two stores of one directory, just opened: nothing was written, and `load` was not called."""

    log: LogStore
    state: StateStore

    def close(self) -> None:
        self.log.close()
        self.state.close()


def options_for(path: Path, options: Any = None) -> StorageOptions:
    """What a member would give a backend in this directory. The same path always has the same `directory_id`."""
    return StorageOptions(path, options, new_directory_id(sha256(bytes(path)).hexdigest()))


def open_wrapped(wrapper: Wrapper, path: Path, storage: str = "sqlite") -> Stores:
    """The stores of an installed storage plugin, with its default options, behind `wrapper`."""
    state_plugin = Plugins().storage(storage)
    log_plugin = Plugins().storage(state_plugin.default_log or storage)
    if state_plugin.open_state is None or log_plugin.open_log is None:
        raise ValueError(f"storage plugin {storage!r} does not provide both a log and a state store")
    state = wrapper.wrap_state(state_plugin.open_state(options_for(path, make_options(state_plugin, {}))))
    return Stores(wrapper.wrap_log(log_plugin.open_log(options_for(path, make_options(log_plugin, {})))), state)


class StorageContract(_LogCrashTests, _StateCrashTests):
    """Subclass it with `open`. Paths are new directories.

    Attributes:
        on_disk: False for a plugin that is not persistent; then no processes are killed.
        kills: the number of processes that are killed while they write.
    """

    on_disk: ClassVar[bool | None] = True
    kills: ClassVar[int] = 6

    @abstractmethod
    def open(self, path: Path) -> Stores: ...

    def _open_log(self, path: Path) -> LogStore:
        stores = self.open(path)
        stores.state.close()  # opening and closing must not change anything either
        return stores.log

    def _open_state(self, path: Path) -> StateStore:
        stores = self.open(path)
        stores.log.close()
        return stores.state

    # --- the two together

    @promised(seam, "It has two parts over one data directory, provided by one plugin or by two")
    def test_log_and_state_in_one_directory_are_independent(self, tmp_path: Path) -> None:
        stores = self.open(tmp_path)
        stores.log.load()
        for number in range(1, 20):
            stores.log.append([entry(number)], HardState(1, 2, number - 1))
            stores.state.commit(batch_of([record(number)], {"meta": {b"applied": b"%d" % number}}))
        stores.state.install({"meta": [(b"applied", b"19")]}, [record(19)])
        stores.log.compact(10, 1)
        stores.state.defragment()
        stores.close()
        stores = self.open(tmp_path)
        equal(stores.log.load().entries, run_of(11, 19), "the log's entries")
        equal(content_of(stores.state.snapshot()), ({"meta": [(b"applied", b"19")]}, [record(19)]), "the state")
        stores.close()

    # --- two processes

    @promised(seam, "A store on a server keeps a second process out by a lock there")
    def test_store_on_a_server_locks_out_a_second_process(self, tmp_path: Path) -> None:
        """For file-based stores, the kernel takes the lock."""
        self._check_on_disk(tmp_path)
        stores = self.open(tmp_path)
        stores.log.load()
        stores.log.append([entry(1)], None)
        stores.state.commit(_batch(1))
        if any(is_file(path) for path in matching(tmp_path, "**/*")):
            stores.close()
            raise SkipTest("the store has its files in the data directory")
        with closing(stores), spawned(self, partial(_try_to_read, self._load_both, tmp_path)) as child:
            reported = child.rest()
        equal(reported, ["locked"], "the result in a second process while the first has the stores open")

    def _load_both(self, path: Path) -> None:
        self.open(path).log.load()

    # --- damage

    @promised(seam.StorageCorruptError, "Stored data has a wrong checksum or violates an invariant.")
    def test_truncated_files_raise_only_storage_errors(self, tmp_path: Path) -> None:
        """Each file in turn loses its second half, or everything.

        What remains may or may not be readable, but must not crash the process.
        """
        self._check_on_disk(tmp_path)
        stores = self.open(tmp_path)
        stores.log.load()
        for number in range(1, 40):
            stores.log.append([entry(number, data=bytes(3000))], HardState(1, 2, number - 1))
            stores.state.commit(_batch(number))
        stores.state.sync()
        stores.close()
        intact = {each: each.read_bytes() for each in matching(tmp_path, "**/*") if is_file(each)}
        for path, whole in intact.items():
            for left in (len(whole) // 2, 0):
                path.write_bytes(whole[:left])
                self._expect_no_crash(
                    tmp_path, f"{path.relative_to(tmp_path)} truncated to {left} bytes of {len(whole)}"
                )
                _put_back(tmp_path, intact)
        self._expect(tmp_path, [entry(n, data=bytes(3000)) for n in range(1, 40)], hard_state=HardState(1, 2, 38))

    def _expect_no_crash(self, path: Path, damage: str) -> None:
        with spawned(self, partial(self._read_all, path)) as child:
            reported = child.rest()
            code = child.wait()
        if not reported or code:
            fail(f"{damage}: reading it terminated the process with code {code}, but it must raise StorageError")

    def _read_all(self, path: Path, emit: Callable[[str], None]) -> None:
        """Read both stores. A StorageError is correct, and so is success: SQLite accepts an empty file."""
        try:
            stores = self.open(path)
            stores.log.load()
            stores.state.revisions((0, 0), 1000)
            stores.state.scan("meta")
            stores.close()
        except StorageError as error:
            emit(f"refused {str(error)[:200]!r}")
            return
        emit("read")


def _put_back(directory: Path, files: dict[Path, bytes]) -> None:
    """Leave exactly these files. Opening a state may have run its library's recovery, which changes others too."""
    for added in {each for each in matching(directory, "**/*") if is_file(each)} - files.keys():
        added.unlink()
    for path, content in files.items():
        if not exists(path) or path.read_bytes() != content:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)


def _try_to_read(read: Callable[[Path], object], path: Path, emit: Callable[[str], None]) -> None:
    try:
        read(path)
    except StorageLockedError:
        emit("locked")
    else:
        emit("opened")


def _write_until_refused(
    path: Path, write: Callable[[], int], close: Callable[[], None], emit: Callable[[str], None]
) -> None:
    """Write with plenty of space, then with little, then with none, and finally close the store."""
    try:
        for _ in range(_WRITES_MAX // 3):
            emit(f"done {write()}")
        largest = max((each.stat().st_size for each in matching(path, "**/*") if is_file(each)), default=0)
        for limit in (largest + 10_000, 0):
            refuse_growth(limit)
            for _ in range(_WRITES_MAX):
                emit(f"done {write()}")
    except StorageError as error:
        emit(f"refused {str(error)[:200]!r}")
    close()
    emit("closed")


def _batch(number: int) -> WriteBatch:
    text = b"%d" % number
    dropped = [(number - _KEPT_BATCHES, sub) for sub in range(2)] if number > _KEPT_BATCHES else []
    return batch_of(
        [record(number, sub) for sub in range(2)],
        {"meta": {b"applied": text}, "k": {b"%d" % (number % _KEYS): text}},
        dropped,
    )


def _content_after(number: int) -> object:
    """The result of `content_of` after `_batch` of 1 to `number` were committed."""
    if not number:
        return {}, []
    kept = range(max(1, number - _KEPT_BATCHES + 1), number + 1)
    last = {b"%d" % (n % _KEYS): b"%d" % n for n in range(max(1, number - _KEYS + 1), number + 1)}
    pairs = {"k": sorted(last.items()), "meta": [(b"applied", b"%d" % number)]}
    return pairs, [record(main, sub) for main in kept for sub in range(2)]


def _greatest(reported: list[list[str]], word: str) -> int:
    return max((int(words[1]) for words in reported if words[0] == word), default=0)


def _ids(entries: Sequence[Entry]) -> list[tuple[int, int]]:
    """Indices and terms: the data may be long."""
    return [(each.index, each.term) for each in entries]
