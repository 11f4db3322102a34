"""TTLs run while a shared log has no member, but no outage and no wrong clock ends a lease early."""

from contextlib import contextmanager

import pytest

from trimaran.state.deadline import BOOT_SPAN_MS, Deadline
from trimaran_testing.sim.plan_types import SHARED_LOG, Features
from trimaran_testing.sim.script import scripted

BOTH, HOUR_S = ["expiring", "leased"], 3600


@contextmanager
def with_leases(members=1, *, ttl_s=30, is_embedded=True, **more):
    """A key with a TTL, and one with an ordinary lease."""

    async def put_both(program):
        await program.client.put("expiring", b"", ttl_s=ttl_s)
        await program.client.put("leased", b"", lease=(await program.client.lease_grant(ttl_s)).id)

    with scripted(members, order=SHARED_LOG, is_embedded=is_embedded, **more) as cluster:
        cluster.run_program(put_both)
        yield cluster


def leases(host):
    lessor = host.member.machine.lessor
    return {key: lessor.get(lessor.lease_of(key.encode())) for key in BOTH}


def present(host):
    """By its own state, so that no time passes."""
    return [key for key, lease in leases(host).items() if lease]


def reopen(cluster, after_s, *, is_killed=False):
    [host] = cluster.hosts
    end = cluster.crash if is_killed else cluster.stop
    end(host)
    cluster.run(after_s)
    cluster.start(host)
    return present(host)


@pytest.mark.parametrize("features", [Features(), Features(encrypted=True, state_cache=True)], ids=str)
def test_time_without_a_member_counts_over_a_shared_log(features):
    with with_leases(features=features) as cluster:
        assert reopen(cluster, 20) == BOTH
        assert reopen(cluster, 12) == []


def test_rest_of_the_ttl_runs_out_under_the_next_member():
    with with_leases() as cluster:
        reopen(cluster, 25)
        cluster.run(7)
        assert present(cluster.hosts[0]) == []


def test_server_counts_it_only_for_keys_with_a_ttl():
    with with_leases(is_embedded=False) as cluster:
        assert reopen(cluster, 100) == ["leased"]


def test_short_runs_neither_prolong_a_lease_nor_rewrite_it():
    with with_leases(ttl_s=600) as cluster:
        reopen(cluster, 1)
        stored = [(lease.remaining, lease.deadline) for lease in leases(cluster.hosts[0]).values()]
        for _ in range(10):
            reopen(cluster, 5)
        assert [(lease.remaining, lease.deadline) for lease in leases(cluster.hosts[0]).values()] == stored


def test_lock_of_a_killed_member_ends_one_ttl_after_the_next_start():
    with with_leases() as cluster:
        assert reopen(cluster, 100, is_killed=True) == ["leased"]
        assert reopen(cluster, 20, is_killed=True) == ["leased"]
        assert reopen(cluster, 12, is_killed=True) == []


def test_members_that_start_together_all_find_the_leases_ended():
    with with_leases(3) as cluster:
        for host in [*cluster.followers(), cluster.leader()]:
            cluster.stop(host)
        cluster.run(40)
        cluster.launch(*cluster.hosts)
        first = cluster.run_until(lambda: next((host for host in cluster.hosts if host.in_service), None))
        assert present(first) == []


@pytest.mark.parametrize("key", BOTH)
def test_renewal_removes_the_deadline_before_it_is_acknowledged(key):
    with with_leases() as cluster:
        reopen(cluster, 1)
        lease = leases(cluster.leader())[key]
        assert lease.deadline
        cluster.run_program(lambda program: program.client.lease_renew(lease.id))
        assert lease.deadline is None
        assert reopen(cluster, 31, is_killed=True) == [key]


def test_outage_under_a_running_member_shortens_nothing():
    with with_leases() as cluster:
        reopen(cluster, 1)
        cluster.world.log_server.down = True
        cluster.run(100)
        cluster.world.log_server.heal()
        cluster.run(10)
        assert present(cluster.leader()) == BOTH
        assert reopen(cluster, 1) == BOTH


