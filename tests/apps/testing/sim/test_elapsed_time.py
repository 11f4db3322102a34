"""Which clock a TTL follows (docs/guarantees.md), on a computer that closes its store, sleeps and reboots."""

import os
from contextlib import asynccontextmanager, closing
from functools import partial, wraps

import pytest
import trio

from tests.servers import free_port
from trimaran import Key
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.member.parts.elapsed_time import WAKE_GRACE_S
from trimaran.node import open_node
from trimaran.runtime.base.waiting import wait_for
from trimaran.state.cluster_version import Step, encode_version
from trimaran.state.entry import Kind
from trimaran.state.version import Version
from trimaran_client.remote.endpoint import parse_endpoint
from trimaran_client.remote.visits import Visits
from trimaran_host.embedded.restoring import restore_snapshot
from trimaran_host.embedded.trio_node import client_of, make_config
from trimaran_testing.sim.computer import Computer
from trimaran_testing.sim.node_plugins import EventLogger
from trimaran_testing.sim.plan_types import Features
from trimaran_testing.sim.script import scripted
from trimaran_testing.sim.system import EPOCH_S

DAY_S = 86_400
LISTENING = {"listen_client_urls": ["http://127.0.0.1:0"]}
either_end = pytest.mark.parametrize("dies", [False, True], ids=["closed", "killed"])


@pytest.fixture
def computer(tmp_path):
    return Computer(tmp_path / "data")


def simulated(test):
    @wraps(test)
    def run(**arguments):
        arguments["computer"].run(partial(test, **arguments))

    return run


@asynccontextmanager
async def served(computer):
    """A member with the configuration of `trimaran serve`."""
    config = make_config({"data_dir": computer.data_dir, **LISTENING})
    async with open_node(config, log=EventLogger(lambda *_: None)) as node:
        with client_of(node) as client:
            yield client


async def put_both(store, ttl_s):
    """Returns the ID of the ordinary lease."""
    await store.put("expiring", b"", ttl_s=ttl_s)
    lease = await store.lease_grant(ttl_s)
    await store.put("leased", b"", lease=lease.id)
    return lease.id


async def present(store):
    return [key for key in ("expiring", "leased") if await store.get(key)]


async def present_after_opening(computer, **settings):
    async with computer.open(**settings) as store:
        return await present(store)


async def put_many(store, count, ttl_s):
    async with trio.open_nursery() as nursery:
        for number in range(count):
            nursery.start_soon(partial(store.put, f"many/{number}", b"", ttl_s=ttl_s))


@either_end
@pytest.mark.parametrize("absence", [Computer.skip, Computer.sleep, Computer.reboot])
@simulated
async def test_closed_time_counts_for_every_lease_of_an_embedded_store(computer, dies, absence):
    async with computer.open(dies=dies) as store:
        await put_both(store, 600)
    for _ in range(9):
        absence(computer, 66.6)
        assert await present_after_opening(computer, dies=dies) == ["expiring", "leased"]
    absence(computer, 1.7 if dies else 0.7)  # a grant just before a crash is dated by its second
    async with computer.open() as store:
        assert not await store.leases()
        assert await present(store) == []


@simulated
async def test_rest_of_a_ttl_runs_out_after_opening(computer):
    async with computer.open() as store:
        lease = await put_both(store, 600)
    computer.reboot(596.5)
    async with computer.open() as store:
        assert (await store.lease_time_to_live(lease)).ttl_s == 3
        await trio.sleep(3.4)
        assert await present(store) == ["expiring", "leased"]
        await trio.sleep(0.4)
        assert await present(store) == []


async def sees_by_get(store):
    return await store.get("k") is not None


async def sees_by_range(store):
    return bool(await store.get_prefix("k", serializable=True))


async def sees_by_comparison(store):
    return (await store.txn(compare=[Key("k").version > 0])).succeeded


async def sees_by_put(store):
    return (await store.put("k", b"", prev_kv=True)).prev_kv is not None


async def sees_by_creation(store):
    return not await store.put_if_missing("k", b"", ttl_s=5)


async def sees_by_increment(store):
    return await store.increment("k", ttl_s=5) > 1


async def sees_by_lease(store):
    lease = store.node.member.machine.lessor.lease_of(b"k")
    return bool((await store.lease_time_to_live(lease, keys=True)).keys)


async def sees_by_listing(store):
    return bool(await store.leases())


async def sees_from_a_thread(store):
    return bool(store.node.direct_reader()(b"k"))


