"""What operators and faults do to a cluster during a round. Each operation leaves all members healthy.

An operation may return a text for the report.
"""

import hashlib
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import grpc

from tests.plugins.order.cluster import DATABASE_FAULTS
from tests.system.cluster.hanging_disk import hanging
from tests.system.cluster.harness import events, wait_for
from tests.system.cluster.history import Watcher, eventually
from tests.system.soak import damage
from tests.system.soak.rotation import rotate_key
from trimaran.api import messages as pb

#: Keys that the load does not touch, so that snapshots, backups and lists take several turns.
BALLAST, BALLAST_END = b"ballast/", b"ballast0"
BALLAST_KEYS, VALUE_BYTES = 2_000, 5_000
SLOW_S = 60.0


def write_ballast(client, filler):
    """Returns the revision."""
    for first in range(0, BALLAST_KEYS, 100):
        puts = [pb.PutRequest(key=BALLAST + b"%d" % n, value=filler * VALUE_BYTES) for n in range(first, first + 100)]
        request = pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in puts])
        response = eventually("a write", lambda request=request: client.call("KV/Txn", request, pb.TxnResponse, SLOW_S))
    return response.header.revision


def abandon_lists(load, chance, revision):
    """Clients list an old revision, four at a time, and give up before the response."""
    client = load.cluster.client(chance.choice(load.targets))
    request = pb.RangeRequest(
        key=BALLAST, range_end=BALLAST_END, limit=1, revision=revision, sort_order="DESCEND", sort_target="MOD"
    )

    def timed(timeout_s):
        began = time.monotonic()
        try:
            client.call("KV/Range", request, pb.RangeResponse, timeout_s)
        except grpc.RpcError as error:
            if error.code() not in (grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED):
                raise
        return time.monotonic() - began

    eventually("a connection", client.status)
    alone_s = min(timed(SLOW_S) for _ in range(3))
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(timed, [chance.uniform(1, 3) * alone_s for _ in range(80)]))


def back_up(load, chance):
    """One backup is abandoned, and one is verified."""
    with load.cluster.connect(chance.choice(load.targets)) as client:
        eventually("a connection", client.status)
        abandoned = client.snapshot()
        next(abandoned)
        abandoned.cancel()
        *parts, digest = [response.blob for response in client.snapshot()]
    assert sum(map(len, parts)) > BALLAST_KEYS * VALUE_BYTES
    assert hashlib.sha256(b"".join(parts)).digest() == digest


def defragment(load, chance):
    for name in chance.sample(load.targets, 2):
        client = load.cluster.client(name)
        request = pb.DefragmentRequest()
        eventually(
            "a defragmentation",
            lambda c=client, r=request: c.call("Maintenance/Defragment", r, pb.DefragmentResponse, SLOW_S),
        )


def diagnose(load, chance):
    """`top` sees the load on all members, and `list` its watches."""
    client = load.cluster.client(chance.choice(load.targets))

    def complete(name, request, response):
        found = client.call(f"/trimaran.Diagnostics/{name}", request, response, SLOW_S)
        return None if any(each.error for each in found.members) else found

    top = wait_for("all members count", lambda: complete("Top", pb.TopRequest(milliseconds=1_000), pb.TopResponse))
    assert sum(row.requests for row in top.clients) == top.total.requests > 0
    assert wait_for("all members list", lambda: complete("Watches", pb.WatchesRequest(), pb.WatchesResponse)).count


def kill_leader(load, chance):
    """It is killed, or stops after a write error. If it has a state on disk, that is damaged or outdated afterwards."""
    cluster = load.cluster
    name = cluster.wait_leader()
    data_dir = cluster.members[name].data_dir
    fault = cluster.combination.state_fault if damage.state_files(data_dir) else ""
    if fault == "older state":
        copy = damage.copy_data(cluster, name)
        load.progress(150)  # usually enough for the log to be truncated
    if fault == "wrong bytes while it runs":
        with damage.frozen(cluster, name):  # a repair would move the files away
            damage.overwrite(damage.state_files(data_dir), chance)
        load.progress(20)
    elif fault and cluster.combination.write_error:
        damage.fail_writes(cluster, name)
    cluster.kill(name)
    if fault == "wrong bytes":
        damage.overwrite(damage.state_files(data_dir), chance)
    elif fault == "older state":
        damage.put_state_back(copy, data_dir)
    load.progress(20)
    cluster.launch(name)
    damage.wait_until_sound(cluster, name)
    damage.forget_repairs(data_dir)
    return fault


