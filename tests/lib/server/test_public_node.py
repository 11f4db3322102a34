"""A launcher or a tool can do its work with the public names of `trimaran.node` and `trimaran_tools`."""

from contextlib import closing
from io import BytesIO

import pytest
import trio

import trimaran_tools
from trimaran import node as public
from trimaran.api import messages as pb
from trimaran.hooks.loader import Plugins
from trimaran.hooks.log import QuietLog
from trimaran.order import Entry, EntryKind, Role
from trimaran_host.embedded.trio_node import client_of
from trimaran_memory.state import MemoryState


@pytest.mark.parametrize("module", [public, trimaran_tools], ids=lambda module: module.__name__)
def test_every_listed_name_imports(module):
    assert module.__all__
    assert [name for name in module.__all__ if not hasattr(module, name)] == []


def test_node_is_checked_and_run_and_its_keys_are_read_offline(tmp_path):
    config = public.NodeConfig(data_dir=tmp_path / "data", listen_client_urls=())

    async def run():
        await public.check_plugins(config, Plugins(), QuietLog())
        assert public.read_identity(config.data_dir) is None
        async with public.open_node(config, log=QuietLog()) as node:
            with client_of(node) as client:
                await client.put("k", b"old")
                await client.put("k", b"new")
            return node.status()

    status = trio.run(run)
    assert (status.role, status.is_learner, status.revision, status.keys) == (Role.LEADER, False, 3, 1)
    assert status.member_id == status.leader_id == public.initial_member_id(config)
    assert public.read_identity(config.data_dir) == (status.member_id, status.cluster_id)
    with closing(public.open_directory(config, Plugins())) as directory:
        assert directory.summary == status.storage
        stored = trimaran_tools.StoredKeys(directory.state)
        assert stored.revision == 3
        assert [pb.KeyValue.FromString(each).value for each in stored.key_values(b"k", b"")] == [b"new"]


def test_invalid_snapshot_or_entry_raises_replay_error():
    with pytest.raises(trimaran_tools.ReplayError):
        trimaran_tools.install_snapshot(BytesIO(b"not a snapshot"), MemoryState())
    entry = Entry(index=1, term=1, kind=EntryKind.NORMAL, data=b"\xff")
    with pytest.raises(trimaran_tools.ReplayError):
        trimaran_tools.proposed_second(entry)
    with pytest.raises(trimaran_tools.ReplayError):
        trimaran_tools.Replay(MemoryState()).apply(entry)
