"""Unlike a third party's state, a built-in one changes no file when it is opened and read."""

import shutil

import pytest

from trimaran.hooks.loader import Plugins
from trimaran_cipher.cipher import new_key
from trimaran_cipher.key_file import KeyFile, write_key_file
from trimaran_encrypted import Encryption, Keyring
from trimaran_testing.storage import batch_of, options_for, record
from trimaran_testing.storage_log import files_below
from trimaran_testing.storage_state import read_and_close


@pytest.mark.parametrize("is_encrypted", [False, True])
@pytest.mark.parametrize("name", ["sqlite", "lmdb"])
def test_reading_changes_no_file_after_a_clean_stop_or_a_crash(tmp_path, name, is_encrypted):
    def open_state(path):
        state = Plugins().storage(name).open_state(options_for(path))
        return Encryption(Keyring(tmp_path / "key")).wrap_state(state) if is_encrypted else state

    write_key_file(tmp_path / "key", KeyFile(key := new_key(), (key,)))
    (live := tmp_path / "live").mkdir()
    store = open_state(live)
    store.commit(batch_of([record(2), record(3)], {"meta": {b"index": b"3"}}))
    crashed = shutil.copytree(live, tmp_path / "crashed")
    store.close()
    for path in (live, crashed):
        before = files_below(path)
        read_and_close(open_state(path))
        assert files_below(path) == before