def stall_leader(load, chance):
    """Its disk hangs, if it has a log, and then its process pauses. A lease that is renewed elsewhere survives."""
    cluster = load.cluster
    name = cluster.wait_leader()
    client = cluster.client(chance.choice([each for each in load.targets if each != name]))
    lease, term = eventually("a lease", lambda: client.grant(5)).ID, client.status().raftTerm

    def has_new_leader():
        assert client.keep_alive(lease) > 0, "a lease that was renewed in time has expired"
        return client.status().raftTerm > term and client.status().leader

    def renews(times):
        for _ in range(times):
            assert eventually("a renewal", lambda: [client.keep_alive(lease)]) != [0]

    if cluster.database is None:
        with hanging(cluster, name):
            wait_for("another member leads", has_new_leader, SLOW_S)
            wait_for(f"{name} is not ready", lambda: renews(1) or events(cluster, name, "disk_stalled"), SLOW_S)
            # A put would be a revision that the history lacks.
            eventually("a write", lambda: renews(1) or client.grant(5))
    cluster.pause(name)
    renews(3)
    cluster.resume(name)
    eventually("a revocation", lambda: client.time_to_live(lease).TTL < 0 or client.revoke(lease))
    cluster.wait_healthy(name, SLOW_S)


def reuse_lease_id(load, chance):
    """A lease expires while all disks hang, and a client grants its ID again."""
    cluster = load.cluster
    if cluster.database is not None:
        return ""
    client = cluster.client(chance.choice(load.targets))
    again = pb.LeaseGrantRequest(ID=eventually("a lease", lambda: client.grant(2)).ID, TTL=600)
    with ThreadPoolExecutor(1) as pool, ExitStack() as disks:
        for name in load.targets:
            disks.enter_context(hanging(cluster, name))
        time.sleep(chance.uniform(2, 3))
        grant = pool.submit(client.call, "Lease/LeaseGrant", again, pb.LeaseGrantResponse, SLOW_S)
        time.sleep(chance.uniform(2, 4))
    load.progress(20)
    if not isinstance(grant.exception(), grpc.RpcError):  # the first lease may still have existed
        assert eventually("its TTL", lambda: client.time_to_live(grant.result().ID)).grantedTTL == 600
    for name in load.targets:
        cluster.wait_healthy(name, SLOW_S)
    return f"not checked: {grant.exception().details()}" if grant.exception() else ""


def list_within_writes(load, chance):
    """Transactions that go through the log, but change nothing, list the ballast at an older revision."""
    client = load.cluster.client(chance.choice(load.targets))
    limit, times = chance.choice((1, BALLAST_KEYS)), chance.randint(1, 20)

    def listed():
        revision = client.range(b"none").header.revision
        keys = pb.RangeRequest(key=BALLAST, range_end=BALLAST_END, limit=limit, revision=revision, keys_only=True)
        unused = pb.RequestOp(request_put=pb.PutRequest(key=b"unused"))
        request = pb.TxnRequest(success=[pb.RequestOp(request_range=keys)] * times, failure=[unused])
        return [each.response_range for each in client.call("KV/Txn", request, pb.TxnResponse, SLOW_S).responses]

    assert [(each.count, len(each.kvs)) for each in eventually("a write", listed)] == [(BALLAST_KEYS, limit)] * times


def disturb_database(load, chance):
    if load.cluster.database is not None:
        chance.choice(list(DATABASE_FAULTS.values()))(load.cluster.database, load, chance)
        load.cluster.heal()


def install_snapshot(load, chance):
    """A follower misses a truncation and a compaction, and clients watch its old history while it catches up."""
    cluster = load.cluster
    leader = cluster.wait_leader()
    name = chance.choice([each for each in load.targets if each != leader])
    installed = len(events(cluster, name, "snapshot_installed"))
    behind = max(load.base_revision, min(watcher.next for watcher in load.watchers.values()) - 1)
    load.leave(name)
    cluster.pause(name)
    lost = len(events(cluster, leader, "peer_unreachable"))
    if cluster.database is None:  # until then, its connection would still deliver the entries
        wait_for("the leader gives up on it", lambda: len(events(cluster, leader, "peer_unreachable")) > lost)
        load.progress(400)
    else:
        _trim_shared_log(cluster, leader)
    with _watching_again_and_again(load, name, behind):
        cluster.resume(name)
        wait_for(f"{name} installs a snapshot", lambda: len(events(cluster, name, "snapshot_installed")) > installed)
        cluster.wait_healthy(name)
    load.come(name)


