"""Reads of uncached values while a snapshot replaces the store. Few seeded runs have one at that moment."""

import pytest

from tests.system.mutations.inject import Mutation, mutated
from trimaran_client.data.requests import Get
from trimaran_testing.sim.plan_types import Features
from trimaran_testing.sim.rpc import Compact
from trimaran_testing.sim.script import scripted
from trimaran_testing.sim.violation import Violation

OLD, NEW = b"o" * 300, b"n" * 300


def values_read_during_an_install():
    with scripted(features=Features(small_cache=True), snapshot_count=5, snapshot_catchup_entries=1) as cluster:
        leader, follower = cluster.leader(), cluster.followers()[0]
        for number in range(20):
            cluster.put(b"k%d" % number, OLD)
        cluster.run(seconds=2)
        cluster.isolate(follower)
        cluster.run(seconds=5)
        for number in range(20):
            cluster.put(b"k%d" % number, NEW)
        cluster.call(Compact(leader.member.store.revision))
        cluster.run(seconds=5)
        cluster.heal()
        cluster.fault("slow worker", follower, seconds=10, value=400_000, detail="state")
        reads = []
        stop = cluster.every(0.02, lambda: reads.append(cluster.send(Get(b"k0", b"k1", serializable=True), follower)))
        cluster.wait_for_event(follower, "snapshot_installed")
        cluster.run(seconds=0.1)
        stop()
        return {cluster.wait(each).result.kvs[0].value for each in reads}


def test_every_read_returns_the_old_or_the_new_value():
    assert values_read_during_an_install() == {OLD, NEW}


@pytest.mark.source
def test_old_index_that_reads_the_new_store_is_found():
    bug = Mutation(
        "the old index reads the new store", "trimaran.mvcc.pending:Pending.detach", "self._view = None", "pass"
    )
    with mutated(bug), pytest.raises(Violation, match="is indexed but not stored"):
        values_read_during_an_install()
