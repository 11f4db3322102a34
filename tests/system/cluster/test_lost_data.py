"""A member that has lost its data, or has an outdated copy of it, stops and never votes."""

import shutil

import pytest
import trio

from tests.system.cluster.harness import TOKEN, cluster_of, events, wait_for
from tests.system.cluster.history import eventually
from tests.system.durability.nodes import QUIET, filled, save_snapshot, settings
from trimaran.state.membership import cluster_id
from trimaran_server.lifecycle import open_node
from trimaran_tools.restore import run_restore
from trimaran_tools.state_digest import StateDigest

pytestmark = [pytest.mark.long, pytest.mark.cluster]

REMEDY = "remove it (`member remove`) if it is still listed, add it again (`member add`)"


def wait_recorded(cluster):
    for name in cluster.names:
        wait_for(f"{name} is recorded", lambda name=name: events(cluster, name, "incarnation_recorded"))


def copy_volume(cluster, name):
    """Returns a function that rolls the stopped member back to this copy."""
    data, copy = cluster.members[name].data_dir, cluster.directory / "copy"
    cluster.terminate(name)
    shutil.copytree(data, copy)
    cluster.start([name])

    def roll_back():
        cluster.wipe(name)
        copy.rename(data)

    return roll_back


@pytest.fixture
def three():
    with cluster_of(3) as cluster:
        wait_recorded(cluster)
        cluster.wait_applied(
            eventually("a response", lambda: cluster.client("m1").put(b"k", b"before")).header.revision
        )
        yield cluster


def assert_refused(cluster, name):
    assert cluster.wait_exit(name, 60) == 1
    assert REMEDY in cluster.members[name].log_text.splitlines()[-1]


def test_a_copy_of_another_members_data_is_refused(three):
    three.terminate("m1")
    three.terminate("m2")
    three.wipe("m2")
    shutil.copytree(three.members["m1"].data_dir, three.members["m2"].data_dir)
    (three.members["m2"].data_dir / "member").write_text(
        (three.members["m1"].data_dir / "member")
        .read_text()
        .replace(f"{three.members['m1'].id:x}", f"{three.members['m2'].id:x}")
    )
    three.launch("m2")
    assert_refused(three, "m2")


def test_outdated_copy_is_refused_permanently_once_the_leader_has_noticed():
    with cluster_of(3, "--election-timeout", "3000") as three:
        wait_recorded(three)
        leader = three.wait_leader()
        name, other = (each for each in three.names if each != leader)
        roll_back = copy_volume(three, name)
        three.terminate(other)
        three.client(leader).put(b"k", b"needs its acknowledgement")
        three.start([other])
        three.kill(name)
        roll_back()
        three.launch(name)
        assert_refused(three, name)
        assert "lost log entries" in events(three, name, "data_lost")[0]["reason"]
        three.kill(leader, other)
        three.launch(name)
        assert_refused(three, name)
        three.launch(name, "--force-new-cluster")  # the last resort remains
        three.wait_healthy(name)
        three.terminate(name)
        three.start([name])


def test_the_real_data_stays_usable_after_a_cluster_of_empty_volumes_has_refused_it(three):
    for name, member in three.members.items():
        three.terminate(name)
        member.data_dir.rename(member.directory / "unmounted")
    three.start()
    wait_for("the empty m1 is recorded", lambda: len(events(three, "m1", "incarnation_recorded")) == 2)
    three.wait_applied(eventually("a response", lambda: three.client("m1").put(b"other", b"")).header.revision)

    def mount(name):
        three.kill(name)
        three.wipe(name)
        (three.members[name].directory / "unmounted").rename(three.members[name].data_dir)

    mount("m1")
    three.launch("m1")
    wait_for("a refusal", lambda: events(three, "m1", "data_lost") or events(three, "m1", "peer_refused"))
    three.kill("m1")
    mount("m2")
    mount("m3")
    three.start()
    assert eventually("a response", lambda: three.client("m1").range(b"k")).kvs[0].value == b"before"


def test_a_restored_member_does_not_follow_members_that_started_empty(tmp_path, monkeypatch):
    saved = tmp_path / "snapshot.db"

    async def save():
        async with open_node(filled_config, log=QUIET) as node:
            await save_snapshot(node, saved)

    filled_config = filled(tmp_path / "source")
    trio.run(save)
    with cluster_of(3, start=False) as three:
        m1 = three.members["m1"]
        founding = {"initial_cluster": three.line(), "initial_cluster_token": TOKEN, "listen_peer_urls": (m1.peer_url,)}
        run_restore(saved, settings(m1.data_dir, name="m1", initial_advertise_peer_urls=(m1.peer_url,), **founding))
        three.start(["m2", "m3"])
        three.launch("m1")
        refusals = wait_for("a refusal", lambda: events(three, "m1", "peer_refused"))
        assert "only one was restored" in refusals[0]["reason"]

        # Earlier releases gave a restored member the cluster ID of an empty one.
        three.kill("m1")
        shutil.rmtree(m1.data_dir)
        monkeypatch.setattr(StateDigest, "cluster_id", lambda _, members: cluster_id(members))
        run_restore(saved, settings(m1.data_dir, name="m1", initial_advertise_peer_urls=(m1.peer_url,), **founding))
        three.launch("m1")
        assert three.wait_exit("m1", 60) == 1
        assert "do not delete any data directory" in events(three, "m1", "diverged")[0]["next_step"]


def test_members_with_other_states_or_none_do_not_join_a_restored_member(tmp_path):
    snapshot = tmp_path / "snapshot.db"

    async def save():
        async with open_node(settings(tmp_path / "source"), log=QUIET) as node:
            await save_snapshot(node, snapshot)

    trio.run(save)
    with cluster_of(3, start=False) as three:
        founding = {"initial_cluster": three.line(), "initial_cluster_token": TOKEN}
        for bump, name in enumerate(("m1", "m2")):
            member = three.members[name]
            urls = dict.fromkeys(("listen_peer_urls", "initial_advertise_peer_urls"), (member.peer_url,))
            run_restore(snapshot, settings(member.data_dir, name=name, **urls, **founding), bump_revision=bump)
            three.launch(name)
        for name in ("m1", "m2"):
            refusals = wait_for("a refusal", lambda name=name: events(three, name, "peer_refused"))
            assert "restored from different states" in refusals[0]["reason"]
        three.launch("m3")
        assert three.wait_exit("m3", 60) != 0
        assert "was restored from a backup, but its member m3 has no data" in three.members["m3"].log_text
