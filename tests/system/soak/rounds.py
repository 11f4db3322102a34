"""One round of the soak test: a new cluster, every operation under load, and the checks."""

import time
from random import Random

from tests.system.cluster.history import Load
from tests.system.soak.combination import cluster_with, draw
from tests.system.soak.operations import BALLAST, BALLAST_END, BALLAST_KEYS, OPERATIONS, abandon_lists, write_ballast
from tests.system.soak.races import RACES, revoke_role_of_queued_writes
from tests.system.soak.recipes import run_recipes
from tests.system.soak.restores import check_restores, sampled_hashes
from tests.system.soak.usage import highest_usage, wait_for_baseline, with_full_backup_buffer


def run_round(seed, report):
    """Raises AssertionError. `report` gets a line for each step."""
    chance = Random(seed)
    with cluster_with(draw(seed)) as cluster:
        old = write_ballast(cluster.client("m1"), b"o")
        cluster.wait_applied(write_ballast(cluster.client("m1"), b"n"))
        cluster.disconnect()
        baseline = highest_usage(cluster)._replace(unnamed_files=0)
        with Load(cluster, b"soak", chance, clients=4, compacts=False) as load:
            abandon_lists(load, chance, old)
            # Now, because later operations restart the members.
            wait_for_baseline(cluster, baseline, ["memory_mib"], within_s=5)
            load.compacts = True
            with sampled_hashes(load, Random(seed)) as samples:
                for operation in [*chance.sample(OPERATIONS, len(OPERATIONS)), *RACES]:
                    began = time.monotonic()
                    detail = operation(load, chance)
                    load.progress(50)
                    report(f"{operation.__name__}: {time.monotonic() - began:.1f} s {detail or ''}".rstrip())
            load.judge()
        for name in cluster.names:
            kvs = cluster.client(name).range(BALLAST, BALLAST_END, timeout_s=30).kvs
            assert [kv.value[:1] for kv in kvs] == [b"n"] * BALLAST_KEYS
        cluster.disconnect()
        if cluster.database is not None:
            baseline = with_full_backup_buffer(baseline)
        report(f"{load.answered} responses; {baseline} is now {wait_for_baseline(cluster, baseline)}")
        report(check_restores(cluster, samples, chance))
        report(run_recipes(cluster, chance))  # after the load, because its history must explain every revision
        if cluster.combination.features.auth and not cluster.combination.features.policy:  # that allows everyone
            report(revoke_role_of_queued_writes(cluster, chance))
