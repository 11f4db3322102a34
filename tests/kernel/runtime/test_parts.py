"""A member does not start without its parts."""

import sys

import pytest
import trio

from trimaran.hooks.loader import PluginError
from trimaran.hooks.log import QuietLog
from trimaran.runtime.base.config import NodeConfig
from trimaran.runtime.node import open_node


async def start(data_dir):
    async with open_node(NodeConfig(data_dir=data_dir, listen_client_urls=()), log=QuietLog()):
        pass


def test_missing_part_is_refused_before_the_data_directory_is_created(tmp_path, monkeypatch):
    trio.run(start, tmp_path / "complete")
    monkeypatch.delitem(sys.modules, "trimaran_parts.assembly")
    monkeypatch.setitem(sys.modules, "trimaran_parts.users.passwords", None)
    with pytest.raises(PluginError, match=r"trimaran_parts\.users\.passwords"):
        trio.run(start, tmp_path / "data")
    assert not (tmp_path / "data").exists()
