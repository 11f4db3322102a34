"""--force-new-cluster on real processes: what becomes of the others' data, of copies, and of peer URLs."""

import shutil

import pytest

from tests.servers import free_port, running, trimaran
from tests.system.cluster.harness import cluster_of, events
from tests.system.cluster.history import eventually
from trimaran import connect_blocking
from trimaran.runtime.storage.repair_files import REQUESTED, mark_repairing

pytestmark = [pytest.mark.long, pytest.mark.cluster]

FORCE = "--force-new-cluster"


def value_at(cluster, name, key):
    found = eventually("a response", lambda: cluster.client(name).range(key))
    return found.kvs[0].value if found.kvs else None


def copy_of(folder, name, *flags):
    return trimaran(folder, f"--name={name}", FORCE, *flags)


def test_members_that_are_removed_by_force_keep_their_later_writes_and_rejoin(tmp_path):
    with cluster_of(3, "--initial-cluster-state", "auto") as cluster:
        cluster.wait_applied(cluster.client("m1").put(b"early", b"v").header.revision)
        cluster.kill("m1")
        eventually("a write", lambda: cluster.client("m2").put(b"late", b"v"))
        assert value_at(cluster, "m3", b"late") == b"v"
        cluster.kill("m2", "m3")
        cluster.launch("m1", FORCE)
        cluster.wait_healthy("m1")
        mark_repairing(cluster.members["m2"].data_dir, REQUESTED)
        cluster.start(["m2", "m3"])
        for name in ("m2", "m3"):
            assert (value_at(cluster, name, b"early"), value_at(cluster, name, b"late")) == (b"v", None)
        assert events(cluster, "m2", "old_data_set_aside"), "a repair must not discard it"
        (aside,) = (cluster.members["m3"].data_dir / "set-aside").iterdir()
        assert str(aside) in events(cluster, "m3", "old_data_set_aside")[0]["next_step"]
        shutil.copytree(aside, tmp_path / "data")
        peer = f"http://127.0.0.1:{free_port()}"
        copy = copy_of(tmp_path, "m3", f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}")
        with running(copy) as server, connect_blocking(server.url) as client:
            assert client.get("late").value == b"v"
        assert len(cluster.client("m1").members()) == 3


def test_serving_member_that_is_removed_by_force_asks_its_supervisor_for_a_restart():
    with cluster_of(3, "--initial-cluster-state", "auto") as cluster:
        cluster.wait_applied(cluster.client("m1").put(b"k", b"v").header.revision)
        cluster.kill("m1", "m3")
        cluster.pause("m2")
        cluster.launch("m1", FORCE)
        cluster.wait_healthy("m1")
        cluster.resume("m2")
        assert cluster.wait_exit("m2") == 1
        cluster.start(["m2"])
        assert events(cluster, "m2", "old_data_set_aside")


@pytest.mark.parametrize("advertises", [False, True])
def test_copy_may_be_forced_beside_the_cluster(tmp_path, advertises):
    with cluster_of(3) as cluster:
        cluster.wait_applied(cluster.client("m1").put(b"k", b"v").header.revision)
        cluster.terminate("m1")
        shutil.copytree(cluster.members["m1"].data_dir, tmp_path / "data")
        peer = f"http://127.0.0.1:{free_port()}"
        flags = [f"--listen-peer-urls={peer}", *[f"--initial-advertise-peer-urls={peer}"] * advertises]
        with running(copy_of(tmp_path, "m1", *flags)) as server, connect_blocking(server.url) as client:
            (member,) = client.cluster.members()
            assert (client.get("k").value, peer in member.peer_urls) == (b"v", advertises)
            cluster.start(["m1"])
            cluster.client("m1").put(b"k", b"new")
        assert len(cluster.client("m2").members()) == 3


def test_member_behind_a_proxy_is_not_taken_for_a_copy():
    """It listens on another port than the others dial."""
    with cluster_of(3) as cluster:
        cluster.kill("m1")
        cluster.wait_leader()
        cluster.launch("m1", FORCE)
        assert cluster.wait_exit("m1") != 0
        assert f"{FORCE} is refused" in cluster.members["m1"].log_text
        cluster.start(["m1"])
        assert len(cluster.client("m1").members()) == 3
