"""docs/upgrading.md, under load: three members go from the previous release to this build, and back."""

from __future__ import annotations

import json
import re
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

import trimaran
from tests.compatibility.released.released_build import PREVIOUS_VERSION, previous_release, released_build
from tests.evidence import real_disk
from tests.system.cluster.harness import wait_for
from tests.system.cluster.history import eventually
from tests.system.drills.load import Load, verify
from tests.system.drills.world import HOSTS, World
from trimaran.recipes import save_snapshot_blocking

pytestmark = [pytest.mark.long, pytest.mark.cluster]

PAGE = "docs/upgrading.md"
THREE = HOSTS[:3]
#: The cluster versions of the previous release, and of this build.
OLDER, NEWER = "3.7.6", "3.7.7"


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    with real_disk("drill-") as directory:
        world = World(directory, older=released_build(tmp_path / "older"))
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
    """Every member has to apply the leader's entry."""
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


def test_three_members_upgrade_and_go_back_under_load_without_data_loss(world: World) -> None:
    def install(drill: str, package: str) -> None:
        world.run(PAGE, drill, lambda block: re.sub(r"trimaran-[\d.]+", package, block))

    world.start()
    urls = [f"http://127.0.0.1:{world.ports[host][0]}" for host in THREE]
    with Load(world) as load, trimaran.connect_blocking(urls) as client:
        load.progress()
        write_with_ttls(client, "before")
        _one_goes_up_and_back(world, load)
        for drill, package, release, version in (
            ("upgrade", "trimaran-0.4.0", trimaran.__version__, NEWER),
            ("downgrade", "trimaran-0.2.0", PREVIOUS_VERSION, OLDER),
        ):
            install(drill, package)
            assert {release_of(world, host) for host in THREE} == {release}
            wait_for(f"version {version}", lambda version=version: cluster_versions(world) == {version})
            load.progress()
            a_lease_expires(world)
            assert ttl_keys(client) == [(b"1", 3600)] * 6
    verify(world, load.acknowledged)
    assert "Traceback" not in world.journals()


def test_closed_store_goes_back_after_the_manuals_call_and_a_snapshot_needs_none(tmp_path: Path) -> None:
    def run_older(program: str) -> subprocess.CompletedProcess[str]:
        command = [*previous, sys.executable, "-c", f"import trimaran, trimaran.recipes\n{program}"]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    previous = previous_release(tmp_path)
    read = "with trimaran.open_node_blocking(data_dir='{}') as store: print(store.get('k').value)"
    with trimaran.open_node_blocking(data_dir=tmp_path / "data") as store:
        store.put("k", b"v")
    with trimaran.open_node_blocking(data_dir=tmp_path / "data", force_new_cluster=True) as store:  # sets a token base
        save_snapshot_blocking(store, tmp_path / "saved.db")
    assert f"the cluster is at version {NEWER}" in run_older(read.format("data")).stderr

    restore = "trimaran.recipes.restore_snapshot('saved.db', data_dir='restored')\n"
    assert run_older(restore + read.format("restored")).stdout == "b'v'\n"

    with trimaran.open_store_blocking(tmp_path / "data") as store:
        store.maintenance.downgrade_enable(OLDER)
    done = run_older(read.format("data"))
    assert done.stdout == "b'v'\n", done.stderr


def _one_goes_up_and_back(world: World, load: Load) -> None:
    """The newer build leads two members that run the older one."""
    world.shell("ssh m1 /opt/trimaran/bin/pip install /usr/src/trimaran-0.4.0 && ssh m1 systemctl restart trimaran")
    world.client(world.leader()).move_leader(
        world.client("m1").status().header.member_id
    ) if world.leader() != "m1" else None
    assert (world.leader(), release_of(world, "m1")) == ("m1", trimaran.__version__)
    assert told(world, "m1")["etcdcluster"] == OLDER
    load.progress()
    with trimaran.connect_blocking(f"http://127.0.0.1:{world.ports['m1'][0]}") as client:
        write_with_ttls(client, "mixed")
    a_lease_expires(world)
    world.shell(
        "ssh m1 /opt/trimaran/bin/pip install /usr/src/trimaran-0.2.0 && ssh m1 systemctl restart trimaran; "
        + world.healthy
    )
