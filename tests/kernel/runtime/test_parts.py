"""A member does not start without a part that its data or its configuration needs."""

import sys

import pytest
import trio

from trimaran.hooks.loader import PluginError
from trimaran.hooks.log import QuietLog
from trimaran.runtime.base.config import NodeConfig
from trimaran.runtime.node import open_node


async def start(data_dir, settings):
    async with open_node(NodeConfig(data_dir=data_dir, listen_client_urls=(), **settings), log=QuietLog()):
        pass


@pytest.mark.parametrize(
    ("part", "module", "settings"),
    [
        ("corruption_check", "trimaran_upkeep.duties", {}),
        ("recovery", "trimaran_upkeep.recovery", {}),
        ("repair", "trimaran_upkeep.repair_policy", {}),
        ("repair_source", "trimaran_upkeep.repair_link", {}),
        ("reclaimer", "trimaran_upkeep.reclaim", {}),
        ("services", "trimaran_service_host.host", {}),
        ("observers", "trimaran_observers.observers", {"observers": [lambda _events: None]}),
    ],
)
def test_missing_part_is_refused_before_the_data_directory_is_created(tmp_path, monkeypatch, part, module, settings):
    trio.run(start, tmp_path / "complete", settings)
    monkeypatch.setitem(sys.modules, module, None)
    with pytest.raises(PluginError, match=f"needs its part '{part}'.*{module}.*reinstall trimaran"):
        trio.run(start, tmp_path / "data", settings)
    assert not (tmp_path / "data").exists()


def test_configured_auth_needs_the_password_threads(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "trimaran_users.passwords", None)
    with pytest.raises(PluginError, match="needs its part 'passwords'"):
        trio.run(start, tmp_path / "data", {"auth_token": "simple"})
