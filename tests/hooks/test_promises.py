"""The contract suites find broken plugins, and the error quotes the rule of the contract that is broken."""

from __future__ import annotations

import importlib
import inspect
import pkgutil
import subprocess
import sys
import traceback
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple

import pytest

import trimaran_htpasswd.passwords
import trimaran_jwt.claims
import trimaran_jwt.keyring
import trimaran_simple.tokens
import trimaran_testing
import trimaran_testing.frontend
import trimaran_testing.transport_tests
from tests.auth import test_contracts
from trimaran.hooks.storage import StateSnapshot
from trimaran.mvcc.batch import WriteBatch
from trimaran.raft import Entry, HardState
from trimaran_memory import MemoryDisk, MemoryLog, MemoryState
from trimaran_testing.promises import Promise, equal, promised
from trimaran_testing.storage import StorageContract, Stores


def promises() -> Iterator[tuple[str, Promise]]:
    for found in pkgutil.iter_modules(trimaran_testing.__path__, "trimaran_testing."):
        module = importlib.import_module(found.name)
        for name, tests in inspect.getmembers(module, inspect.isclass):
            if tests.__module__ == module.__name__:
                for test, function in vars(tests).items():
                    if hasattr(function, "promise"):
                        yield f"{name}.{test}", function.promise


PROMISES = dict(promises())


@pytest.mark.source  # mypyc drops docstrings
@pytest.mark.parametrize("test", PROMISES)
def test_a_promise_is_quoted_word_for_word(test: str) -> None:
    promise = PROMISES[test]
    said = " ".join((promise.source.__doc__ or "").split())
    assert promise.words in said, f"{promise.place} does not say it any more"


#: Not KernelContract: it tests the kernel by etcd's documents, and no plugin interface.
CONTRACTS = [name for name in trimaran_testing.__all__ if name.endswith("Contract") and name != "KernelContract"]


@pytest.mark.parametrize("name", CONTRACTS)
def test_every_test_of_a_contract_names_its_promise(name: str) -> None:
    contract = getattr(trimaran_testing, name)
    tests = [each for each in dir(contract) if each.startswith("test_")]
    assert tests
    assert [each for each in tests if not hasattr(getattr(contract, each), "promise")] == []


def test_a_failure_shows_the_promise() -> None:
    @promised(StateSnapshot, "A consistent, unchanging view of a state store after a committed batch.")
    def test() -> None:
        equal(1, 2, "the number")

    with pytest.raises(AssertionError, match="the number: 1, not 2") as raised:
        test()
    shown = "".join(traceback.format_exception(raised.value))
    assert 'The promise: "A consistent, unchanging view' in shown
    assert "trimaran.hooks.storage.StateSnapshot" in shown


# --- broken storage plugins, each with the tests that must find it


class _Memory(StorageContract):
    """Correct storage, of which subclasses break one part; it keeps one disk for each path."""

    log: type[MemoryLog] = MemoryLog
    state: type[MemoryState] = MemoryState

    def __init__(self) -> None:
        self.disks: dict[Path, MemoryDisk] = {}

    def open(self, path: Path) -> Stores:
        disk = self.disks.setdefault(path, MemoryDisk())
        return Stores(self.log(disk.log), self.state(disk.state))


class _DropsHardState(MemoryLog):
    def append(self, entries: Any, hard_state: HardState | None) -> None:
        super().append(entries, None if entries else hard_state)


class _NeverCuts(MemoryLog):
    def append(self, entries: Any, hard_state: HardState | None) -> None:
        held = super().load().entries
        known = {entry.index for entry in held}
        super().append([entry for entry in entries if entry.index not in known], hard_state)


class _ForgetsAtClose(MemoryLog):
    def close(self) -> None:
        super().reset(0, 0, HardState())


class _LiveSnapshots(MemoryState):
    def snapshot(self) -> Any:
        return _Live(self)


class _Live:
    """Not a real snapshot: it shows the store's current data."""

    def __init__(self, state: MemoryState) -> None:
        self._state = state

    def __getattr__(self, name: str) -> Any:
        return getattr(MemoryState.snapshot(self._state), name)

    def close(self) -> None: ...


class _DropsNothing(MemoryState):
    def commit(self, batch: WriteBatch) -> None:
        batch.dropped.clear()
        super().commit(batch)


class _HalfInstalls(MemoryState):
    def install(self, buckets: Any, revisions: Any) -> None:
        super().install(buckets, [])
        for revision in revisions:
            batch = WriteBatch()
            batch.revisions.append(revision)
            super().commit(batch)


class _ShortKeys(MemoryState):
    def commit(self, batch: WriteBatch) -> None:
        for pairs in batch.pairs.values():
            for key in [key for key in pairs if len(key) > 511]:
                pairs[key[:511]] = pairs.pop(key)
        super().commit(batch)


BROKEN: dict[str, tuple[dict[str, Any], str]] = {
    "a hard state that is dropped beside entries": (
        {"log": _DropsHardState},
        "test_what_was_appended_is_there_after_reopening",
    ),
    "an append that does not cut": ({"log": _NeverCuts}, "test_an_append_replaces_the_log_from_its_first_index_on"),
    "a log that forgets": ({"log": _ForgetsAtClose}, "test_appends_go_on_after_reopening"),
    "snapshots that change": (
        {"state": _LiveSnapshots},
        "test_a_snapshot_does_not_change_while_batches_are_committed",
    ),
    "records that stay": ({"state": _DropsNothing}, "test_dropped_records_are_gone_and_the_rest_stays"),
    "an install in pieces": ({"state": _HalfInstalls}, "test_an_install_that_fails_half_way_leaves_the_old_content"),
    "keys that are cut": ({"state": _ShortKeys}, "test_keys_of_any_length_are_kept_in_order"),
}


