"""A member catches up after other members have joined or moved while it was down."""

import time
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio
import trustme

from tests.plugins.transport.certificates import member_files
from tests.servers import free_port
from tests.system.durability.nodes import call, put
from trimaran.api import messages as pb
from trimaran.hooks.transport import PeerTlsFiles
from trimaran.runtime.base.config import EXISTING, NodeConfig
from trimaran.runtime.base.system import SYSTEM, System
from trimaran.runtime.cluster import transfer
from trimaran.runtime.links.greeting import Greeting, Purpose, decode_greeting
from trimaran.runtime.storage.spool import write_dump
from trimaran_nacl.keys import make_key, url_of
from trimaran_testing.cluster import LocalCluster, LocalNet, open_cluster
from trimaran_testing.recording import KeptLog

CLUSTER = "/etcdserverpb.Cluster/"
SHORT_LOG = {"snapshot_count": 10, "snapshot_catchup_entries": 0}
QUICK = {"heartbeat_interval_s": 0.05, "election_timeout_s": 0.5, "strict_reconfig_check": False}


class Members:
    """Three founders and later members, over real sockets. With TLS, each has its own address and certificate."""

    def __init__(self, nursery, scheme, folder):
        self.cluster = LocalCluster(nursery, LocalNet(), KeptLog())
        self._scheme, self._folder, self._authority = scheme, folder, trustme.CA()
        self._hosts = (f"127.0.0.{n}" for n in range(1, 100))

    def describe(self, name):
        host, tls = next(self._hosts), PeerTlsFiles()
        address = f"{host}:{free_port()}"
        url = f"{self._scheme}://{address}"
        if self._scheme == "nacl":
            url = url_of(make_key(self._folder / name / "nacl.key"), address)
        elif self._scheme == "https":
            tls = member_files(self._folder / host, self._authority, host)
            tls = replace(tls, skip_client_san_verification=True)
        urls = {"listen_peer_urls": (url,), "initial_advertise_peer_urls": (url,)}
        return NodeConfig(
            name=name, data_dir=self._folder / name, listen_client_urls=(), peer_tls=tls, **urls, **QUICK, **SHORT_LOG
        )

    async def found(self):
        configs = [self.describe(name) for name in ("m1", "m2", "m3")]
        for config in configs:
            self.cluster.launch(replace(config, initial_cluster=line(configs)))
        await self.cluster.until(lambda: len(self.cluster.nodes) == 3)

    async def ask_leader(self, path, request):
        with trio.fail_after(60):
            while True:
                await self.cluster.until(lambda: self.cluster.leader)
                made = await call(self.cluster.leader, path, request)
                if made.status == (0, ""):
                    return made.answer
                await trio.sleep(0.05)

    async def add(self, name):
        config, cluster = self.describe(name), self.cluster
        request = pb.MemberAddRequest(peerURLs=config.initial_advertise_peer_urls, isLearner=True)
        added = await self.ask_leader(CLUSTER + "MemberAdd", request)
        others = [cluster.configs[each.name] for each in added.members if each.name]
        cluster.launch(replace(config, initial_cluster=line([*others, config]), initial_cluster_state=EXISTING))
        await cluster.until(lambda: name in cluster.nodes)
        await self.ask_leader(CLUSTER + "MemberPromote", pb.MemberPromoteRequest(ID=added.member.ID))

    async def lead(self, name):
        request = pb.MoveLeaderRequest(targetID=self.cluster.nodes[name].member.id)
        await self.ask_leader("/etcdserverpb.Maintenance/MoveLeader", request)

    async def remove(self, name):
        await self.ask_leader(CLUSTER + "MemberRemove", pb.MemberRemoveRequest(ID=self.cluster.nodes[name].member.id))
        await self.cluster.until(lambda: name not in self.cluster.nodes)

    async def move(self, name):
        """Restart a member at another peer URL, with a certificate for that."""
        cluster, moved = self.cluster, self.describe(name)
        urls = moved.listen_peer_urls
        request = pb.MemberUpdateRequest(ID=cluster.nodes[name].member.id, peerURLs=urls)
        await self.ask_leader(CLUSTER + "MemberUpdate", request)
        await cluster.stop(name)
        cluster.configs[name] = moved
        await cluster.start(name)


def line(configs):
    return ",".join(f"{each.name}={each.initial_advertise_peer_urls[0]}" for each in configs)


