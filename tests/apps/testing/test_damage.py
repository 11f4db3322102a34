"""The log's contract fails a log that silently loses or changes data after one wrong byte."""

from unittest import SkipTest
from zlib import crc32

import pytest

from trimaran.hooks.storage import LogContents, StorageCorruptError, StorageOptions
from trimaran.order import Entry, EntryKind, HardState
from trimaran_segments import trimaran_storage
from trimaran_testing import LogStoreContract

CLOSED = "test_damaged_entry_is_reported_or_recovered"
CRASHED = "test_damaged_entry_is_reported_or_recovered_after_a_crash"
BOTH = pytest.mark.parametrize("test", [CLOSED, CRASHED])
#: XOR with this hides an entry's data in the file, as encryption would.
MASKS = pytest.mark.parametrize("mask", [0, 0x5A], ids=["plain", "masked"])
RECORD_BYTES = 1004


class Reports:
    """Just enough of a log for these tests: entries of one size with a checksum, whose term is their index."""

    files = ("log",)

    def __init__(self, path, mask):
        self.path, self.mask = path, mask

    def append(self, entries, hard_state):
        (entry,) = entries
        for name in self.files:
            with (self.path / name).open("ab") as file:
                file.write(self.masked(crc32(entry.data).to_bytes(4) + entry.data))
        (self.path / "hard").write_text(" ".join(map(str, hard_state)))

    def masked(self, data):
        return bytes(byte ^ self.mask for byte in data)

    def records(self, name):
        data = self.masked((self.path / name).read_bytes())
        return [data[at : at + RECORD_BYTES] for at in range(0, len(data), RECORD_BYTES)]

    def load(self):
        if not (self.path / "hard").exists():
            return LogContents(HardState(), 0, 0, [])
        self.hard_state, entries = HardState(*map(int, (self.path / "hard").read_text().split())), []
        for index, copies in enumerate(zip(*map(self.records, self.files), strict=True), 1):
            valid = [each[4:] for each in copies if crc32(each[4:]).to_bytes(4) == each[:4]]
            if (data := valid[0] if valid else self.invalid(copies[0])) is None:
                break
            entries.append(Entry(index, index, EntryKind.NORMAL, data))
        return LogContents(self.hard_state, 0, 0, entries)

    def invalid(self, _record):
        raise StorageCorruptError("wrong checksum")

    def close(self):
        pass


class DropsTheRest(Reports):
    def invalid(self, _record):
        return None


class DropsTheRestOfTwoCopies(DropsTheRest):
    files = ("log", "mirror")


class DoesNotVerify(Reports):
    def invalid(self, record):
        return record[4:]


class Recovers(Reports):
    def invalid(self, record):
        for at in range(4, len(record)):
            data = record[4:at] + bytes([record[at] ^ 1]) + record[at + 1 :]
            if crc32(data).to_bytes(4) == record[:4]:
                return data
        raise AssertionError("more than one bit is wrong")


class RecoversWithoutTheVote(Recovers):
    def invalid(self, record):
        self.hard_state = self.hard_state._replace(vote=0)
        return super().invalid(record)


class DropsTheRestAfterACrash(Reports):
    def invalid(self, record):
        return super().invalid(record) if (self.path / "closed").exists() else None

    def close(self):
        (self.path / "closed").touch()


def run(test, path, opener):
    suite = type("Suite", (LogStoreContract,), {"open": staticmethod(opener)})()
    getattr(suite, test)(path)


def check(test, path, log, mask=0):
    try:
        run(test, path, lambda folder: log(folder, mask))
    except SkipTest as skipped:
        pytest.fail(f"a log with files was skipped: {skipped}")


@BOTH
@MASKS
@pytest.mark.parametrize("log", [Reports, Recovers])
def test_log_that_reports_or_recovers_passes(test, log, mask, tmp_path):
    check(test, tmp_path, log, mask)


@BOTH
@MASKS
@pytest.mark.parametrize(
    ("log", "message"),
    [
        (DropsTheRest, "entry 11 was damaged in log, .* lost or changed 11 of 21 entries"),
        (DropsTheRestOfTwoCopies, "damaged in log, mirror, .* lost or changed 11 of 21 entries"),
        (DoesNotVerify, r"lost or changed 1 of 21 entries: \[11\]"),
        (RecoversWithoutTheVote, "but returned: .*vote=0"),
    ],
)
def test_log_that_hides_the_damage_fails(test, log, message, mask, tmp_path):
    with pytest.raises(AssertionError, match=message):
        check(test, tmp_path, log, mask)


def test_log_that_drops_entries_only_in_its_recovery_fails(tmp_path_factory):
    check(CLOSED, tmp_path_factory.mktemp("closed"), DropsTheRestAfterACrash)
    with pytest.raises(AssertionError, match="lost or changed 11 of 21 entries"):
        check(CRASHED, tmp_path_factory.mktemp("crashed"), DropsTheRestAfterACrash)


@BOTH
def test_log_on_a_server_is_skipped(test, tmp_path_factory):
    server = StorageOptions(tmp_path_factory.mktemp("server"))

    def opener(path):
        (path / "address").write_text("a file without entries")
        return trimaran_storage().open_log(server)

    with pytest.raises(SkipTest, match="not found in files"):
        run(test, tmp_path_factory.mktemp("data"), opener)