@pytest.mark.source  # subclasses MemoryState
@pytest.mark.parametrize("defect", BROKEN)
def test_a_broken_store_is_found(defect: str, tmp_path: Path) -> None:
    changed, test = BROKEN[defect]
    run: Callable[[Path], None] = getattr(type("_Broken", (_Memory,), changed)(), test)
    with pytest.raises(AssertionError) as raised:
        run(tmp_path)
    assert "The promise: " in raised.value.__notes__[0]


@pytest.mark.parametrize(
    "test",
    ["test_what_a_killed_process_appended_is_there", "test_the_batches_of_a_killed_process_are_there_in_their_order"],
)
def test_a_store_that_keeps_all_in_memory_is_found_by_a_kill(test: str, tmp_path: Path) -> None:
    with pytest.raises(AssertionError):
        getattr(_Memory(), test)(tmp_path)


class _WrongError(MemoryLog):
    """Works until the process may not write any more, and then raises the wrong error, like a careless plugin."""

    def append(self, entries: Sequence[Entry], hard_state: HardState | None) -> None:
        super().append(entries, hard_state)
        if self.load().entries[-1].index > 30:
            raise OSError(28, "No space left on device")


def test_an_error_that_is_none_of_the_seams_is_found(tmp_path: Path) -> None:
    contract = type("_Broken", (_Memory,), {"log": _WrongError})()
    with pytest.raises(AssertionError, match="No space left on device"):
        contract.test_a_log_that_finds_no_room_says_so_and_keeps_what_it_promised(tmp_path)


@pytest.mark.parametrize(
    "name", ["AuthProviderContract", "FrontendContract", "KernelContract", "PeerTransportContract", "StorageContract"]
)
def test_a_suite_brings_no_other_with_it(name: str) -> None:
    """Runs in its own process, because this one has already imported everything."""
    code = f"import sys; from trimaran_testing import {name}; print(*sorted(sys.modules))"
    modules = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()
    suites = {"auth", "frontend", "kernel", "storage", "transport"}
    brought = {module.removeprefix("trimaran_testing.") for module in modules} & suites
    assert len(brought) == 1, brought


# --- broken auth plugins, made from the built-in ones


class Defect(NamedTuple):
    """A mistake in a built-in auth plugin: `changes` to the source of `module`, whose names `used` then has.

    `test` of `contract` must find it.
    """

    contract: type
    module: ModuleType
    changes: dict[str, str]
    used: str
    test: str


BROKEN_AUTH = {
    "tokens for another audience": Defect(
        test_contracts.TestForAnAudience,
        trimaran_jwt.claims,
        {"return claimed == audience or": "return True or"},
        "trimaran_jwt.tokens.claims",
        "test_a_token_with_one_thing_wrong_is_none",
    ),
    "tokens that can be guessed": Defect(
        test_contracts.TestSimple,
        trimaran_simple.tokens,
        {"secrets.token_urlsafe(_TOKEN_BYTES)": "blake2b(f'{user} {auth_revision}'.encode()).hexdigest()[:43]"},
        "trimaran_simple.open_tokens",
        "test_another_member_knows_a_token_once_it_was_told",
    ),
    "tokens of other members in the wrong hands": Defect(
        test_contracts.TestSimple,
        trimaran_simple.tokens,
        {"isascii():\n            self._keep(token, user,": "isascii():\n            self._keep(token, 'root',"},
        "trimaran_simple.open_tokens",
        "test_another_member_knows_a_token_once_it_was_told",
    ),
    "users taken for others with similar names": Defect(
        test_contracts.TestSimple,
        trimaran_simple.tokens,
        {
            "self._of.pop(user, ())": "sum(([*self._of.pop(name)] for name in [*self._of] if name.lower() == user.lower()), [])"
        },
        "trimaran_simple.open_tokens",
        "test_the_tokens_of_users_with_similar_names_stay",
    ),
    "users whose names differ in case taken for one": Defect(
        test_contracts.TestHtpasswd,
        trimaran_htpasswd.passwords,
        {"kept = users.hashes.get(user)": "kept = {n.lower(): h for n, h in users.hashes.items()}.get(user.lower())"},
        "trimaran_htpasswd.passwords.HtpasswdPasswords",
        "test_a_name_that_only_resembles_a_users_is_another",
    ),
    "an error that quotes a key": Defect(
        test_contracts.TestForAnAudience,
        trimaran_jwt.keyring,
        {"{options.priv_key} does not fit": "{options.priv_key} does not fit: {content!r}"},
        "trimaran_jwt.tokens.read_keyring",
        "test_no_secret_of_its_files_is_told",
    ),
}


@pytest.mark.parametrize("defect", BROKEN_AUTH)
def test_a_broken_auth_plugin_is_found(defect: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    contract, module, changes, used, test = BROKEN_AUTH[defect]
    getattr(contract(), test)(tmp_path)
    source = inspect.getsource(module)
    for old, new in changes.items():
        assert source.count(old) == 1, old
        source = source.replace(old, new)
    broken = ModuleType("trimaran_broken")
    monkeypatch.setitem(sys.modules, broken.__name__, broken)  # dataclasses look for their module here
    exec(compile(source, f"{module.__name__}, broken", "exec"), broken.__dict__)
    monkeypatch.setattr(used, getattr(broken, used.rpartition(".")[2], broken))
    with pytest.raises(AssertionError) as raised:
        getattr(contract(), test)(tmp_path)
    assert "The promise: " in raised.value.__notes__[-1]
