"""`--initial-cluster-state auto` on real processes: each member keeps one command line for every start."""

import itertools
import subprocess
import sys
import threading
from contextlib import contextmanager, suppress

import grpc
import pytest
import trustme

from tests.plugins.transport.certificates import member_files
from tests.servers import ETCDCTL_ENV, require_tool
from tests.system.cluster.client import Client
from tests.system.cluster.harness import cluster_of, events, wait_for
from tests.system.cluster.history import eventually

pytestmark = [pytest.mark.long, pytest.mark.cluster]

AUTO = ("--initial-cluster-state", "auto", "--heartbeat-interval", "50", "--election-timeout", "500")


def members(cluster, through):
    """{name: member}, also of members that have not started."""
    return {member.name: member for member in eventually("a response", cluster.client(through).members)}


def wait_until_waiting(cluster, name, text):
    wait_for(
        f"{name} waits because of {text!r}",
        lambda: any(text in event["reason"] for event in events(cluster, name, "waiting_to_join")),
    )


def start_unlisted(cluster, *flags):
    """Start a member that is not in `--initial-cluster`."""
    member = cluster.describe(flags)
    member.line = cluster.members["m1"].line
    cluster.launch(member.name)
    return member.name


def use_nacl(cluster):
    for member in cluster.members.values():
        key = cluster.directory / f"{member.name}.key"
        command = [sys.executable, "-m", "trimaran", "keygen", str(key)]
        public = subprocess.run(command, capture_output=True, text=True, check=True).stdout.split()[0]
        member.peer_url = f"nacl://{public}@127.0.0.1:{member.peer_port}"
        listen = f"nacl://127.0.0.1:{member.peer_port}"
        member.flags = ["--listen-peer-urls", listen, "--plugin-option", f"transport.nacl.key_file={key}"]
    cluster.identify()


@contextmanager
def load(cluster):
    """Writes through every member. Yields the keys whose writes were acknowledged."""
    acknowledged, done = [], threading.Event()

    def write(member):
        with Client(member.address) as client:
            for number in itertools.count():
                if done.wait(0.005):
                    return
                key = f"load/{member.name}/{number}".encode()
                with suppress(grpc.RpcError):  # the member is down, or has no leader
                    client.put(key, b"v", timeout_s=1)
                    acknowledged.append(key)

    threads = [threading.Thread(target=write, args=(member,)) for member in cluster.members.values()]
    for thread in threads:
        thread.start()
    try:
        yield acknowledged
    finally:
        done.set()
        for thread in threads:
            thread.join()


def test_wiping_each_member_in_turn_under_load_loses_no_write():
    with cluster_of(3, *AUTO) as cluster:
        before = members(cluster, "m1")
        with load(cluster) as acknowledged:
            for name in cluster.names:
                wanted = len(acknowledged) + 100
                wait_for("more writes", lambda wanted=wanted: len(acknowledged) > wanted)
                cluster.kill(name)
                cluster.wipe(name)
                cluster.start([name])
        after = members(cluster, "m1")
        assert after.keys() == before.keys()
        assert not any(member.isLearner or member.ID == before[name].ID for name, member in after.items())
        for name in cluster.names:
            found = eventually("a response", lambda name=name: cluster.client(name).range(b"load/", b"load0"))
            assert {kv.key for kv in found.kvs} >= set(acknowledged)
        cluster.kill(*cluster.names)
        cluster.start()
        assert members(cluster, "m2") == after


def test_member_rejoins_over_nacl_with_auth_enabled():
    with cluster_of(3, *AUTO, start=False) as cluster:
        use_nacl(cluster)
        cluster.start()

        def etcdctl(name, *arguments):
            command = [require_tool("etcdctl"), "--endpoints", cluster.members[name].address, *arguments]
            return subprocess.run(command, env=ETCDCTL_ENV, capture_output=True, text=True, check=False)

        for step in ("put k v", "user add root:pw", "user grant-role root root", "auth enable"):
            assert etcdctl("m1", *step.split()).returncode == 0
        cluster.kill("m3")
        cluster.wipe("m3")
        cluster.start(["m3"])
        assert etcdctl("m3", "--user=root:pw", "get", "k").stdout.split() == ["k", "v"]
        assert "user name is empty" in etcdctl("m3", "get", "k").stderr


def test_member_rejoins_over_tls_with_its_data_in_memory():
    with cluster_of(3, *AUTO, memory=True, start=False) as cluster:
        files = member_files(cluster.directory, trustme.CA(), "127.0.0.1")
        for member in cluster.members.values():
            member.peer_url = f"https://127.0.0.1:{member.peer_port}"
            member.flags = [
                *("--listen-peer-urls", member.peer_url, "--peer-trusted-ca-file", files.trusted_ca_file),
                *("--peer-cert-file", files.cert_file, "--peer-key-file", files.key_file),
            ]
        cluster.identify()
        cluster.start()
        eventually("a response", lambda: cluster.client("m1").put(b"k", b"v"))
        cluster.kill("m3")
        cluster.start(["m3"])
        assert eventually("a response", lambda: cluster.client("m3").range(b"k")).kvs[0].value == b"v"


def test_added_place_is_found_under_another_name_of_the_scheme():
    with cluster_of(1, *AUTO) as cluster:
        added = cluster.add(through="m1")
        added.line, added.peer_url = cluster.members["m1"].line, added.peer_url.replace("http:", "tcp:")
        cluster.start([added.name])
        assert added.id == members(cluster, "m1")[added.name].ID


def test_authenticated_newcomer_is_not_admitted_with_a_plain_url():
    with cluster_of(3, *AUTO, start=False) as cluster:
        use_nacl(cluster)
        cluster.start()
        before = members(cluster, "m1")
        key = ("--plugin-option", f"transport.nacl.key_file={cluster.directory / 'm2.key'}")
        plain = start_unlisted(cluster, *key)
        wait_until_waiting(cluster, plain, "authenticates nobody")
        assert members(cluster, "m1") == before


def test_wiped_member_that_advertises_a_synonym_keeps_its_listed_url():
    with cluster_of(3, *AUTO, start=False) as cluster:
        listed = cluster.members["m3"].peer_url
        cluster.members["m3"].peer_url = listed.replace("127.0.0.1", "localhost")
        cluster.start()
        cluster.kill("m3")
        cluster.wipe("m3")
        cluster.start(["m3"])
        assert members(cluster, "m1")["m3"].peerURLs == [listed]


def test_removed_member_rejoins_with_encryption_and_a_separate_log():
    with cluster_of(3, *AUTO, start=False) as cluster:
        key = cluster.directory / "data.key"
        subprocess.run([sys.executable, "-m", "trimaran", "encryption", "add-key", str(key)], check=True)
        cluster.members["m3"].flags = [
            *("--wrappers", "encrypted", "--plugin-option", f"wrapper.encrypted.key_file={key}"),
            *("--wal-dir", str(cluster.directory / "wal")),
        ]
        cluster.start()
        eventually("a response", lambda: cluster.client("m1").put(b"k", b"v"))
        wait_for("m3 is removed", lambda: cluster.client("m1").member_remove(cluster.members["m3"].id) or True)
        assert cluster.wait_exit("m3") == 0
        cluster.start(["m3"])
        cluster.kill("m3")
        cluster.start(["m3"])
        assert len(events(cluster, "m3", "old_data_discarded")) == 1
        assert eventually("a response", lambda: cluster.client("m3").range(b"k")).kvs[0].value == b"v"
