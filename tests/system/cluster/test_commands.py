"""Commands work while a majority does, although one of their endpoints is cut off from the other members."""

from types import SimpleNamespace

import pytest

from tests.apps.cli.ctl import trimaran
from tests.system.cluster.harness import cluster_of, wait_for
from tests.system.cluster.proxy import Policy, Rule
from trimaran import connect_blocking
from trimaran_client.process.system import SYSTEM

pytestmark = [pytest.mark.long, pytest.mark.cluster]

#: Short commands, and some that need the whole client.
COMMANDS = (
    *("put k v", "get k", "del k", "lease grant 600", "lease list", "lease timetolive 7b", "member list"),
    *("lease keep-alive --once 7b", "alarm list", "user list", "role list", "auth status", "ls", "usage", "list locks"),
)
#: Below the 7 s after which a member gives up a call, and the client would ask another.
TIMEOUTS = ("--command-timeout=6s", "--dial-timeout=60s")


@pytest.fixture(scope="module")
def cluster():
    """m1 is cut off, and knows that."""
    with cluster_of(3, "--no-strict-reconfig-check", memory=True) as cluster:
        cluster.network.set(["m1"], ["m2", "m3"], Policy(Rule.REFUSED))
        cluster.network.set(["m2", "m3"], ["m1"], Policy(Rule.REFUSED))
        with connect_blocking(cluster.members["m1"].address) as cut_off:
            wait_for("m1 has no leader", lambda: not cut_off.maintenance.status().leader)
        with connect_blocking(cluster.members[cluster.wait_leader(["m2", "m3"])].address, timeout_s=60) as client:
            client.lease_grant(3600, lease_id=0x7B)
        yield cluster


@pytest.fixture(autouse=True)
def _in_the_listed_order(monkeypatch):
    monkeypatch.setattr(SYSTEM.random, "sample", lambda urls, _count: urls)


def run(cluster, names, *words, stdin=""):
    endpoints = ",".join(cluster.members[name].address if name in cluster.members else name for name in names)
    return trimaran(SimpleNamespace(url=endpoints), *words, *TIMEOUTS, stdin=stdin)


@pytest.mark.parametrize("position", range(3))
def test_commands_avoid_the_member_without_a_leader(cluster, monkeypatch, position):
    monkeypatch.setattr(SYSTEM.random, "random", lambda: 0.0)  # the whole client's first turn
    names = ["m2", "m3"]
    names.insert(position, "m1")
    for words in COMMANDS:
        outcome = run(cluster, names, *words.split())
        assert (words, outcome.code, outcome.err) == (words, 0, "")
    assert run(cluster, names, "txn", stdin="\nput t 1\n\n\n").out.startswith("SUCCESS")


@pytest.mark.parametrize("words", ["get k --consistency=s", "member list --consistency=s", "list connections"])
def test_local_reads_work_if_no_endpoint_has_a_leader(cluster, words):
    assert run(cluster, ["m1", f"localhost:{cluster.members['m1'].client_port}"], *words.split()).code == 0


def test_promotion_goes_to_a_member_with_a_leader(cluster):
    assert "member not found" in run(cluster, ["m1", "m2", "m3"], "member", "promote", "1234567812345678").err


def test_leader_is_found_behind_an_endpoint_that_is_down(cluster):
    leader = cluster.wait_leader(["m2", "m3"])
    endpoints = ",".join(["unix:///nonexistent", *(member.address for member in cluster.members.values())])
    assert trimaran(SimpleNamespace(url=endpoints), "move-leader", leader).out.startswith("Leadership transferred")
