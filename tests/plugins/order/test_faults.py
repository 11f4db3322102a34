"""Members on a real PostgreSQL server, under load and faults of the processes and of the database.

After each fault, the history of all clients and watchers is checked. TRIMARAN_FAULT_SEED sets the random choices.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from random import Random

import grpc
import pytest

from tests.plugins.order.cluster import DATABASE_FAULTS, PROCESS_FAULTS, cluster_over
from tests.plugins.order.server import Postgres, dsn_of, postgres_pair
from tests.seeds import fault_seed
from tests.system.cluster.harness import Cluster, events, wait_for
from tests.system.cluster.history import Load, check_hashes, open_requests
from tests.system.cluster.nemeses import SOME, Nemesis
from trimaran.api import messages as pb
from trimaran.api.errors import HistoryLost
from trimaran_client.data import wire
from trimaran_client.data.requests import WatchFrom

pytestmark = [pytest.mark.long, pytest.mark.cluster]

SEED = fault_seed()


@pytest.fixture(scope="module")
def three(postgres: Postgres) -> Iterator[Cluster]:
    with cluster_over(postgres.dsn(), "faults") as cluster:
        yield cluster


def finish(cluster: Cluster, load: Load) -> None:
    cluster.heal()
    cluster.wait_leader()
    load.progress(SOME)
    load.judge()
    crashes = cluster.crashes()
    assert not crashes, "\n".join(crashes)


@pytest.mark.parametrize("nemesis", PROCESS_FAULTS, ids=lambda nemesis: nemesis.__name__)
def test_guarantees_hold_under_fault(three: Cluster, nemesis: Nemesis) -> None:
    chance = Random(SEED)
    with Load(three, nemesis.__name__.encode(), chance) as load:
        nemesis(three, load, chance)
        finish(three, load)


@pytest.mark.parametrize("name", DATABASE_FAULTS)
def test_guarantees_hold_after_an_operator_action(three: Cluster, postgres: Postgres, name: str) -> None:
    chance = Random(SEED)
    with Load(three, name.encode(), chance) as load:
        DATABASE_FAULTS[name](postgres, load, chance)
        finish(three, load)


def test_a_synchronous_standby_takes_over() -> None:
    chance = Random(SEED)
    with postgres_pair(synchronous=True) as (primary, standby), cluster_over(dsn_of(primary, standby), "ha") as cluster:
        with Load(cluster, b"k", chance) as load:
            load.progress(SOME)
            primary.kill()
            standby.promote()
            finish(cluster, load)
        assert not [event for name in cluster.names for event in events(cluster, name, "entries_lost")]


def test_writes_wait_for_the_synchronous_standby() -> None:
    """Without it, nothing is acknowledged, as the response would be lost with the primary."""
    with postgres_pair(synchronous=True) as (primary, standby), cluster_over(primary.dsn(), "ha", 1) as cluster:
        client = cluster.client("m1")
        client.put(b"a", b"1")
        standby.kill()
        with pytest.raises(grpc.RpcError, match="DEADLINE_EXCEEDED"):
            client.put(b"a", b"2", timeout_s=1)
        standby.start()
        wait_for("writes resume", lambda: client.put(b"a", b"3"))


def test_a_lagging_standby_is_detected() -> None:
    """Members have applied, and clients have seen, what the new primary does not have."""
    with (
        postgres_pair(synchronous=False) as (primary, standby),
        cluster_over(dsn_of(primary, standby), "ha", 3, "--order-option", "allow_async_replication=true") as cluster,
    ):
        client = cluster.client("m1")
        client.put(b"kept", b"1")
        [(position,)] = primary.sql("SELECT pg_current_wal_lsn()::text")
        wait_for("the standby has it", lambda: standby.sql(f"SELECT 1 WHERE pg_last_wal_replay_lsn() >= '{position}'"))
        standby.kill()
        for number in range(20):
            client.put(b"lost", b"%d" % number)
        seen = client.range(b"lost").header.revision
        stopping = threading.Event()
        watch = open_requests([wire.watch_request(WatchFrom(b"lost", b"", seen + 1))], stopping)
        stream = client.stream("Watch/Watch", watch, pb.WatchResponse)
        assert next(stream).created
        primary.kill()
        standby.start()
        standby.promote()
        with pytest.raises(grpc.RpcError) as ended:
            next(stream)
        stopping.set()
        assert ended.value.details() == HistoryLost.text
        for name in cluster.names:
            lost = wait_for(f"{name} has noticed", lambda name=name: events(cluster, name, "entries_lost"))
            assert ["failed over" in each["reason"] for each in lost] == [True]
        new = wait_for("writes resume", lambda: client.put(b"new", b"1")).header.revision
        assert new < seen
        cluster.wait_applied(new)
        assert [cluster.client(name).range(b"lost").count for name in cluster.names] == [0, 0, 0]
        check_hashes(cluster, new)
