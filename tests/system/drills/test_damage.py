"""Under load, one member of three is stopped, gets random bytes in its state files, and is started again.

TRIMARAN_FAULT_ROUNDS sets the number of rounds, and TRIMARAN_FAULT_SEED their random choices. Run it with `-s` to see
how many ended in a repair.
"""

import os
import sys
from collections import Counter
from random import Random

import pytest

from tests.seeds import fault_seed
from tests.system.cluster.harness import cluster_of, events
from tests.system.cluster.history import Load, eventually
from tests.system.cluster.nemeses import SOME
from tests.system.soak.damage import forget_repairs, overwrite, state_files, wait_until_sound
from trimaran.api import messages as pb

pytestmark = [pytest.mark.long, pytest.mark.cluster]

SEED = fault_seed()
ROUNDS = int(os.environ.get("TRIMARAN_FAULT_ROUNDS", "3"))
#: With a small cache, values are read from the damaged files.
FLAGS = {"m1": (), "m2": ("--value-cache-bytes", "500"), "m3": ("--storage", "lmdb")}
#: Keys that the load does not touch, so that most of a state file is live data.
KEPT, KEPT_END, KEPT_KEYS = b"kept/", b"kept0", 1_000


def write_kept(client, chance, numbers):
    """Returns the pairs, once they are acknowledged."""
    pairs = {KEPT + b"%d" % number: chance.randbytes(chance.randrange(2_000)) for number in numbers}
    puts = [pb.RequestOp(request_put=pb.PutRequest(key=key, value=value)) for key, value in pairs.items()]
    eventually("a write", lambda: client.call("KV/Txn", pb.TxnRequest(success=puts), pb.TxnResponse, 30))
    return pairs


def check_kept(cluster, name, kept):
    """The first response counts. It is serializable, so it comes from this member's state alone."""
    found = eventually("a response", lambda: cluster.client(name).range(KEPT, KEPT_END, serializable=True), 60)
    pairs = {kv.key: kv.value for kv in found.kvs}
    assert [key for key in sorted({*pairs, *kept}) if pairs.get(key) != kept.get(key)] == [], f"wrong on {name}"


def repairs(cluster):
    return Counter({name: len(events(cluster, name, "repair_finished")) for name in cluster.names})


def damage_one(cluster, name, number, chance, kept):
    data_dir = cluster.members[name].data_dir
    with Load(cluster, b"round-%d" % number, chance, clients=4) as load:
        stop = chance.choice((cluster.kill, cluster.terminate))
        stop(name)
        damage = overwrite(state_files(data_dir), chance)
        sys.stderr.write(f"round {number} of seed {SEED}: {stop.__name__} {name}, overwrite {damage}\n")
        load.progress(SOME)
        cluster.launch(name)
        cluster.wait_healthy(name, 60)
        check_kept(cluster, name, kept)
        wait_until_sound(cluster, name)
        load.progress(SOME)
        load.judge()
    for each in cluster.names:
        check_kept(cluster, each, kept)
        forget_repairs(cluster.members[each].data_dir)


def test_damaged_member_gives_no_wrong_answer_and_loses_no_write():
    chance, kept, damaged, repaired = Random(SEED), {}, Counter(), Counter()
    with cluster_of(3, "--snapshot-count", "200", start=False) as cluster:
        for name, flags in FLAGS.items():
            cluster.members[name].flags = flags
        cluster.start()
        for first in range(0, KEPT_KEYS, 100):
            kept |= write_kept(cluster.client("m1"), chance, range(first, first + 100))
        unrepaired = set()
        for number in range(ROUNDS):
            name, before = chance.choice(cluster.names), repairs(cluster)
            kept |= write_kept(cluster.client(name), chance, chance.sample(range(KEPT_KEYS), 20))
            cluster.wait_applied(cluster.client(name).range(KEPT).header.revision)
            damage_one(cluster, name, number, chance, kept)
            damaged[name] += 1
            repaired[name] += name in repairs(cluster) - before
            now_repaired = set(repairs(cluster) - before)
            assert now_repaired <= {name, *unrepaired}, "an intact member was repaired"
            unrepaired = {name, *unrepaired} - now_repaired  # damage in unused space may matter later
    assert repaired.total() or ROUNDS < 20
    by_member = ", ".join(f"{name}: {repaired[name]} of {damaged[name]}" for name in FLAGS)
    sys.stderr.write(f"{repaired.total()} of {ROUNDS} rounds ended in a repair ({by_member})\n")
