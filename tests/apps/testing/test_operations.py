"""The suites' tests of operations pass a backend that can be operated, and fail one that cannot."""

import fcntl
from dataclasses import replace
from hashlib import sha256
from unittest import SkipTest

import pytest

from tests.plugins.storage.on_server import on_server
from trimaran.hooks.loader import Plugins
from trimaran.hooks.storage import StorageLockedError, StorageOptions
from trimaran_testing import KernelContract, LogStoreContract, StateStoreContract, StorageContract, Stores

RESTORE = "test_restore_replaces_a_directory_and_keeps_the_old_data"
REJOIN = "test_member_that_lost_its_directory_rejoins"
REPAIR = "test_member_repairs_a_damaged_state"
STATE_LOCK = "test_state_on_a_server_locks_out_a_second_process"
LOG_LOCK = "test_log_on_a_server_locks_out_a_second_process"
SQLITE = Plugins().storage("sqlite")


def kernel_suite(settings_of):
    class Suite(KernelContract):
        def settings(self, folder):
            return {"data_dir": folder, **settings_of(folder)}

    return Suite()


@pytest.mark.long
@pytest.mark.parametrize("test", [RESTORE, REJOIN, REPAIR])
def test_backend_that_uses_the_id_passes(test, tmp_path):
    getattr(kernel_suite(lambda _: on_server(tmp_path / "server")), test)(tmp_path)


@pytest.mark.long
@pytest.mark.parametrize("test", [RESTORE, REJOIN])
def test_backend_that_ignores_the_id_fails(test, tmp_path):
    suite = kernel_suite(lambda folder: on_server(tmp_path / "server", database=folder.name))
    with pytest.raises(AssertionError, match="'remote' has leftover data"):
        getattr(suite, test)(tmp_path)


@pytest.mark.long
def test_backend_that_does_not_declare_its_files_fails(tmp_path):
    suite = kernel_suite(lambda _: {"storage": replace(SQLITE, state_files=())})
    with pytest.raises(AssertionError, match=r"did not start.*declares no state_files"):
        getattr(suite, REPAIR)(tmp_path)


def lock_suite(contract, server, *, locks):
    def opened(opener, path):
        place = server / sha256(bytes(path)).hexdigest()
        place.mkdir(parents=True, exist_ok=True)
        if locks:
            held.append((place / "lock").open("w"))
            try:
                fcntl.flock(held[-1], fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise StorageLockedError("in use") from None
        return opener(StorageOptions(place))

    class Suite(contract):
        on_disk = True
        start_method = "fork"

        def open(self, path):
            if contract is StorageContract:
                return Stores(SQLITE.open_log(StorageOptions(path)), opened(SQLITE.open_state, path))
            return opened(SQLITE.open_state if contract is StateStoreContract else SQLITE.open_log, path)

    held = Suite.held = []
    return Suite()


@pytest.mark.parametrize(
    ("contract", "test"),
    [(StateStoreContract, STATE_LOCK), (StorageContract, STATE_LOCK), (LogStoreContract, LOG_LOCK)],
)
def test_store_on_a_server_needs_its_lock(contract, test, tmp_path_factory):
    new = tmp_path_factory.mktemp
    correct = lock_suite(contract, new("server"), locks=True)
    try:
        getattr(correct, test)(new("data"))
    except SkipTest as skipped:
        pytest.fail(f"a store on a server was skipped: {skipped}")
    finally:
        for file in correct.held:
            file.close()
    with pytest.raises((AssertionError, SkipTest), match="in a second process"):
        getattr(lock_suite(contract, new("server"), locks=False), test)(new("data"))
