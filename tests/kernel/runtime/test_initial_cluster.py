"""The --initial-* settings are checked at a start without data, and ignored afterwards."""

import socket

import pytest
import trio

from tests.kernel.runtime.nodes import config
from tests.system.durability.nodes import QUIET
from trimaran.client import open_node as open_embedded
from trimaran.hooks.storage import StorageForeignError
from trimaran.runtime.base.config import ConfigError
from trimaran.runtime.cluster.initial_cluster import as_registered, same_urls
from trimaran.state.membership import MemberInfo
from trimaran_client.recipes.snapshot import save_snapshot
from trimaran_server.lifecycle import open_node
from trimaran_tools.restore import restore_snapshot

HOSTS = {"a.test": ["10.0.0.1", "10.0.1.1"], "b.test": ["10.0.0.2"]}
STALE = [
    ({"initial_cluster": "a=http://localhost:2380"}, "--initial-cluster names a, but not this member, --name default"),
    ({"initial_cluster": "default=http://a.test:1", "initial_advertise_peer_urls": ["http://b.test:1"]}, "must match"),
]


class Resolver:
    async def getaddrinfo(self, host, port, family=0, type=0, proto=0, flags=0):
        if host.decode() not in HOSTS:
            raise socket.gaierror(socket.EAI_NONAME, "unknown name")
        return [(socket.AF_INET, type, 0, "", (address, port)) for address in HOSTS[host.decode()]]


def run(function, *arguments):
    async def main():
        trio.socket.set_custom_hostname_resolver(Resolver())
        return await function(*arguments)

    return trio.run(main)


async def member_id(settings):
    async with open_node(settings, log=QUIET) as node:
        return node.member.id


@pytest.mark.parametrize(("settings", "message"), STALE)
def test_mismatch_is_refused_only_without_data(settings, message, tmp_path):
    with pytest.raises(ConfigError, match=message):
        run(member_id, config(tmp_path, **settings))
    first = run(member_id, config(tmp_path))
    assert run(member_id, config(tmp_path, **settings)) == first


@pytest.mark.parametrize(("settings", "message"), STALE)
def test_restore_refuses_a_mismatch(settings, message, tmp_path):
    with pytest.raises(ConfigError, match=message):
        run(restore_snapshot, tmp_path / "snapshot.db", config(tmp_path, **settings))


def test_member_id_comes_from_the_initial_cluster_if_an_address_is_advertised(tmp_path):
    def settings(folder, url):
        return config(tmp_path / folder, initial_cluster="default=http://a.test:1", initial_advertise_peer_urls=[url])

    by_name = run(member_id, settings("name", "http://a.test:1"))
    assert run(member_id, settings("address", "http://10.0.1.1:1")) == by_name


@pytest.mark.parametrize(
    ("first", "second", "same"),
    [
        ("http://a.test:1,http://b.test:1", "http://10.0.0.2:1,http://10.0.0.1:1", True),
        ("http://unknown.test:1,http://b.test:1", "http://10.0.0.2:1,http://unknown.test:1", True),
        ("http://a.test:1", "http://10.0.0.1:2", False),
        ("http://a.test:1", "https://10.0.0.1:1", False),
        ("nacl://key@a.test:1", "nacl://other@10.0.0.1:1", False),
        ("http://unknown.test:1", "http://other.test:1", False),
        ("http://a.test:1,http://10.0.0.1:1", "http://a.test:1,http://b.test:1", False),
    ],
)
def test_urls_are_compared_by_address(first, second, same):
    assert run(same_urls, first.split(","), second.split(",")) is same


def test_joining_member_finds_members_that_were_added_by_address():
    registered = [MemberInfo(1, "a", ("http://10.0.0.1:1",)), MemberInfo(2, "", ("http://b.test:1",))]
    initial = {"a": ("http://a.test:1",), "b": ("http://b.test:1",), "c": ("http://10.0.0.2:1",)}
    assert run(as_registered, initial, registered) == initial | {"a": ("http://10.0.0.1:1",)}


def test_directory_restored_with_default_flags_starts_with_the_members_own(tmp_path):
    own = {"name": "m1", "initial_cluster": "m1=http://a.test:1", "initial_advertise_peer_urls": ["http://a.test:1"]}

    async def main():
        async with open_embedded(data_dir=tmp_path / "old", **own) as node:
            await node.put("k", b"saved")
            await save_snapshot(node, tmp_path / "snapshot.db")
        await restore_snapshot(tmp_path / "snapshot.db", config(tmp_path))
        async with open_embedded(data_dir=tmp_path / "data", **own) as node:
            assert (await node.get("k")).value == b"saved"

    run(main)


def test_deleting_the_member_file_is_reported_and_can_be_undone(tmp_path):
    async def first_start():
        async with open_node(config(tmp_path), log=QUIET) as node:
            members = node.member.machine.members
            while not members.get(node.member.id).incarnation:
                await trio.lowlevel.checkpoint()
            return node.member.id, members.cluster_id

    own, cluster = run(first_start)
    (tmp_path / "data" / "member").unlink()
    with pytest.raises(StorageForeignError, match=f"data/member is missing.*{own:x} for default.*cluster {cluster:x}"):
        run(member_id, config(tmp_path))
    (tmp_path / "data" / "member").write_text(f"member {own:x}\ncluster {cluster:x}\n")
    assert run(member_id, config(tmp_path)) == own