@pytest.mark.parametrize("absence", [Computer.skip, Computer.sleep])
@pytest.mark.parametrize(
    "sees",
    [
        sees_by_get,
        sees_by_range,
        sees_by_comparison,
        sees_by_put,
        sees_by_creation,
        sees_by_increment,
        sees_by_lease,
        sees_by_listing,
        sees_from_a_thread,
    ],
)
@simulated
async def test_first_request_after_the_ttl_does_not_see_the_key(computer, absence, sees):
    async with computer.open() as store:
        for seconds in (59.99, 60.01):
            await store.put("k", b"1", ttl_s=60)
            absence(computer, seconds)
            assert await sees(store) == (seconds < 60)


@simulated
async def test_read_of_one_key_does_not_wait_for_a_backlog_but_a_range_does(computer):
    async with computer.open() as store:
        await put_many(store, 4_500, 60)
        await store.put("k", b"", ttl_s=61)
        computer.sleep(DAY_S)
        assert await store.get("k") is None
        assert len(store.node.member.machine.lessor) > 0
        assert not await store.get_prefix("many/")


@simulated
async def test_overdue_key_cannot_be_renewed(computer):
    async with computer.open() as store:
        await store.put("k", b"", ttl_s=60)
        lease = (await store.get("k")).lease
        computer.sleep(61)
        with pytest.raises(errors.LeaseNotFound):
            await store.lease_renew(lease)


@simulated
async def test_read_fails_while_an_alarm_prevents_the_expiry(computer):
    async with computer.open() as store:
        await put_both(store, 60)
        alarm = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=1, alarm=pb.AlarmType.CORRUPT)
        await store.backend.call("/etcdserverpb.Maintenance/Alarm", alarm.SerializeToString())
    computer.skip(61)
    async with computer.open() as store:
        index = store.node.status().applied_index
        for key in ("expiring", "leased"):
            with pytest.raises(errors.Corrupt):
                await store.get(key)
        assert store.node.status().applied_index == index
        await store.maintenance.disarm_all()
        assert await present(store) == []


@either_end
@simulated
async def test_closed_time_counts_from_the_last_renewal(computer, dies):
    async with computer.open(dies=dies) as store:
        leases = [await put_both(store, 9), (await store.get("expiring")).lease]
        for _ in range(5):
            await trio.sleep(3)
            for lease in leases:
                await store.lease_renew(lease)
        await trio.sleep(0.01)
    computer.skip(8.9)
    assert await present_after_opening(computer) == ["expiring", "leased"]
    computer.skip(0.2)
    assert await present_after_opening(computer) == []


@pytest.mark.parametrize(("age_s", "keys"), [(590, ["expiring", "leased"]), (602, [])])
@pytest.mark.parametrize("wait_s", [0, 1], ids=["before the deadline is stored", "after"])
@simulated
async def test_time_since_a_snapshot_counts_after_its_restore(computer, tmp_path, wait_s, age_s, keys):
    async with computer.open() as store:
        await put_both(store, 600)
        await trio.sleep(wait_s)
        async with store.maintenance.snapshot() as snapshot:
            (tmp_path / "snapshot").write_bytes(b"".join([chunk async for chunk in snapshot]))
    computer.reboot(age_s)
    computer.data_dir = tmp_path / "restored"
    await trio.to_thread.run_sync(partial(restore_snapshot, tmp_path / "snapshot", data_dir=computer.data_dir))
    assert await present_after_opening(computer) == keys


async def leave_as_release_0_5(store):
    """Turn the state into one of cluster version 3.7.5, with the entries of a downgrade. The store must close next."""
    member, older = store.node.member, Version(3, 7, 5)
    store.node.replica.versions._proposed = True  # or it would raise the version again
    step = Step(member.machine.version.current, older)
    for kind, body in (Kind.DOWNGRADE, encode_version(older)), (Kind.CLUSTER_VERSION, step.encode()):
        await wait_for(partial(member.propose, kind, body))
    assert [lease.deadline for lease in member.machine.lessor.all()] == [None, None]


@simulated
async def test_closed_time_counts_for_leases_of_an_older_cluster_version(computer):
    async with computer.open() as store:
        await put_both(store, 600)
        await leave_as_release_0_5(store)
    computer.reboot(595)
    assert await present_after_opening(computer) == ["expiring", "leased"]
    computer.skip(8)
    assert await present_after_opening(computer) == []


@simulated
async def test_lease_that_an_older_version_has_renewed_counts_from_the_stop(computer):
    async with computer.open() as store:
        await put_both(store, 10)
        await leave_as_release_0_5(store)
    computer.skip(24)  # that release logged no renewal, so only the times of its files show that it still ran
    for file in computer.data_dir.iterdir():
        os.utime(file, (computer.unix_time(),) * 2)
    computer.skip(9)
    assert await present_after_opening(computer) == ["leased"]


