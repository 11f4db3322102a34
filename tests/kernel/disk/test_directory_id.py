"""A new data directory has an ID for backends on a server. Its damage stops only a backend that uses it."""

import pickle
import re
from contextlib import closing
from dataclasses import replace

import pytest

from tests.plugins.storage.on_server import on_server
from trimaran.hooks.loader import Plugins
from trimaran.hooks.storage import StorageCorruptError, StorageError, StorageOptions
from trimaran.node import NodeConfig, open_directory


def given_options(path, **settings):
    """What the state and the log are opened with."""
    sqlite, seen = Plugins().storage("sqlite"), []
    plugin = replace(
        sqlite,
        default_log="",
        open_state=lambda given: seen.append(given) or sqlite.open_state(given),
        open_log=lambda given: seen.append(given) or sqlite.open_log(given),
    )
    open_directory(NodeConfig(data_dir=path, storage=plugin, **settings), Plugins()).close()
    return seen


def test_log_and_state_share_an_id_that_stays_with_the_directory(tmp_path):
    state, log = given_options(tmp_path / "a", wal_dir=tmp_path / "wal")
    assert re.fullmatch("[0-9a-f]{32}", state.directory_id)
    assert log.directory_id == state.directory_id
    assert given_options((tmp_path / "a").rename(tmp_path / "b"))[0].directory_id == state.directory_id
    assert given_options(tmp_path / "a")[0].directory_id != state.directory_id


def test_directory_of_an_earlier_release_never_gets_an_id(tmp_path):
    (tmp_path / "format").write_text(f'trimaran data directory 1\nunrelated ["{"a" * 32}"]\n')
    assert [given_options(tmp_path)[0].directory_id for _ in range(2)] == [None, None]


@pytest.mark.parametrize("byte", [b"g", b"\xff"])
@pytest.mark.parametrize("offset", [0, 2, 3, 34])
def test_damaged_id_stops_only_a_backend_that_uses_it(tmp_path, offset, byte):
    def damage(path):
        text = (path / "format").read_bytes()
        at = text.index(b"\nid ") + 1 + offset
        (path / "format").write_bytes(text[:at] + byte + text[at + 1 :])
        return text

    given_options(tmp_path / "local", wal_dir=tmp_path / "wal")
    damage(tmp_path / "local")
    given, _ = given_options(tmp_path / "local")
    assert "StorageOptions" in repr(pickle.loads(pickle.dumps(replace(given, options=None))))
    with pytest.raises(StorageError, match="is damaged"):
        _ = f"schema_{given.directory_id}"

    config = NodeConfig(data_dir=tmp_path / "data", **on_server(tmp_path / "server"))
    open_directory(config, Plugins()).close()
    intact = damage(config.data_dir)
    with pytest.raises(StorageError, match=r"the line `id` in .*format is damaged") as raised:
        open_directory(config, Plugins())
    assert not isinstance(raised.value, StorageCorruptError)  # that would start a repair
    (config.data_dir / "format").write_bytes(intact)
    with closing(open_directory(config, Plugins())):
        assert len(list((tmp_path / "server").iterdir())) == 1


def test_options_compare_and_pickle_as_in_earlier_releases(tmp_path):
    given, _ = given_options(tmp_path)
    assert given == StorageOptions(tmp_path, given.options)
    assert pickle.loads(pickle.dumps(given)).directory_id == given.directory_id
