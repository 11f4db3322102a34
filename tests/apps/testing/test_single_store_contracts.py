"""The suites for a state store or a log alone detect faults after a kill and on a full disk."""

from contextlib import suppress
from unittest import SkipTest

import pytest

import trimaran_memory
import trimaran_sqlite
from trimaran.hooks.storage import StorageError, StorageOptions, StoreSize
from trimaran_testing import LogStoreContract, StateStoreContract
from trimaran_testing.storage import batch_of

KILL = "test_kill_leaves_a_prefix_of_the_batches"
FULL = "test_state_store_on_a_full_disk_raises_and_stays_consistent"
LOG_KILL = "test_appended_entries_survive_a_kill"
LOG_FULL = "test_log_on_a_full_disk_raises_and_keeps_acknowledged_entries"


class Correct:
    def __init__(self, inner):
        self.inner = inner

    def __getattr__(self, name):
        return getattr(self.inner, name)


class SavesRecordsOnlyAtClose(Correct):
    def __init__(self, inner):
        super().__init__(inner)
        self.pending = []

    def commit(self, batch):
        self.pending.append(batch)
        self.inner.commit(batch_of(pairs=batch.pairs))

    def close(self):
        for batch in self.pending:
            self.inner.commit(batch)
        self.inner.close()


class IgnoresWriteErrors(Correct):
    def commit(self, batch):
        with suppress(StorageError):
            self.inner.commit(batch)

    def sync(self):
        with suppress(StorageError):
            self.inner.sync()

    def append(self, entries, hard_state):
        with suppress(StorageError, ValueError):
            self.inner.append(entries, hard_state)


def suite_for(test, plugin, wrap=Correct, options=lambda _path: None):
    is_state = test in (KILL, FULL)

    class Suite(StateStoreContract if is_state else LogStoreContract):
        kills = 2

        def open(self, path):
            return wrap((plugin.open_state if is_state else plugin.open_log)(StorageOptions(path, options(path))))

    return Suite()


@pytest.mark.parametrize("test", [KILL, FULL, LOG_KILL, LOG_FULL])
def test_correct_store_passes(test, tmp_path):
    try:
        getattr(suite_for(test, trimaran_sqlite.trimaran_storage()), test)(tmp_path)
    except SkipTest as skipped:
        pytest.fail(f"a persistent store was skipped: {skipped}")


@pytest.mark.parametrize(
    ("test", "fault", "message"),
    [
        (KILL, SavesRecordsOnlyAtClose, "the state that has applied"),
        (FULL, IgnoresWriteErrors, "was committed before a clean exit"),
        (LOG_FULL, IgnoresWriteErrors, "acknowledged entries survived"),
    ],
)
def test_faulty_store_fails(test, fault, message, tmp_path):
    with pytest.raises((AssertionError, SkipTest), match=message):
        getattr(suite_for(test, trimaran_sqlite.trimaran_storage(), fault), test)(tmp_path)


@pytest.mark.parametrize("test", [KILL, FULL, LOG_KILL, LOG_FULL])
def test_store_in_memory_is_skipped_without_on_disk(test, tmp_path):
    disks = {}

    def options(path):
        return trimaran_memory.MemoryOptions(disks.setdefault(path, trimaran_memory.MemoryDisk()))

    with pytest.raises(SkipTest, match="ends with its process"):
        getattr(suite_for(test, trimaran_memory.trimaran_storage(), options=options), test)(tmp_path)


class NeverCountsLess(Correct):
    in_use = 0

    def size(self):
        size = self.inner.size()
        self.in_use = max(self.in_use, size.in_use)
        return StoreSize(size.total, self.in_use)


class CountsLessAfterDefragmentation(NeverCountsLess):
    def defragment(self):
        self.inner.defragment()
        self.in_use = 0


def test_dropped_records_may_count_until_a_defragmentation(tmp_path_factory):
    def run(wrap):
        suite = suite_for(KILL, trimaran_sqlite.trimaran_storage(), wrap)
        suite.test_defragmentation_keeps_the_content_and_frees_space(tmp_path_factory.mktemp("sizes"))

    run(CountsLessAfterDefragmentation)
    with pytest.raises(AssertionError, match="over its quota"):
        run(NeverCountsLess)