@pytest.mark.parametrize("open_s", [3, 310])
@simulated
async def test_run_does_not_rewrite_long_leases(computer, open_s):
    async with computer.open() as store:
        await put_many(store, 100, DAY_S)
        await put_both(store, DAY_S)
    computer.skip(60)
    async with computer.open() as store:
        await trio.sleep(open_s)
    assert store.node.metrics.log_bytes < 100


@simulated
async def test_rewritten_key_leaves_no_timers_behind(computer):
    async with computer.open(storage="memory") as store:
        for _ in range(1_100):
            await store.put("k", b"", ttl_s=365 * DAY_S)
        await trio.sleep(0.2)
        timers, overdue = store.node.member.lease_timers, store.node.member.overdue_leases
        assert [len(heap) for heap in (timers._expiries, timers._checkpoints, overdue._scheduled)] == [1, 1, 1]


# Wrong clocks, and what protects locks.


@either_end
@pytest.mark.parametrize("jump_s", [-DAY_S, DAY_S])
@simulated
async def test_clock_jump_while_the_store_is_open_changes_no_ttl(computer, dies, jump_s):
    async with computer.open(dies=dies) as store:
        await put_both(store, 600)
        await trio.sleep(1)
        computer.set_clock(jump_s)
        await trio.sleep(1)
    computer.reboot(597)
    assert await present_after_opening(computer) == ["expiring", "leased"]
    computer.skip(2)
    assert await present_after_opening(computer) == []


@either_end
@simulated
async def test_clock_that_was_set_back_between_runs_adds_at_most_one_ttl(computer, dies):
    async with computer.open() as store:
        await put_both(store, 600)
    computer.set_clock(-DAY_S)
    computer.skip(DAY_S / 2)  # as on another machine, whose uptime says nothing
    assert await present_after_opening(computer, dies=dies) == ["expiring", "leased"]
    computer.reboot(601)
    assert await present_after_opening(computer) == []


@simulated
async def test_run_before_the_clock_is_set_changes_no_ttl(computer):
    computer.skip(DAY_S)
    async with computer.open() as store:
        await put_both(store, 600)
    computer.reboot(599)
    for jump_s in (-EPOCH_S, EPOCH_S):
        computer.set_clock(jump_s)
        assert await present_after_opening(computer) == ["expiring", "leased"]
    computer.skip(2)
    assert await present_after_opening(computer) == []


@either_end
@simulated
async def test_clock_jump_shortens_nothing_while_a_client_of_the_last_host_runs(computer, dies):
    with closing(Visits()) as visits:
        async with computer.open(dies=dies) as store:
            (computer.data_dir / "trimaran.run").mkdir()
            visits.add(parse_endpoint(str(computer.data_dir)))
            await put_both(store, 600)
        computer.set_clock(DAY_S)
        computer.skip(599)
        assert await present_after_opening(computer) == ["expiring", "leased"]


@either_end
@pytest.mark.parametrize("absence", [Computer.skip, Computer.reboot])
@simulated
async def test_clock_jump_ends_no_lease_that_a_remote_client_may_hold(computer, dies, absence):
    async with computer.open(dies=dies, **LISTENING) as store:
        await put_both(store, 600)
    computer.set_clock(DAY_S)
    absence(computer, 599)
    assert await present_after_opening(computer, dies=dies, **LISTENING) == ["leased"]
    computer.skip(601)
    assert await present_after_opening(computer, **LISTENING) == []


@either_end
@pytest.mark.parametrize("jump_s", [DAY_S, -EPOCH_S])
@simulated
async def test_uptime_of_another_machine_ends_no_lease_that_a_remote_client_may_hold(computer, dies, jump_s):
    async with computer.open(**LISTENING) as store:
        await put_both(store, 600)
    computer.boot_id, computer.boot_time = 7, lambda: computer.now_s + DAY_S
    computer.set_clock(jump_s)
    assert await present_after_opening(computer, dies=dies, **LISTENING) == ["leased"]
    computer.skip(601)
    assert await present_after_opening(computer, **LISTENING) == []


@pytest.mark.parametrize(("closed_s", "keys"), [(599, ["expiring", "leased"]), (601, [])])
@simulated
async def test_closed_time_counts_for_a_deadline_without_a_boot_id(computer, closed_s, keys):
    computer.boot_id = 0
    async with computer.open(**LISTENING) as store:
        await put_both(store, 600)
    computer.boot_id = 7
    computer.skip(closed_s)
    assert await present_after_opening(computer, **LISTENING) == keys


