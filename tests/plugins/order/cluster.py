"""Clusters of real processes on a PostgreSQL database, and faults of the database."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from random import Random

from tests.plugins.order.server import Postgres
from tests.system.cluster.harness import Cluster, cluster_of
from tests.system.cluster.history import Load
from tests.system.cluster.nemeses import FAULT_S, NEMESES, SOME

#: Faults of processes; those of links and of a membership that is changed by hand do not exist here.
PROCESS_FAULTS = [
    NEMESES[name]
    for name in (
        *("kill_leader", "kill_follower", "kill_majority", "kill_all", "kill_again_and_again"),
        *("pause_leader", "pause_leader_briefly", "pause_follower", "interrupt_all", "stop_leader_in_order"),
    )
]


@contextmanager
def cluster_over(dsn: str, schema: str, size: int = 3, *flags: str) -> Iterator[Cluster]:
    order = ("--order", "postgresql", "--order-option", f"dsn={dsn}", "--order-option", f"schema={schema}")
    with cluster_of(size, *order, *flags) as cluster:
        yield cluster


def kill_database(server: Postgres, load: Load, chance: Random) -> None:
    """kill -9 at a random moment, and a while without a database."""
    server.kill()
    load.go_on(chance.uniform(0, 2 * FAULT_S))
    server.start()
    load.progress(SOME)


def cut_connections(server: Postgres, load: Load, chance: Random) -> None:
    """Most connections are cut in the middle of a call, many in the middle of a commit."""
    for _ in range(30):
        server.sql(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'trimaran' AND random() < 0.5"
        )
        load.go_on(chance.uniform(0, 0.2))
    load.progress(SOME)


def pause_database(server: Postgres, load: Load, chance: Random) -> None:
    """The server neither responds nor refuses connections."""
    server.pause()
    load.go_on(chance.uniform(0, 2 * FAULT_S))
    server.resume()
    load.progress(SOME)


DATABASE_FAULTS: Mapping[str, Callable[[Postgres, Load, Random], None]] = {
    each.__name__: each for each in (kill_database, cut_connections, pause_database)
}
