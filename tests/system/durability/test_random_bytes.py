"""Random bytes in a state file give the right content, or the error that starts a repair."""

import os
import re
import sqlite3
from contextlib import closing
from random import Random

import pytest

from tests.kernel.runtime.contents import by_reads, by_snapshot, commit, record
from tests.seeds import fault_seed
from trimaran.hooks.loader import Plugins
from trimaran.hooks.storage import StorageCorruptError, StorageForeignError, StorageOptions
from trimaran.runtime.storage.checked_state import CheckedState
from trimaran.state.checksum_summary import STORED_SINCE

SEED = fault_seed()
ROUNDS = int(os.environ.get("TRIMARAN_FAULT_ROUNDS", "60"))


def use(plugin, folder):
    """What a member does with its state."""
    with closing(CheckedState(plugin.open_state(StorageOptions(folder)))) as state:
        keys = [each.fields()[:-1] for each in by_reads(state, has_values=False)[1]]
        state.sync()
        wires = list(state.read_revisions([(main, 0) for main in range(2, 300, 7)]))
        commit(state, [record(400)], [(5, 0)], leases={b"new": b"lease"})
        state.size()
        return keys, wires, by_reads(state), by_snapshot(state)


def test_overwritten_bytes_are_harmless_or_reported_as_damage(tmp_path):
    """Not for LMDB, whose library aborts the process on some damage."""
    plugin, chance, damaged = Plugins().storage("sqlite"), Random(SEED), 0
    with closing(CheckedState(plugin.open_state(StorageOptions(tmp_path)))) as state:
        commit(state, map(record, range(2, 300)), version=STORED_SINCE, users={b"%d" % n: b"hash" for n in range(50)})
    path = tmp_path / "state.db"
    original = path.read_bytes()
    used, expected = [at for at, byte in enumerate(original) if byte], use(plugin, tmp_path)
    for _ in range(ROUNDS):
        data, size = bytearray(original), chance.choice((1, 1, 16, 512))
        at = chance.choice(used if chance.random() < 0.8 else range(200))
        data[at : at + size] = chance.randbytes(size)
        for file in tmp_path.iterdir():
            file.unlink()
        path.write_bytes(data[: len(original)])
        try:
            assert use(plugin, tmp_path) == expected, (at, size)
        except StorageCorruptError:
            damaged += 1
        except StorageForeignError as error:  # a version number may have become a plausible one
            if "newer release" not in str(error):
                raise
    assert damaged


def test_number_that_has_become_invalid_text_is_damage(tmp_path):
    plugin = Plugins().storage("sqlite")
    with closing(plugin.open_state(StorageOptions(tmp_path))) as state:
        commit(state, [record(2)])
    with closing(sqlite3.connect(tmp_path / "state.db")) as database, database:
        database.execute("UPDATE revisions SET lease = CAST(x'ff41' AS TEXT)")
    with pytest.raises(StorageCorruptError, match="UTF-8"):
        use(plugin, tmp_path)


@pytest.mark.parametrize("name", [b"al\xffrms", b"al\0rms", b"\0larms"])
@pytest.mark.parametrize("storage", ["sqlite", "lmdb"])
def test_snapshot_reports_an_invalid_bucket_name_as_damage(tmp_path, storage, name):
    plugin = Plugins().storage(storage)
    with closing(CheckedState(plugin.open_state(StorageOptions(tmp_path)))) as state:
        commit(state, version=STORED_SINCE, alarms={b"full": b"1"})
    [path] = [*tmp_path.glob("state.db"), *tmp_path.glob("state-*.mdb")]
    path.write_bytes(re.sub(b"alarms(?=\0?full)", name, path.read_bytes()))
    with (
        pytest.raises(StorageCorruptError),
        closing(CheckedState(plugin.open_state(StorageOptions(tmp_path)))) as state,
    ):
        by_snapshot(state)


def test_snapshot_of_lmdb_does_not_loop_at_a_key_that_is_out_of_order(tmp_path):
    """The cursor returns to such a key if it is the first of its page. A large file is not verified when it opens."""
    plugin, names = Plugins().storage("lmdb"), [f"bucket{number:02}" for number in range(30)]
    options = StorageOptions(tmp_path, options=plugin.options_type(verify_bytes_max=0))
    with closing(CheckedState(plugin.open_state(options))) as state:
        commit(state, version=STORED_SINCE, **{name: {b"key": b"v" * 900} for name in names})
    [path] = tmp_path.glob("state-*.mdb")
    original = path.read_bytes()
    for name in names:
        path.write_bytes(re.sub(name.encode() + b"(?=\0key.{0,8}v{900})", b"aaaaaaaa", original, flags=re.DOTALL))
        with (
            pytest.raises(StorageCorruptError),
            closing(CheckedState(plugin.open_state(options))) as state,
        ):
            by_snapshot(state)