@simulated
async def test_server_counts_an_outage_and_a_sleep_only_for_keys_with_a_ttl(computer):
    async with computer.open() as store:
        await put_both(store, 600)
    computer.reboot(DAY_S)
    async with served(computer) as client:
        assert await present(client) == ["leased"]
        lease = await put_both(client, 600)
        computer.sleep(DAY_S)
        assert await present(client) == ["leased"]
        await trio.sleep(1)
    computer.set_clock(DAY_S)
    async with computer.open() as store:  # the server's clients may still be running
        assert (await store.lease_time_to_live(lease)).ttl_s >= 598


@pytest.mark.parametrize(("settings", "keys"), [({}, []), (LISTENING, ["leased"])])
@simulated
async def test_sleep_leaves_a_holder_time_to_finish(computer, settings, keys):
    async with computer.open(**settings) as store:
        await put_both(store, 3_600)
        computer.sleep(DAY_S)
        await trio.sleep(WAKE_GRACE_S)
        assert await present(store) == ["leased"]
        await trio.sleep(0.5)
        assert await present(store) == keys
    assert await present_after_opening(computer, **settings) == keys


@pytest.mark.parametrize(("lease_id", "remaining"), [(0, []), (7, [7])])
@simulated
async def test_lost_lease_is_revoked_unless_its_id_may_have_been_reused(computer, lease_id, remaining):
    async with computer.open() as store:
        async with store.lease(ttl_s=600, lease_id=lease_id) as lease:
            computer.sleep(DAY_S)
            assert lease.lost
        assert list(await store.leases()) == remaining


@pytest.mark.parametrize(("voters", "has_learner"), [(3, False), (1, True)])
def test_outage_sleep_and_wrong_clock_shorten_nothing_in_a_cluster(voters, has_learner):
    with scripted(voters, features=Features(encrypted=True), is_embedded=True) as cluster:
        cluster.run(2)
        cluster.run_program(lambda program: put_both(program.client, 30))
        if has_learner:
            cluster.start(cluster.add_member(learner=True))
        for host in cluster.hosts:
            host.wall_offset_s = host.slept_s = DAY_S
        cluster.run(1)
        cluster.crash(*cluster.hosts)
        cluster.run(100)
        cluster.start(*cluster.hosts)
        cluster.run(10)
        assert cluster.run_program(lambda program: present(program.client)) == ["expiring", "leased"]
        cluster.run(25)
        assert cluster.run_program(lambda program: present(program.client)) == []


@simulated
async def test_closed_time_counts_after_a_crash_just_after_the_last_other_member_was_removed(computer):
    settings = {"listen_peer_urls": f"http://127.0.0.1:{free_port()}"}
    async with computer.open(dies=True, **settings) as store:
        await store.cluster.add([f"http://127.0.0.1:{free_port()}"], learner=True)
        await trio.sleep(1)
        await store.cluster.remove(next(each.id for each in store.node.member.machine.members.all() if each.is_learner))
        await put_both(store, 600)
    computer.skip(601)
    assert await present_after_opening(computer, **settings) == ["leased"]


def test_clock_of_a_follower_that_becomes_the_only_member_shortens_nothing():
    with scripted(2, is_embedded=True) as cluster:
        cluster.run(6)
        cluster.run_program(lambda program: put_both(program.client, 600))
        leader, (follower,) = cluster.leader(), cluster.followers()
        follower.wall_offset_s = follower.slept_s = DAY_S
        cluster.remove_member(leader, follower)
        cluster.wait_for_error(leader)
        cluster.run_until(lambda: follower.member.lease_timers.primary)
        cluster.run(1)
        assert len(follower.member.machine.lessor) == 2


@simulated
async def test_uptime_counts_while_the_date_is_unset(computer):
    async with computer.open() as store:
        await put_both(store, 600)
    computer.set_clock(-EPOCH_S)
    computer.skip(599)
    assert await present_after_opening(computer) == ["expiring", "leased"]
    computer.skip(2)
    assert await present_after_opening(computer) == []


@simulated
async def test_timer_that_is_set_between_two_ticks_does_not_fire_early(computer):
    async with computer.open() as store:
        for since_tick_s in (0.09, 30):
            computer.skip(since_tick_s)
            fired, began_s = trio.Event(), computer.now_s
            store.node.timers.call_after(0.25, fired.set)
            await fired.wait()
            assert 0.25 <= computer.now_s - began_s <= 0.35
