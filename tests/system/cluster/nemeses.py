"""Faults for a cluster under load. Each function leaves its fault in place; `Cluster.heal` repairs the cluster.

If a majority can still communicate, the test also requires progress: a cluster that is safe only because it stands
still does not pass.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from random import Random

from tests.system.cluster.harness import Cluster, pick, wait_for
from tests.system.cluster.history import Load
from tests.system.cluster.proxy import Policy, Rule

#: Number of responses that show progress.
SOME = 30
#: Longer than an election takes, so that the fault has an effect.
FAULT_S = 2.0

Nemesis = Callable[[Cluster, Load, Random], None]


def majority(cluster: Cluster) -> int:
    return len(cluster.names) // 2 + 1


def others(cluster: Cluster, name: str) -> list[str]:
    return [each for each in cluster.names if each != name]


def kill_leader(cluster: Cluster, load: Load, chance: Random) -> None:
    cluster.kill(cluster.wait_leader())
    load.progress(SOME)


def kill_follower(cluster: Cluster, load: Load, chance: Random) -> None:
    cluster.kill(chance.choice(cluster.followers()))
    load.progress(SOME)


def kill_majority(cluster: Cluster, load: Load, chance: Random) -> None:
    cluster.kill(*pick(chance, cluster.names, majority(cluster)))
    load.go_on(FAULT_S)


def kill_all(cluster: Cluster, load: Load, chance: Random) -> None:
    cluster.kill(*cluster.names)


def kill_again_and_again(cluster: Cluster, load: Load, chance: Random) -> None:
    """The second kill may come while the member is starting."""
    name = chance.choice(cluster.names)
    for _ in range(3):
        cluster.kill(name)
        cluster.launch(name)
        load.go_on(chance.uniform(0.3, 1.5))
    cluster.kill(name)


def pause_leader(cluster: Cluster, load: Load, chance: Random) -> None:
    """etcd issue 20418: a leader that was stopped does not know that time has passed."""
    cluster.pause(cluster.wait_leader())
    load.progress(SOME)
    load.go_on(chance.uniform(0, FAULT_S))


def pause_leader_briefly(cluster: Cluster, load: Load, chance: Random) -> None:
    """Pause the leader repeatedly, for about the time of an election: it comes back before, during or after one."""
    for _ in range(4):
        leader = cluster.wait_leader()
        cluster.pause(leader)
        load.go_on(chance.uniform(0.5, 1.5))
        cluster.resume(leader)
        load.progress(SOME)


def pause_follower(cluster: Cluster, load: Load, chance: Random) -> None:
    cluster.pause(chance.choice(cluster.followers()))
    load.progress(SOME)
    load.go_on(chance.uniform(0, FAULT_S))


def pause_majority(cluster: Cluster, load: Load, chance: Random) -> None:
    cluster.pause(*pick(chance, cluster.names, majority(cluster)))
    load.go_on(FAULT_S)


def cut_leader_off(cluster: Cluster, load: Load, chance: Random) -> None:
    leader = cluster.wait_leader()
    policy = Policy(chance.choice([Rule.SILENT, Rule.REFUSED]))
    cluster.network.set([leader], others(cluster, leader), policy)
    cluster.network.set(others(cluster, leader), [leader], policy)
    load.progress(SOME)
    load.go_on(chance.uniform(0, FAULT_S))


def deafen_leader(cluster: Cluster, load: Load, chance: Random) -> None:
    """The leader can send but receives nothing: check-quorum has to make it step down."""
    leader = cluster.wait_leader()
    cluster.network.set(others(cluster, leader), [leader], Policy(Rule.SILENT))
    load.progress(SOME)
    load.go_on(FAULT_S)


def mute_leader(cluster: Cluster, load: Load, chance: Random) -> None:
    leader = cluster.wait_leader()
    cluster.network.set([leader], others(cluster, leader), Policy(Rule.SILENT))
    load.progress(SOME)
    load.go_on(FAULT_S)


def deafen_follower(cluster: Cluster, load: Load, chance: Random) -> None:
    """The member starts elections all the time; pre-vote keeps it from replacing the leader."""
    follower = chance.choice(cluster.followers())
    cluster.network.set(others(cluster, follower), [follower], Policy(Rule.SILENT))
    load.progress(SOME)
    load.go_on(FAULT_S)


def mute_follower(cluster: Cluster, load: Load, chance: Random) -> None:
    follower = chance.choice(cluster.followers())
    cluster.network.set([follower], others(cluster, follower), Policy(Rule.SILENT))
    load.progress(SOME)
    load.go_on(FAULT_S)


def cut_one_link(cluster: Cluster, load: Load, chance: Random) -> None:
    """Two members cannot reach each other, but the others can reach both."""
    one, another = pick(chance, cluster.names, 2)
    cluster.network.set([one], [another], Policy(Rule.SILENT))
    cluster.network.set([another], [one], Policy(Rule.SILENT))
    load.progress(SOME)
    load.go_on(FAULT_S)


def split(cluster: Cluster, load: Load, chance: Random) -> None:
    """The network splits in two parts, and one of them has a majority."""
    minority = pick(chance, cluster.names, len(cluster.names) - majority(cluster))
    rest = [name for name in cluster.names if name not in minority]
    cluster.network.set(minority, rest, Policy(Rule.SILENT))
    cluster.network.set(rest, minority, Policy(Rule.SILENT))
    load.progress(SOME)
    load.go_on(FAULT_S)


def break_connections(cluster: Cluster, load: Load, chance: Random) -> None:
    for _ in range(10):
        cluster.network.break_connections(pick(chance, cluster.names, chance.randint(1, len(cluster.names))))
        load.go_on(chance.uniform(0.05, 0.4))
    load.progress(SOME)


def slow_links(cluster: Cluster, load: Load, chance: Random) -> None:
    """Each link has its own delay, so messages between two members can cross."""
    for sender in cluster.names:
        for target in others(cluster, sender):
            cluster.network.set([sender], [target], Policy(delay_s=chance.uniform(0.0, 0.15)))
    load.progress(SOME)
    load.go_on(FAULT_S)


def stop_leader_in_order(cluster: Cluster, load: Load, chance: Random) -> None:
    code = cluster.terminate(cluster.wait_leader())
    assert code == 0, f"it ended with {code}"
    load.progress(SOME)


def move_leader(cluster: Cluster, load: Load, chance: Random) -> None:
    for _ in range(4):
        leader = cluster.wait_leader()
        heir = chance.choice(others(cluster, leader))
        cluster.client(leader).move_leader(cluster.members[heir].id)
        load.progress(SOME // 3)


def interrupt_all(cluster: Cluster, load: Load, chance: Random) -> None:
    """SIGSTOP and SIGCONT for all members at once: no member has missed a message, but every clock has jumped."""
    for name in cluster.names:
        cluster.pause(name)
    load.go_on(FAULT_S)
    cluster.resume(*cluster.names)
    load.progress(SOME)


def replace_member(cluster: Cluster, load: Load, chance: Random) -> None:
    """A disk is lost: the member is removed, and a new one joins under load."""
    gone = chance.choice(cluster.names)
    cluster.kill(gone)
    through = cluster.wait_leader(cluster.up())
    load.leave(gone)
    cluster.client(through).member_remove(cluster.members[gone].id)
    cluster.forget(gone)
    joining = cluster.add(through=through)
    cluster.join(joining.name)
    cluster.wait_healthy(joining.name)
    load.come(joining.name)
    load.progress(SOME)


def remove_leader(cluster: Cluster, load: Load, chance: Random) -> None:
    """A learner is added and promoted first, so that the number of voters stays the same."""
    leader = cluster.wait_leader()
    joining = cluster.add(through=leader, learner=True)
    cluster.join(joining.name)
    cluster.wait_healthy(joining.name)
    wait_for("the promotion", lambda: cluster.client(leader).member_promote(joining.id))
    load.come(joining.name)
    load.leave(leader)
    cluster.client(leader).member_remove(cluster.members[leader].id)
    assert cluster.wait_exit(leader) == 0
    cluster.forget(leader)
    load.progress(SOME)


NEMESES: Mapping[str, Nemesis] = {
    each.__name__: each
    for each in (
        kill_leader,
        kill_follower,
        kill_majority,
        kill_all,
        kill_again_and_again,
        pause_leader,
        pause_leader_briefly,
        pause_follower,
        pause_majority,
        interrupt_all,
        cut_leader_off,
        deafen_leader,
        mute_leader,
        deafen_follower,
        mute_follower,
        cut_one_link,
        split,
        break_connections,
        slow_links,
        stop_leader_in_order,
        move_leader,
        replace_member,
        remove_leader,
    )
}
