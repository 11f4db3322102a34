"""The contract tests for logs. They compare the log with an in-memory model.

Source: the docstrings in hooks/storage.py are the contract.
"""

from __future__ import annotations

import random
import shutil
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import ClassVar
from unittest import SkipTest

from trimaran.disk.listing import matching
from trimaran.file_status import is_file
from trimaran.hooks import storage as seam
from trimaran.hooks.storage import LogContents, LogStore, StorageCorruptError
from trimaran.order import Entry, EntryKind, HardState
from trimaran_testing.damage import damage_copies, pieces_of, pieces_written
from trimaran_testing.power import PowerCut
from trimaran_testing.promises import equal, fail, promised

#: A member ID with its highest bit set, because IDs are unsigned 64-bit numbers.
_MEMBER = 0x8E9E05C52164694D
#: The damage test appends this many entries of this size, and damages the one in the middle.
_DAMAGE_ENTRIES, _DAMAGE_ENTRY_BYTES = 21, 1000


def _refused(call: Callable[[], object], what: str) -> None:
    try:
        call()
    except ValueError:
        return
    fail(f"{what} was accepted, but must raise ValueError")


def entry(index: int, term: int = 1, data: bytes | None = None, kind: EntryKind = EntryKind.NORMAL) -> Entry:
    """An entry whose payload identifies it."""
    return Entry(term, index, kind, b"entry %d of term %d" % (index, term) if data is None else data)


def run_of(first: int, last: int, term: int = 1) -> list[Entry]:
    """Entries [first, last]."""
    return [entry(index, term) for index in range(first, last + 1)]


def files_below(path: Path) -> dict[str, bytes | None]:
    """Everything below a directory, with the content of each file."""
    found = matching(path, "**/*")
    return {str(each.relative_to(path)): each.read_bytes() if is_file(each) else None for each in found}


def files_open_below(path: Path) -> list[str]:
    """The files of a directory that this process has open. Linux only; empty elsewhere."""
    found = []
    for descriptor in matching(Path("/proc/self/fd"), "*"):
        try:
            target = descriptor.readlink()
        except OSError:
            continue  # the descriptor that listed the directory
        if target.is_relative_to(path):
            found.append(str(target.relative_to(path)))
    return sorted(found)


def on_another_thread(call: Callable[[], object]) -> None:
    """Run `call` on another thread, wait for it, and raise its exception here."""
    with ThreadPoolExecutor(1) as threads:
        threads.submit(call).result()