@pytest.mark.parametrize("error_s", [HOUR_S, -HOUR_S])
@pytest.mark.parametrize("whose", ["member", "log"])
def test_one_wrong_clock_ends_no_lease_over_a_shared_log(whose, error_s):
    with with_leases(ttl_s=600) as cluster:
        for by_s in (error_s, error_s, 0, 0):
            if whose == "log":
                cluster.world.shared_log.clock_error_s = by_s
            else:
                cluster.hosts[0].wall_offset_s = by_s
            assert reopen(cluster, 5) == BOTH
        assert reopen(cluster, 610) == []


def test_jump_of_both_clocks_ends_no_lock_of_a_client_that_still_runs():
    with with_leases(has_earlier_clients=True) as cluster:
        [host] = cluster.hosts
        cluster.stop(host)
        cluster.world.shared_log.clock_error_s = host.wall_offset_s = HOUR_S
        cluster.start(host)
        assert present(host) == ["leased"]


def test_member_whose_machine_was_paused_writes_no_early_deadline():
    with with_leases(ttl_s=2 * HOUR_S) as cluster:
        [host] = cluster.hosts
        cluster.world.shared_log.clock_error_s = HOUR_S  # the member's own clocks have stood still
        cluster.stop(host)
        host.wall_offset_s = HOUR_S
        cluster.start(host)
        assert host.member.lease_timers.left_s(leases(host)["leased"]) > 1.9 * HOUR_S


@pytest.mark.parametrize("is_killed", [False, True])
def test_deadline_that_was_written_right_after_a_pause_of_the_machine_is_replaced(is_killed):
    with scripted(1, order=SHARED_LOG, is_embedded=True) as cluster:
        [host] = cluster.hosts
        cluster.world.shared_log.clock_error_s = HOUR_S
        cluster.run_program(lambda program: program.client.put("expiring", b"", ttl_s=600))
        cluster.run(15)
        host.wall_offset_s = HOUR_S
        assert reopen(cluster, 1, is_killed=is_killed) == ["expiring"]
        assert reopen(cluster, 600) == []


def test_deadline_after_a_short_pause_is_replaced_by_a_member_that_has_led_only_late():
    with scripted(2, order=SHARED_LOG, is_embedded=True) as cluster:
        first, [host] = cluster.leader(), cluster.followers()
        cluster.run(70)
        cluster.stop(first)
        cluster.run_until(lambda: host.member.is_leader)
        cluster.world.shared_log.clock_error_s = 40
        cluster.run_program(lambda program: program.client.put("expiring", b"", ttl_s=600))
        cluster.run(15)
        host.wall_offset_s = 40
        cluster.stop(host)
        cluster.start(host)
        cluster.run(570)
        assert present(host) == ["expiring"]


def test_second_outage_is_reported_although_it_has_the_same_reason():
    with scripted(1, order=SHARED_LOG) as cluster:
        [host] = cluster.hosts
        for number in (1, 2):
            before = len(cluster.events(host, "order_not_reached"))
            cluster.world.log_server.down = True
            cluster.run(2)
            assert len(cluster.events(host, "order_not_reached")) > before
            cluster.world.log_server.heal()
            cluster.run_until(lambda number=number: len(cluster.events(host, "order_reached")) == number)


@pytest.mark.parametrize("boot_id", [0, 7])
def test_deadline_by_an_uptime_is_replaced_and_not_trusted(boot_id):
    with with_leases() as cluster:
        [host] = cluster.hosts
        lease = leases(host)["leased"]
        lease.remaining, lease.deadline = 30, Deadline(0, boot_id * BOOT_SPAN_MS + 1000)
        assert host.member.elapsed_time.overdue() == []
        assert reopen(cluster, 20) == BOTH
