"""docs/upgrading.md, under load: three members go from an earlier release to this build and back; and the steps that fail."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

import trimaran
from tests.compatibility.released.released_build import package_path, released_build
from tests.evidence import real_disk
from tests.system.cluster.harness import wait_for
from tests.system.cluster.history import eventually
from tests.system.drills.load import Load, verify
from tests.system.drills.world import HOSTS, World

pytestmark = [pytest.mark.long, pytest.mark.cluster]

PAGE = "docs/upgrading.md"
THREE = HOSTS[:3]
NEWER = "3.7.6"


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


def release_of(world: World, host: str) -> str:
    return re.search(r"version ([\d.]+)", world.shell(f"ssh {host} trimaran --version"))[1]


def a_lease_expires(world: World) -> None:
    """The leader logs that in the form of the cluster's version, and every member has to apply it."""
    client = world.client("m1")
    eventually("a response", lambda: client.put(b"leased", b"", client.grant(3).ID))
    for host in THREE:
        wait_for(f"the expiry at {host}", lambda host=host: not world.client(host).range(b"leased").kvs)


def write_with_ttls(client, stage: str) -> None:
    client.put(f"ttl/{stage}/put", b"1", ttl_s=3600)
    assert client.put_if_missing(f"ttl/{stage}/missing", b"1", ttl_s=3600)
    assert client.increment(f"ttl/{stage}/counter", ttl_s=3600) == 1


def ttl_keys(client) -> list[tuple[bytes, int]]:
    """The value and the granted TTL of each key from `write_with_ttls`."""
    return [(kv.value, client.lease_time_to_live(kv.lease).granted_ttl_s) for kv in client.get_prefix("ttl/")]


@pytest.mark.parametrize(
    ("release", "older"),
    [("2e27791", "3.7.5"), ("43178cb", "3.7.4"), ("8697483", "3.7.3"), ("401bb02", "3.7.1"), ("5aff342", "3.7.0")],
)
def test_three_members_upgrade_and_downgrade_under_load_without_data_loss(world: World, older: str) -> None:
    world.start()
    wait_for("the older version", lambda: cluster_versions(world) == {older})
    urls = [f"http://127.0.0.1:{world.ports[host][0]}" for host in THREE]
    with Load(world) as load, trimaran.connect_blocking(urls) as client:
        load.progress()
        write_with_ttls(client, "before")
        _one_goes_up_and_back(world, load, older)

        world.run(PAGE, "upgrade")
        wait_for("the newer version", lambda: cluster_versions(world) == {NEWER})
        load.progress()
        a_lease_expires(world)
        for host in THREE:
            wait_for(f"the incarnation of {host}", lambda host=host: "incarnation_recorded" in world.journal(host))

        assert ttl_keys(client) == [(b"1", 3600)] * 6
        for kv in client.get_prefix("ttl/"):
            client.lease_revoke(kv.lease)
        # Older builds load the leases before they check the version, so they give this error only without deadlines.
        assert not world.client("m2").range(b"ttl/", b"ttl0").kvs
        _the_older_build_is_refused(world, older)
        _the_older_build_does_not_join(world, older)

        write_with_ttls(client.using(timeout_s=30), "upgraded")  # a new view has not seen the RPC fail
        client.using(timeout_s=30).put("short", b"", ttl_s=10)
        world.run(PAGE, "downgrade", lambda block: block.replace("3.7.5", older).replace("0.5.0", "0.2.0"))
        assert cluster_versions(world) == {older}
        assert {told(world, host)["etcdserver"] for host in THREE} == {older}
        wait_for("the end of the downgrade", lambda: not world.client("m1").status().downgradeInfo.enabled)
        load.progress()
        a_lease_expires(world)
        write_with_ttls(client, "downgraded")
        assert ttl_keys(client) == [(b"1", 3600)] * 6
        wait_for("the expiry of a key from before the downgrade", lambda: client.get("short") is None)
    verify(world, load.acknowledged)
    world.shell("trimaran snapshot save after.db --endpoints http://10.0.0.1:2379")  # it rejects unknown state
    # The log of m1 still has entries of the newer build, but the older build knows that they are already applied.
    world.shell("ssh m1 systemctl stop trimaran; ssh m1 trimaran check /var/lib/trimaran/data")
    assert "Traceback" not in world.journals()


@pytest.mark.parametrize(("release", "older"), [("74990f9", "0.6.1"), ("f73f774", "0.7.0")])
def test_release_with_the_same_cluster_version_needs_no_downgrade_command(world: World, older: str) -> None:
    def install(package: str) -> None:
        world.run(PAGE, "upgrade", lambda block: re.sub(r"trimaran-[\d.]+", package, block))

    world.start()
    urls = [f"http://127.0.0.1:{world.ports[host][0]}" for host in THREE]
    with Load(world) as load, trimaran.connect_blocking(urls) as client:
        load.progress()
        write_with_ttls(client, "before")
        _one_goes_up_and_back(world, load, NEWER)
        for package, version in (("trimaran-0.4.0", trimaran.__version__), ("trimaran-0.2.0", older)):
            install(package)
            assert {release_of(world, host) for host in THREE} == {version}
            load.progress()
            a_lease_expires(world)
            assert ttl_keys(client) == [(b"1", 3600)] * 6
    verify(world, load.acknowledged)
    assert "Traceback" not in world.journals()


@pytest.mark.parametrize("opening", ["open_node_blocking", "open_store_blocking"])
def test_store_goes_back_to_the_last_release_with_its_expiring_keys(tmp_path: Path, opening: str) -> None:
    def run_older(code: str) -> subprocess.CompletedProcess[str]:
        program = f"import trimaran\nwith trimaran.{opening}(data_dir='data') as store: {code}"
        command = [sys.executable, "-c", program]
        return subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)

    environment = os.environ | {"PYTHONPATH": package_path(released_build(tmp_path / "older", "2e27791"))}
    run_older("store.put('ttl/before', b'1', ttl_s=3600)").check_returncode()
    with getattr(trimaran, opening)(data_dir=tmp_path / "data") as store:
        wait_for("the newer version", lambda: store.maintenance.status().storage_version == NEWER)
        write_with_ttls(store, "upgraded")
    refused = run_older("pass")
    # 0.5.0 loads the leases before it checks the version. The manual lists this error.
    assert "unpack requires a buffer of 8 bytes" in refused.stderr, refused.stderr

    with getattr(trimaran, opening)(data_dir=tmp_path / "data") as store:
        store.maintenance.downgrade_enable("3.7.5")
        wait_for("the older version", lambda: store.maintenance.status().storage_version == "3.7.5")
    read = run_older("print([store.lease_time_to_live(kv.lease).granted_ttl_s for kv in store.get_prefix('ttl/')])")
    assert read.stdout.strip() == str([3600] * 4), read.stderr


def _one_goes_up_and_back(world: World, load: Load, older: str) -> None:
    """While two members run the older build, no entry of the newer kind is logged, even if the newer build leads."""
    world.shell("ssh m1 /opt/trimaran/bin/pip install /usr/src/trimaran-0.4.0 && ssh m1 systemctl restart trimaran")
    world.client(world.leader()).move_leader(
        world.client("m1").status().header.member_id
    ) if world.leader() != "m1" else None
    assert (world.leader(), release_of(world, "m1")) == ("m1", trimaran.__version__)
    assert told(world, "m1") | {"storage": ""} == {"etcdserver": NEWER, "etcdcluster": older, "storage": ""}
    load.progress()
    with trimaran.connect_blocking(f"http://127.0.0.1:{world.ports['m1'][0]}") as client:
        write_with_ttls(client, "mixed")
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