def returns_after(changes, scheme, folder):
    async def main():
        async with trio.open_nursery() as nursery:
            members = Members(nursery, scheme, folder)
            await members.found()
            await members.cluster.stop("m1")
            await changes(members)
            await members.ask_leader("/etcdserverpb.KV/Put", pb.PutRequest(key=b"k", value=b"meanwhile"))
            node = await members.cluster.start("m1")
            assert b"meanwhile" in node.member.store.get(b"k")
            nursery.cancel_scope.cancel()

    trio.run(main)


@pytest.mark.long
@pytest.mark.parametrize("scheme", ["http", "https", "nacl"])
def test_leader_has_joined_meanwhile(scheme, tmp_path):
    async def changes(members):
        await members.add("m4")
        await members.lead("m4")

    returns_after(changes, scheme, tmp_path)


@pytest.mark.long
@pytest.mark.parametrize("scheme", ["http", "https"])
def test_leader_has_moved_meanwhile_and_takes_long_to_write_a_snapshot(scheme, tmp_path, monkeypatch):
    def write_slowly(snapshot, file):
        time.sleep(3 * QUICK["election_timeout_s"])
        return write_dump(snapshot, file)

    async def changes(members):
        await members.move("m2")
        await members.lead("m2")
        while members.cluster.leader.member.consensus.first_index < 30:
            await members.ask_leader("/etcdserverpb.KV/Put", pb.PutRequest(key=b"filler"))

    monkeypatch.setattr("trimaran.runtime.storage.stores.write_dump", write_slowly)
    returns_after(changes, scheme, tmp_path)


@pytest.mark.long
def test_transfer_completes_on_a_slow_link_although_its_leader_was_elected_again_meanwhile(tmp_path, monkeypatch):
    send_snapshot = transfer.send_snapshot

    async def send_slowly(link, *arguments):
        async def send(messages):
            await trio.sleep(QUICK["election_timeout_s"])
            await link.send(messages)

        await send_snapshot(SimpleNamespace(remote=link.remote, send=send, receive=link.receive), *arguments)

    async def main():
        log = KeptLog()
        async with open_cluster(2, tmp_path, log=log, **QUICK) as cluster:
            first, second = sorted(cluster.nodes.values(), key=lambda node: node is not cluster.leader)
            assert await put(first, b"k", bytes(1 << 20))
            await call(first, CLUSTER + "MemberAdd", pb.MemberAddRequest(peerURLs=["local://m3:1"], isLearner=True))
            cluster.add("m3")
            await cluster.until(lambda: any(event == "snapshot_begun" for event, _ in log.lines))
            for old, new in ((first, second), (second, first)):
                await call(old, "/etcdserverpb.Maintenance/MoveLeader", pb.MoveLeaderRequest(targetID=new.member.id))
            await cluster.until(lambda: "m3" in cluster.nodes)

    monkeypatch.setattr(transfer, "send_snapshot", send_slowly)
    trio.run(main)


@pytest.mark.long
def test_every_known_member_was_replaced_meanwhile(tmp_path):
    async def changes(members):
        for old, new in (("m2", "m4"), ("m3", "m5")):
            await members.add(new)
            await members.lead(new)
            await members.remove(old)

    returns_after(changes, "http", tmp_path)


def test_greeting_carries_a_url_that_fits():
    greeting = Greeting(Purpose.MESSAGES, 1, 2, 3, incarnation=4, url="http://m2:2380")
    assert decode_greeting(greeting.encode() + b"from a newer release") == greeting
    assert decode_greeting(greeting._replace(url="u" * 256).encode()).url == ""


def test_joining_member_that_stops_before_its_first_snapshot_can_start_again(tmp_path):
    async def main():
        log = KeptLog()
        SYSTEM.set(System())  # its own, to be changed below
        async with open_cluster(1, tmp_path, storage="sqlite", log=log, **QUICK) as cluster:
            leader = cluster.leader
            await call(leader, CLUSTER + "MemberAdd", pb.MemberAddRequest(peerURLs=["local://m2:1"], isLearner=True))
            leader.replica.host.system.free_bytes = lambda _path: 0  # so that it sends no snapshot
            cluster.add("m2")
            await cluster.until(lambda: sum(event == "snapshot_failed" for event, _ in log.lines) >= 2)
            await cluster.stop("m2")
            del leader.replica.host.system.free_bytes
            assert await put(leader, b"k")
            assert (await cluster.start("m2")).member.store.get(b"k")

    trio.run(main)
