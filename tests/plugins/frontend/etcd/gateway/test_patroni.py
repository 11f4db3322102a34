"""Patroni with a real PostgreSQL on a cluster of three members: a common use of etcd."""

from __future__ import annotations

import subprocess
from functools import partial
from pathlib import Path

import pytest

from tests.plugins.frontend.etcd.gateway.postgres import (
    LOOP_S,
    PostgresNode,
    postgres_nodes,
    require_postgres,
    wait_for,
)
from tests.system.cluster.harness import cluster_of

pytestmark = pytest.mark.long


def write(node: PostgresNode, written: list[int]) -> bool:
    """Insert one more row; return whether it was acknowledged."""
    number = len(written) + 1
    try:
        node.sql(f"INSERT INTO rows VALUES ({number}) ON CONFLICT DO NOTHING")
    except subprocess.CalledProcessError:
        return False
    written.append(number)
    return True


def rows(node: PostgresNode) -> list[int]:
    return [int(line) for line in node.sql("SELECT n FROM rows ORDER BY n").split()]


def test_postgres_survives_the_loss_of_its_primary_and_of_the_stores_leader(client_python: Path) -> None:
    """One long test, as PostgreSQL starts slowly: the store's leader dies, then the primary, which then returns."""
    require_postgres()
    with cluster_of(3) as cluster:
        stores = [member.address for member in cluster.members.values()]
        with postgres_nodes(("one", "two"), client_python, stores) as (one, two):
            one.start()
            wait_for("one is the primary", lambda: one.runs_as("primary"))
            two.start()
            wait_for("two follows", two.streams)
            wait_for("what one acknowledges is on two", one.has_synchronous_standby)
            written: list[int] = []
            one.sql("CREATE TABLE rows (n int PRIMARY KEY)")
            assert write(one, written)

            killed = cluster.wait_leader()
            cluster.kill(killed)
            _hears_of_the_new_leader(one, two)
            assert one.runs_as("primary"), "PostgreSQL failed over for a member of the store"
            assert one.status()["timeline"] == two.status()["timeline"] == 1
            assert write(one, written)
            cluster.start([killed])

            wait_for("what one acknowledges is on two", one.has_synchronous_standby)
            for _ in range(20):
                assert write(one, written)
            one.kill()
            assert not write(one, []), "PostgreSQL has outlived its kill -9"
            wait_for("two is promoted", lambda: two.runs_as("primary"))
            assert rows(two) == written
            assert write(two, written)

            one.start()
            wait_for("one is back as a replica", one.streams)
            wait_for("what two acknowledges is on one", two.has_synchronous_standby)
            assert write(two, written)
            wait_for("one has it all", lambda: rows(one) == written)
            assert one.status()["timeline"] == two.status()["timeline"] == 2


def _hears_of_the_new_leader(*nodes: PostgresNode) -> None:
    """Wait until each node has run a Patroni loop without the store's old leader; Patroni reports its last loop."""
    for node in nodes:
        before = node.status()["dcs_last_seen"]
        # The first loop may have begun before the leader's death; one that ends more than LOOP_S later has not.
        wait_for(f"{node.name} asks the store", partial(_seen_after, node, before + LOOP_S))


def _seen_after(node: PostgresNode, second: int) -> bool:
    return bool(node.status().get("dcs_last_seen", 0) > second)