def _trim_shared_log(cluster, through):
    """Entries that store nothing, until two more snapshots are saved: the log is trimmed up to the one before the last."""

    def saved():
        return sum(len(events(cluster, name, "snapshot_saved")) for name in cluster.names)

    unused = pb.TxnRequest(failure=[pb.RequestOp(request_put=pb.PutRequest(key=b"unused", value=bytes(1_400_000)))])
    client, before = cluster.client(through), saved()
    wait_for(
        "two snapshots", lambda: client.call("KV/Txn", unused, pb.TxnResponse, SLOW_S) and saved() >= before + 2, 120
    )


@contextmanager
def _watching_again_and_again(load, name, revision):
    done = threading.Event()

    def watch():
        while not done.is_set():
            watcher = Watcher(load, name, revision + 1, needs_leader=False, may_lag=True)
            done.wait(0.05)
            watcher.stop()
            assert watcher.problem is None, watcher.problem

    with ThreadPoolExecutor(2) as pool:
        watching = [pool.submit(watch) for _ in range(2)]
        try:
            yield
        finally:
            done.set()
        for each in watching:
            each.result()


def replace_member(load, chance):
    """A member loses its disk, has a damaged log, or is rolled back. The new one then becomes the leader."""
    cluster = load.cluster
    cause = {"lost disk": _lose_disk, "damaged log": _damage_log, "older data": _roll_back}[cluster.combination.loss]
    name = cause(load, chance)
    load.leave(name)
    cluster.kill(name)
    cluster.wipe(name)
    through = chance.choice(load.targets)
    if cluster.combination.replication == "raft":
        name = _replace_by_hand(cluster, name, through)
    else:
        cluster.launch(name)
    cluster.wait_healthy(name, SLOW_S)
    member = cluster.members[name]
    member.id = eventually("its status", cluster.client(name).status).header.member_id
    load.come(name)
    if cluster.database is None:
        move_leader(cluster, name)
    return cluster.combination.loss


def move_leader(cluster, name):
    to = cluster.members[name].id
    wait_for(
        "it leads", lambda: cluster.wait_leader() == name or not cluster.client(cluster.wait_leader()).move_leader(to)
    )


def _lose_disk(load, chance):
    return chance.choice(load.targets)


def _damage_log(load, chance):
    """It refuses to start, unless the damage is in an unused part."""
    cluster, name = load.cluster, chance.choice(load.targets)
    cluster.kill(name)
    damage.overwrite(damage.log_files(cluster.members[name].data_dir), chance)
    server = cluster.launch(name)
    wait_for(f"{name} refuses or serves", lambda: server.process.poll() is not None or server.healthy(), SLOW_S)
    code = server.process.poll()
    if code is not None and (code >= 0 or not cluster.combination.storage.endswith("lmdb")):  # LMDB may abort
        assert (code, "Traceback" in server.log_tail()) == (1, False), server.log_tail()
    return name


def _roll_back(load, chance):
    cluster, name = load.cluster, chance.choice(load.cluster.followers())
    copy = damage.copy_data(cluster, name)
    load.progress(50)
    cluster.wait_applied(eventually("a read", lambda: cluster.client(name).range(b"none")).header.revision)
    cluster.kill(name)
    cluster.wipe(name)
    copy.rename(cluster.members[name].data_dir)
    cluster.launch(name)
    assert cluster.wait_exit(name, SLOW_S) == 1
    assert events(cluster, name, "data_lost")
    return name


def _replace_by_hand(cluster, name, through):
    client, old = cluster.client(through), cluster.members[name].id
    wait_for("it is removed", lambda: all(old != each.ID for each in client.members()) or not client.member_remove(old))
    cluster.forget(name)
    as_learner = cluster.combination.features.learners
    new = cluster.add(through=through, learner=as_learner)
    cluster.join(new.name)
    if as_learner:

        def is_voter():
            return any(new.id == each.ID and not each.isLearner for each in client.members())

        wait_for("it is promoted", lambda: is_voter() or not client.member_promote(new.id), SLOW_S)
    return new.name


OPERATIONS = (
    back_up,
    defragment,
    kill_leader,
    disturb_database,
    install_snapshot,
    replace_member,
    rotate_key,
    diagnose,
    stall_leader,
    reuse_lease_id,
    list_within_writes,
)