class LogStoreTests(ABC):
    """The tests. Subclass LogStoreContract or StorageContract (trimaran_testing.storage)."""

    #: The number of seeds for the random test, each in its own directory.
    random_runs: ClassVar[int] = 12

    @abstractmethod
    def _open_log(self, path: Path) -> LogStore: ...

    def _loaded(self, path: Path) -> tuple[LogStore, LogContents]:
        log = self._open_log(path)
        return log, log.load()

    def _expect(
        self,
        path: Path,
        entries: Sequence[Entry],
        *,
        start: tuple[int, int] = (0, 0),
        hard_state: HardState = HardState(),  # noqa: B008 -- an immutable value
    ) -> None:
        """Open, compare everything, close."""
        log, contents = self._loaded(path)
        log.close()
        equal((contents.start_index, contents.start_term), start, "start of the log after reopening")
        equal(contents.hard_state, hard_state, "hard state after reopening")
        equal(contents.entries, list(entries), "entries after reopening")

    @promised(LogContents, "0, 0 for a log that was never compacted")
    def test_a_new_log_is_empty(self, tmp_path: Path) -> None:
        log, contents = self._loaded(tmp_path)
        log.close()
        equal(contents, LogContents(HardState(), 0, 0, []), "a new log")
        self._expect(tmp_path, [])

    @promised(LogStore.append, "Make entries and hard state durable in one step")
    def test_appended_entries_survive_reopening(self, tmp_path: Path) -> None:
        log, _ = self._loaded(tmp_path)
        log.append(run_of(1, 3), None)
        log.append([entry(4, 2, b""), entry(5, 2, b"change", EntryKind.CONFIG)], HardState(2, _MEMBER, 3))
        log.append([], None)
        log.close()
        expected = [*run_of(1, 3), entry(4, 2, b""), entry(5, 2, b"change", EntryKind.CONFIG)]
        self._expect(tmp_path, expected, hard_state=HardState(2, _MEMBER, 3))
        log, contents = self._loaded(tmp_path)
        log.close()
        if not isinstance(contents.hard_state, HardState):
            fail(f"the hard state was returned as {type(contents.hard_state).__name__}")
        if not all(isinstance(loaded.kind, EntryKind) for loaded in contents.entries):
            fail("an entry's kind was not returned as an EntryKind")

    @promised(LogStore.append, "Either argument may be missing (an empty sequence, None).")
    def test_entries_and_hard_state_can_be_written_separately(self, tmp_path: Path) -> None:
        log, _ = self._loaded(tmp_path)
        log.append([], HardState(7, (1 << 64) - 1, 0))
        log.append(run_of(1, 2, term=7), None)
        log.close()
        self._expect(tmp_path, run_of(1, 2, term=7), hard_state=HardState(7, (1 << 64) - 1, 0))

    @promised(
        LogStore.append,
        "If the first one's index is already in the log, the log is first truncated from that index on.",
    )
    def test_an_append_replaces_the_log_from_its_first_index_on(self, tmp_path: Path) -> None:
        log, _ = self._loaded(tmp_path)
        log.append(run_of(1, 10), None)
        log.append(run_of(6, 7, term=2), HardState(2, 0, 5))
        log.append(run_of(8, 8, term=2), None)
        log.append(run_of(2, 2, term=3), None)
        log.close()
        self._expect(tmp_path, [entry(1), entry(2, 3)], hard_state=HardState(2, 0, 5))

    @promised(
        LogStore.append,
        "If the first one's index is already in the log, the log is first truncated from that index on.",
    )
    def test_the_whole_log_can_be_replaced(self, tmp_path: Path) -> None:
        log, _ = self._loaded(tmp_path)
        log.append(run_of(1, 4), None)
        log.append(run_of(1, 2, term=5), None)
        log.close()
        self._expect(tmp_path, run_of(1, 2, term=5))

    @promised(LogStore.append, "on return both survive a power failure, or StorageError is raised")
    def test_appends_continue_after_reopening(self, tmp_path: Path) -> None:
        for first in range(1, 10, 3):
            log, contents = self._loaded(tmp_path)
            equal(contents.entries, run_of(1, first - 1), "entries so far")
            log.append(run_of(first, first + 2), HardState(1, 2, first))
            log.close()
        self._expect(tmp_path, run_of(1, 9), hard_state=HardState(1, 2, 7))

    @promised(LogStore.compact, "Drop entries up to and including `index`, whose term is `term`.")
    def test_compaction_drops_the_entries_up_to_its_index(self, tmp_path: Path) -> None:
        log, _ = self._loaded(tmp_path)
        log.append([*run_of(1, 5), *run_of(6, 9, term=3)], HardState(3, 1, 8))
        log.compact(6, 3)
        log.append(run_of(10, 11, term=3), None)
        log.close()
        self._expect(tmp_path, run_of(7, 11, term=3), start=(6, 3), hard_state=HardState(3, 1, 8))

    @promised(LogContents, "`start_index` and `start_term` are those of the last compacted entry")
    def test_fully_compacted_log_continues_at_the_next_index(self, tmp_path: Path) -> None:
        log, _ = self._loaded(tmp_path)
        log.append(run_of(1, 5), HardState(1, 1, 5))
        log.compact(5, 1)
        log.close()
        self._expect(tmp_path, [], start=(5, 1), hard_state=HardState(1, 1, 5))
        log, _ = self._loaded(tmp_path)
        log.append(run_of(6, 6, term=2), None)
        log.close()
        self._expect(tmp_path, run_of(6, 6, term=2), start=(5, 1), hard_state=HardState(1, 1, 5))

    @promised(LogStore.compact, "An index before the start has no effect")
    def test_compaction_before_the_start_changes_nothing(self, tmp_path: Path) -> None:
        log, _ = self._loaded(tmp_path)
        log.append(run_of(1, 9), None)
        log.compact(6, 1)
        log.compact(6, 1)
        log.compact(3, 1)
        log.close()
        self._expect(tmp_path, run_of(7, 9), start=(6, 1))

    @promised(
        LogStore.append,
        "If the first one's index is already in the log, the log is first truncated from that index on.",
    )
    def test_log_can_be_truncated_directly_after_its_start(self, tmp_path: Path) -> None:
        log, _ = self._loaded(tmp_path)
        log.append(run_of(1, 9), None)
        log.compact(4, 1)
        log.append(run_of(5, 6, term=2), None)
        log.close()
        self._expect(tmp_path, run_of(5, 6, term=2), start=(4, 1))

    @promised(LogStore.reset, "Drop every entry and restart after (index, term)")
    def test_reset_restarts_the_log_after_a_snapshot(self, tmp_path: Path) -> None:
        log, _ = self._loaded(tmp_path)
        log.append(run_of(1, 9), HardState(1, 1, 2))
        log.reset(100, 8, HardState(9, _MEMBER, 100))
        log.close()
        self._expect(tmp_path, [], start=(100, 8), hard_state=HardState(9, _MEMBER, 100))
        log, _ = self._loaded(tmp_path)
        log.append(run_of(101, 102, term=9), None)
        log.reset(101, 9, HardState(9, _MEMBER, 101))
        log.append(run_of(102, 103, term=9), HardState(9, _MEMBER, 102))
        log.close()
        expected = run_of(102, 103, term=9)
        self._expect(tmp_path, expected, start=(101, 9), hard_state=HardState(9, _MEMBER, 102))

    @promised(
        LogStore.append,
        "Raises ValueError, with nothing changed, if this would leave a gap or write compacted entries.",
    )
    def test_an_append_that_would_leave_a_gap_is_refused(self, tmp_path: Path) -> None:
        log, _ = self._loaded(tmp_path)
        log.append(run_of(1, 5), None)
        log.compact(2, 1)
        _refused(lambda: log.append(run_of(7, 7), HardState(9, 9, 9)), "an append past the end of the log")
        _refused(lambda: log.append(run_of(2, 2), HardState(9, 9, 9)), "an append of a compacted index")
        _refused(lambda: log.append([entry(6), entry(8)], None), "an append with a gap inside")
        _refused(lambda: log.compact(6, 1), "a compaction past the end of the log")
        log.append(run_of(6, 6), None)
        log.close()
        self._expect(tmp_path, run_of(3, 6), start=(2, 1))

    @promised(LogStore.append, "on return both survive a power failure, or StorageError is raised")
    def test_large_entries_are_read_back_intact(self, tmp_path: Path) -> None:
        large = [
            entry(1, data=bytes(range(256)) * 8000),
            entry(2, data=b"\0" * 300_000),
            entry(3, data=b"\xff" * 70_001),
        ]
        log, _ = self._loaded(tmp_path)
        log.append(large[:1], None)
        log.append(large[1:], HardState(1, 1, 1))
        log.append(run_of(4, 4), None)
        log.close()
        self._expect(tmp_path, [*large, entry(4)], hard_state=HardState(1, 1, 1))

    @promised(LogStore.append, "on return both survive a power failure, or StorageError is raised")
    def test_appended_entries_survive_a_power_cut(self, tmp_path: Path) -> None:
        """After each step, the log is opened from what would be on the disk if the power failed then."""
        live = tmp_path / "live"
        live.mkdir()
        power = PowerCut(live)
        with closing(self._loaded(live)[0]) as log:
            for last in range(1, 13):
                log.append(run_of(last, last, term=last), HardState(last, _MEMBER, last - 1))
                power.look()
                expected = [entry(index, index) for index in range(1, last + 1)]
                self._expect_after_cut(power, tmp_path / str(last), expected, HardState(last, _MEMBER, last - 1))
            log.append([entry(5, 20, bytes(100_000))], None)
            power.look()
            expected = [*(entry(index, index) for index in range(1, 5)), entry(5, 20, bytes(100_000))]
            self._expect_after_cut(power, tmp_path / "replaced", expected, HardState(12, _MEMBER, 11))

    @promised(LogStore.reset, "Durable on return.")
    def test_a_reset_survives_a_power_cut(self, tmp_path: Path) -> None:
        live = tmp_path / "live"
        live.mkdir()
        power = PowerCut(live)
        with closing(self._loaded(live)[0]) as log:
            log.append(run_of(1, 9), HardState(1, 1, 8))
            power.look()
            log.reset(100, 7, HardState(7, _MEMBER, 100))
            power.look()
            self._expect_after_cut(power, tmp_path / "left", [], HardState(7, _MEMBER, 100))

    def _expect_after_cut(self, power: PowerCut, path: Path, entries: Sequence[Entry], hard_state: HardState) -> None:
        log, contents = self._loaded(power.leave(path))
        log.close()
        equal(contents.entries, entries, "entries after a power cut")
        equal(contents.hard_state, hard_state, "hard state after a power cut")

    @promised(LogStore.load, "an invalid record before valid ones is corruption")
    def test_damaged_entry_is_reported_or_recovered(self, tmp_path: Path) -> None:
        live = tmp_path / "live"
        self._expect_damage_noticed(live, *self._fill_for_damage(live))

    @promised(LogStore.load, "an invalid record before valid ones is corruption")
    def test_damaged_entry_is_reported_or_recovered_after_a_crash(self, tmp_path: Path) -> None:
        """A library's recovery may stop at the first invalid record of its own journal, and drop the rest."""
        crashed = tmp_path / "crashed"
        self._expect_damage_noticed(crashed, *self._fill_for_damage(tmp_path / "live", crashed))

    def _fill_for_damage(self, path: Path, crashed: Path | None = None) -> tuple[LogContents, list[bytes]]:
        """Append entries separately, and copy the open log to `crashed`. Also returns what the middle append wrote."""
        chance = random.Random(4)  # noqa: S311 -- replayable
        entries = [entry(n, n, chance.randbytes(_DAMAGE_ENTRY_BYTES)) for n in range(1, _DAMAGE_ENTRIES + 1)]
        path.mkdir()
        with closing(self._loaded(path)[0]) as log:
            for each in entries:
                before = files_below(path) if each is entries[len(entries) // 2] else None
                hard_state = HardState(each.term, _MEMBER, each.index - 1)
                log.append([each], hard_state)
                if before is not None:
                    written = pieces_written(before, files_below(path))
            if crashed:
                shutil.copytree(path, crashed)
        return LogContents(hard_state, 0, 0, entries), written

    def _expect_damage_noticed(self, path: Path, expected: LogContents, written: Sequence[bytes]) -> None:
        middle = expected.entries[len(expected.entries) // 2]
        files = damage_copies(path, pieces_of(middle.data)) or damage_copies(path, written)
        if not files:
            raise SkipTest("the log's entries were not found in files of the data directory")
        try:
            with closing(self._open_log(path)) as log:
                contents = log.load()
        except StorageCorruptError:
            return
        what = f"entry {middle.index} was damaged in {', '.join(files)}, and load raised no StorageCorruptError"
        if lost := [each.index for each in expected.entries if each not in contents.entries]:
            fail(f"{what}, but lost or changed {len(lost)} of {len(expected.entries)} entries: {lost}")
        equal(contents, expected, f"{what}, but returned")

    @promised(seam, "A store is opened on one thread and used on others.")
    def test_a_log_can_be_used_on_any_thread(self, tmp_path: Path) -> None:
        log = self._open_log(tmp_path)
        on_another_thread(log.load)
        on_another_thread(lambda: log.append([entry(1)], None))
        log.append([entry(2)], HardState(1, 1, 1))
        on_another_thread(log.close)
        self._expect(tmp_path, run_of(1, 2), hard_state=HardState(1, 1, 1))

    @promised(HardState, "`vote` is a member's id: 64 bits, unsigned. Terms and indices are below 2^63.")
    def test_numbers_may_be_large(self, tmp_path: Path) -> None:
        log, _ = self._loaded(tmp_path)
        large = 2**63 - 1
        log.append([entry(1, large)], HardState(large, 2**64 - 1, large))
        log.close()
        self._expect(tmp_path, [entry(1, large)], hard_state=HardState(large, 2**64 - 1, large))

    @promised(LogStore.close, "Release all files without writing.")
    def test_a_closed_log_has_no_file_open(self, tmp_path: Path) -> None:
        log, _ = self._loaded(tmp_path)
        log.append(run_of(1, 9), HardState(1, 1, 8))
        log.compact(5, 1)
        log.close()
        equal(files_open_below(tmp_path), [], "files left open after the log was closed")

    @promised(
        seam,
        "opening a store, `load`, the short reads and `close` leave every file and name unchanged",
    )
    def test_loading_changes_nothing(self, tmp_path: Path) -> None:
        """Checked when empty, after a clean stop and after a crash: the member may yet reject the directory."""
        live, crashed = tmp_path / "live", tmp_path / "crashed"
        live.mkdir()
        self._expect_log_unchanged(live)
        log, _ = self._loaded(live)
        log.append(run_of(1, 9), HardState(1, 2, 3))
        log.compact(4, 1)
        shutil.copytree(live, crashed)
        log.close()
        self._expect_log_unchanged(live)
        self._expect_log_unchanged(crashed)

    def _expect_log_unchanged(self, path: Path) -> None:
        before = files_below(path)
        log, _ = self._loaded(path)
        log.close()
        equal(files_below(path), before, "files after a log was opened, loaded and closed")

    @promised(LogStore.close, "May be called twice.")
    def test_close_may_be_called_twice(self, tmp_path: Path) -> None:
        log, _ = self._loaded(tmp_path)
        log.close()
        log.close()

    @promised(LogContents, "`entries` are contiguous and start at `start_index + 1`.")
    def test_random_calls_match_a_list_model(self, tmp_path: Path) -> None:
        for seed in range(self.random_runs):
            _LogRun(self, tmp_path / str(seed), seed).play(60)


class _LogRun:
    """Random calls to a log, checked against an in-memory model. Sometimes reopens the log."""

    def __init__(self, contract: LogStoreTests, path: Path, seed: int) -> None:
        path.mkdir()
        self.random = random.Random(seed)  # noqa: S311 -- replayable choice, not secrecy
        self.contract, self.path, self.seed = contract, path, seed
        self.entries: list[Entry] = []
        self.start = (0, 0)
        self.hard_state = HardState()
        self.term = 1

    def play(self, steps: int) -> None:
        log, _ = self.contract._loaded(self.path)
        for step in range(steps):
            call = self.random.choice([self._append, self._append, self._append, self._compact, self._reset, None])
            if call is not None:
                call(log)
                continue
            log.close()
            log, contents = self.contract._loaded(self.path)
            what = f"log of seed {self.seed} at step {step}"
            equal(contents, LogContents(self.hard_state, *self.start, self.entries), what)
        log.close()

    def _append(self, log: LogStore) -> None:
        self.term += self.random.randrange(2)
        last = self.start[0] + len(self.entries)
        first = last + 1 if self.random.random() < 0.7 else self.random.randint(self.start[0] + 1, last + 1)
        count = self.random.choice([0, 1, 1, 3, 20])
        data = bytes(self.random.choice([0, 10, 300, 5000]))
        new = [entry(index, self.term, data) for index in range(first, first + count)]
        hard_state = None
        if self.random.random() < 0.5:
            hard_state = self.hard_state = HardState(self.term, self.random.getrandbits(64), self.start[0])
        log.append(new, hard_state)
        if new:
            self.entries = self.entries[: first - self.start[0] - 1] + new

    def _compact(self, log: LogStore) -> None:
        if self.entries:
            at = self.random.randrange(len(self.entries))
            self.start = (self.entries[at].index, self.entries[at].term)
            self.entries = self.entries[at + 1 :]
            log.compact(*self.start)

    def _reset(self, log: LogStore) -> None:
        if self.random.random() < 0.2:
            self.start = (self.start[0] + self.random.randrange(50), self.term)
            self.entries = []
            self.hard_state = HardState(self.term, 1, self.start[0])
            log.reset(*self.start, self.hard_state)
