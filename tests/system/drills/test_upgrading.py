"""docs/upgrading.md, under load: three members go from an earlier release to this build and back; and the steps that fail."""

from __future__ import annotations

import json
import re
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.compatibility.released.released_build import released_build
from tests.evidence import real_disk
from tests.system.cluster.harness import wait_for
from tests.system.cluster.history import eventually
from tests.system.drills.load import Load, verify
from tests.system.drills.world import HOSTS, World

pytestmark = pytest.mark.long

PAGE = "docs/upgrading.md"
THREE = HOSTS[:3]
NEWER = "3.7.5"


@pytest.fixture
def world(tmp_path: Path, release: str) -> Iterator[World]:
    with real_disk("drill-") as directory:
        world = World(directory, older=released_build(tmp_path / "older", release))
        try:
            yield world
        finally:
            world.close()


def told(world: World, host: str) -> dict[str, str]:
    """The member's response at /version."""
    with urllib.request.urlopen(f"http://127.0.0.1:{world.ports[host][0]}/version", timeout=30) as response:
        page: dict[str, str] = json.load(response)
        return page


def cluster_versions(world: World) -> set[str]:
    return {told(world, host)["etcdcluster"] for host in THREE}


def a_lease_expires(world: World) -> None:
    """The leader logs that in the form of the cluster's version, and every member has to apply it."""
    client = world.client("m1")
    eventually("a response", lambda: client.put(b"leased", b"", client.grant(3).ID))
    for host in THREE:
        wait_for(f"the expiry at {host}", lambda host=host: not world.client(host).range(b"leased").kvs)


@pytest.mark.parametrize(
    ("release", "older"), [("43178cb", "3.7.4"), ("8697483", "3.7.3"), ("401bb02", "3.7.1"), ("5aff342", "3.7.0")]
)
def test_three_members_upgrade_and_downgrade_under_load_without_data_loss(world: World, older: str) -> None:
    world.start()
    wait_for("the older version", lambda: cluster_versions(world) == {older})
    with Load(world) as load:
        load.progress()
        _one_goes_up_and_back(world, load, older)

        world.run(PAGE, "upgrade")
        wait_for("the newer version", lambda: cluster_versions(world) == {NEWER})
        load.progress()
        a_lease_expires(world)
        for host in THREE:
            wait_for(f"the incarnation of {host}", lambda host=host: "incarnation_recorded" in world.journal(host))

        _the_older_build_is_refused(world, older)
        _the_older_build_does_not_join(world, older)

        world.run(PAGE, "downgrade", lambda block: block.replace("3.7.4", older).replace("0.4.1", "0.2.0"))
        assert cluster_versions(world) == {older}
        assert {told(world, host)["etcdserver"] for host in THREE} == {older}
        wait_for("the end of the downgrade", lambda: not world.client("m1").status().downgradeInfo.enabled)
        load.progress()
        a_lease_expires(world)
    verify(world, load.acknowledged)
    world.shell("trimaran snapshot save after.db --endpoints http://10.0.0.1:2379")  # it rejects unknown state
    # The log of m1 still has entries of the newer build, but the older build knows that they are already applied.
    world.shell("ssh m1 systemctl stop trimaran; ssh m1 trimaran check /var/lib/trimaran/data")
    assert "Traceback" not in world.journals()


def _one_goes_up_and_back(world: World, load: Load, older: str) -> None:
    """While two members run the older build, no entry of the newer kind is logged, even if the newer build leads."""
    world.shell("ssh m1 /opt/trimaran/bin/pip install /usr/src/trimaran-0.4.0 && ssh m1 systemctl restart trimaran")
    world.client(world.leader()).move_leader(
        world.client("m1").status().header.member_id
    ) if world.leader() != "m1" else None
    assert world.leader() == "m1"
    assert told(world, "m1") | {"storage": ""} == {"etcdserver": NEWER, "etcdcluster": older, "storage": ""}
    load.progress()
    a_lease_expires(world)
    world.shell(
        "ssh m1 /opt/trimaran/bin/pip install /usr/src/trimaran-0.2.0 && ssh m1 systemctl restart trimaran; "
        + world.healthy
    )


def _the_older_build_is_refused(world: World, older: str) -> None:
    """The older build refuses to start on a directory of the newer version, and does not change it."""
    said = world.shell(
        "ssh m2 systemctl stop trimaran; ssh m2 /opt/trimaran/bin/pip install /usr/src/trimaran-0.2.0; "
        "ssh m2 systemctl start trimaran",
        fails=True,
    )
    assert re.search(f"the cluster is at version {NEWER}, (and|but) this build (is of|has) version {older}", said)
    world.shell(
        "ssh m2 /opt/trimaran/bin/pip install /usr/src/trimaran-0.4.0; ssh m2 systemctl start trimaran; "
        + world.healthy
    )


def _the_older_build_does_not_join(world: World, older: str) -> None:
    peer = f"http://127.0.0.1:{world.ports['m4'][1]}"
    # The response is "unhealthy cluster" until a member that has just come back has been up for 5 seconds.
    world.shell(f"until trimaran member add m4 --learner --peer-urls {peer}; do sleep 0.5; done")
    cluster = ",".join(f"{host}=http://127.0.0.1:{world.ports[host][1]}" for host in HOSTS)
    own = ['name = "m4"', 'data-dir = "/var/lib/trimaran/data"', f'listen-peer-urls = "{peer}"']
    own += [
        f'initial-advertise-peer-urls = "{peer}"',
        f'initial-cluster = "{cluster}"',
        'initial-cluster-state = "existing"',
    ]
    own += [f'listen-client-urls = "http://127.0.0.1:{world.ports["m4"][0]}"']
    (world.directory / "m4/etc/trimaran/trimaran.toml").write_text("\n".join(own))
    said = world.shell("ssh m4 systemctl start trimaran", fails=True)
    assert re.search(f"the cluster is at version {NEWER}, (and|but) this build (is of|has) version {older}", said)
    added = next(member for member in world.client("m1").members() if member.peerURLs[0] == peer)
    world.client("m1").member_remove(added.ID)
