"""A cleaner of temporary files skips the directories of an open store. Source: tmpfiles.d(5), "Age"."""

import errno
import os
from unittest.mock import Mock

import trio

from tests.kernel.disk.cleaning import is_spared
from tests.system.durability.nodes import QUIET, settings
from trimaran.disk.cleaners import CleanerGuard
from trimaran.disk.datadir import open_data_dir
from trimaran.flock import try_lock
from trimaran_client.process.file_locks import LockFile
from trimaran_server.lifecycle import open_node


def test_data_and_log_directories_are_spared_while_they_are_open(tmp_path):
    data, wal = tmp_path / "data", tmp_path / "wal"
    for given in (wal, wal, None):  # later starts follow the link
        with open_data_dir(data) as held:
            held.log_dir(given)
            assert (is_spared(data), is_spared(wal)) == (True, True)
        assert (is_spared(data), is_spared(wal)) == (False, False)


def test_folder_of_a_member_without_a_store_on_disk_is_spared_but_not_created(tmp_path):
    async def main():
        async with open_node(settings(tmp_path, storage="memory"), log=QUIET):
            assert is_spared(tmp_path)
        async with open_node(settings(tmp_path / "missing", storage="memory"), log=QUIET):
            assert not (tmp_path / "missing").exists()

    trio.run(main)
    assert not is_spared(tmp_path)


def test_directory_opens_while_another_program_has_locked_it(tmp_path):
    with LockFile(tmp_path, os.open(tmp_path, os.O_RDONLY)) as other:
        assert try_lock(other.fileno())
        open_data_dir(tmp_path).close()


def test_file_system_that_cannot_lock_a_directory_is_accepted(tmp_path, monkeypatch):
    monkeypatch.setattr("fcntl.flock", Mock(side_effect=OSError(errno.ENOLCK, "No locks available")))
    CleanerGuard(tmp_path).close()
