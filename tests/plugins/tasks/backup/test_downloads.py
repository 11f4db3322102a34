"""Large snapshots from a destination that cannot seek, on a host without a temporary directory."""

import io
from types import SimpleNamespace

import pytest

from trimaran_backup import expiry
from trimaran_backup.ages import Ages
from trimaran_backup.errors import ArchiveError, UnusableError
from trimaran_backup.files import open_file, write_file
from trimaran_backup.inspection import Inspector
from trimaran_backup.names import ArchiveFile, FileKind
from trimaran_cipher.cipher import new_key
from trimaran_cipher.key_file import KeyFile, write_key_file
from trimaran_encrypted import Keyring
from trimaran_support.journal import Point
from trimaran_testing.recording import KeptLog

SNAPSHOT = ArchiveFile(FileKind.SNAPSHOT, 1, Point(1, 1, 1, 1), "0" * 8)


class Bucket:
    def __init__(self, file, key=None):
        self.data = bytearray()
        write_file(self, file, bytes(3_000_000), key)

    def create(self, name):
        return SimpleNamespace(write=self.data.extend, commit=lambda: None, close=lambda: None)

    def open(self, name):
        body = io.BytesIO(self.data)
        return SimpleNamespace(read=body.read, close=body.close, seekable=lambda: False, seek=lambda *_: 0)


@pytest.fixture(autouse=True)
def no_temporary_directory(tmp_path, monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "missing"))


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_member_verifies_a_snapshot_whose_digest_is_not_recorded(is_encrypted, tmp_path):
    file, keys = SNAPSHOT, None
    if is_encrypted:
        write_key_file(tmp_path / "keys", KeyFile(key := new_key(), (key,)))
        keys = Keyring(tmp_path / "keys", KeptLog())
        file = file._replace(key_id=next(iter(keys.file_status()[0])))
    catalog = SimpleNamespace(folder=Bucket(file, keys and keys.active()))
    run = SimpleNamespace(memory=SimpleNamespace(ages=Ages()), inspector=lambda catalog: Inspector(catalog, keys))
    expiry._verify(run, catalog, file)
    catalog.folder.data[2_000_000] ^= 1
    with pytest.raises(UnusableError, match="damaged"):
        expiry._verify(run, catalog, file)


def test_restore_names_the_temporary_directory():
    with pytest.raises(ArchiveError, match="set TMPDIR"), open_file(Bucket(SNAPSHOT), SNAPSHOT, None):
        pass
