"""The client's promises under a bad network, in simulated time."""

from functools import partial

import pytest
import trio

from trimaran import errors, recipes
from trimaran_client import JSON, Client, Put
from trimaran_client.calls.backend import View
from trimaran_client.life.closing import life_of
from trimaran_testing.sim.plan_types import Features
from trimaran_testing.sim.script import scripted

LONG_S = 600


def start(cluster, main, *endpoints, **options):
    """`main` also gets the program's route, to change its network at an exact moment."""

    async def run(program):
        machine = program.world.programs.machines[started.name]
        return await main(program.client.using(timeout_s=30), machine.route)

    started = cluster.start_program(run, **options)
    if endpoints:
        cluster.world.programs.machines[started.name].settings["endpoints"] = [
            f"http://{each}:2379" for each in endpoints
        ]
    return started


def result_of(cluster, main, *endpoints):
    return cluster.run_until(start(cluster, main, *endpoints).results, within_s=LONG_S)[0]


async def stall(route, seconds, *, requests=False):
    """From now on, for that long."""
    route.stalled.append(stalled := (requests, ""))
    route._world.loop.after(round(seconds * 1e6), route.end_stall, stalled)
    await trio.lowlevel.checkpoint()


@pytest.mark.parametrize(
    ("members", "ttl_s", "delay_s"), [(1, 10, 2), (1, 10, 6.4), (3, 10, 6.4), (1, 60, 15), (3, 30, 19)]
)
def test_lock_survives_responses_that_take_two_thirds_of_its_ttl(members, ttl_s, delay_s):
    async def main(client, route):
        async with client.lock("l", ttl_s=ttl_s) as lock:
            route.slow_us = round(delay_s * 1e6)
            await trio.sleep(2.5 * ttl_s)
            is_lost, route.slow_us = lock.lost, 0
            await trio.sleep(delay_s + 6)
            return is_lost or lock.lost

    with scripted(members) as cluster:
        assert not result_of(cluster, main)


@pytest.mark.parametrize("members", [1, 3])
def test_short_lease_survives_connections_that_die_silently(members):
    """The PINGs would notice that too late."""

    async def main(client, route):
        async with client.lease(4) as lease:
            await trio.sleep(3)
            stream = client.backend._renewals._main.sub.channel._link._socket
            stream.is_silenced = stream.other.is_silenced = True
            await trio.sleep(15)
            return lease.lost

    with scripted(members) as cluster:
        assert not result_of(cluster, main)


def test_lease_survives_a_silent_connection_after_its_token_has_become_invalid():
    async def main(client, route):
        async with client.lease(4) as lease:
            await trio.sleep(3)
            route.forget_all()
            client.backend.caller.tokens.current = "expired.1"
            await trio.sleep(15)
            return lease.lost

    with scripted(1, features=Features(auth=True)) as cluster:
        cluster.run(5)
        assert not result_of(cluster, main)


def test_lease_that_is_granted_over_a_slow_network_survives():
    async def main(client, route):
        await client.get("k")
        route.slow_us = 2_800_000
        async with client.lease(5) as lease:
            await trio.sleep(15)
            return lease.lost

    with scripted(1) as cluster:
        assert not result_of(cluster, main)


CALLS = {
    "read": lambda client: client.get_prefix("k"),
    "write": lambda client: client.put("k", b"v"),
    "put with a TTL": lambda client: client.put("k", b"v", ttl_s=9),
    "lock": lambda client: client.lock("l").__aenter__(),
}


@pytest.mark.parametrize("name", CALLS)
def test_call_succeeds_after_a_firewall_has_forgotten_the_idle_connection(name):
    async def main(client, route):
        await client.get("k")
        await trio.sleep(7)
        route.forget_all()
        await CALLS[name](client.using(timeout_s=0.5))
        return len(route._dialed)

    with scripted(1) as cluster:
        assert result_of(cluster, main) == 2


def test_slow_idle_connection_is_kept_and_does_not_delay_a_read():
    async def main(client, route):
        await client.get("k")
        route.slow_us = 2_000_000
        await trio.sleep(7)
        await client.using(timeout_s=2.1).get("k")
        await trio.sleep(7)
        await client.using(timeout_s=4.1).put("k", b"v")
        return [each.is_open for each in route._dialed]

    with scripted(1) as cluster:
        assert result_of(cluster, main) == [True, False, False]


def test_pings_before_calls_stay_within_the_servers_limit():
    async def main(client, route):
        for _ in range(8):
            await client.put("k", b"v")
            await trio.sleep(6.1)
        return len(route._dialed)

    with scripted(1) as cluster:
        assert result_of(cluster, main) == 1


def test_late_result_of_a_name_lookup_is_used_and_later_ones_are_not_waited_for():
    async def main(client, route):
        await client.get("k")
        route.break_all()
        await trio.sleep(0.1)
        return await client.using(timeout_s=2).get("k")

    with scripted(1) as cluster:
        program = start(cluster, main)
        cluster.world.programs.machines[program.name].route.lookup_us = 7_000_000
        assert cluster.run_until(program.results) == [None]


def test_error_names_a_lookup_that_does_not_end():
    async def main(client, _route):
        with pytest.raises(errors.NotSent, match="looking up 'kv0' took longer than 5 s"):
            await client.get("k")

    with scripted(1) as cluster:
        program = start(cluster, main, "kv0")
        cluster.world.programs.machines[program.name].route.lookup_us = LONG_S * 1_000_000
        cluster.run_until(program.results)


@pytest.mark.parametrize("watches", [False, True])
def test_client_leaves_a_cut_off_member_behind_one_name(watches):
    async def main(client, route):
        await client.get("k")
        connected.append(route._dialed[0].address)
        if watches:
            async with client.watch("k") as watch:
                return (await anext(watch)).kv.value
        while (kv := await client.get("k")) is None:
            await trio.sleep(1)
        return kv.value

    connected = []
    with scripted(3) as cluster:
        program = start(cluster, main, "kv")
        cluster.run(1)
        cluster.isolate(next(host for host in cluster.hosts if host.address == connected[0]))
        cluster.run(4)
        other = next(host for host in cluster.hosts if host.address != connected[0])
        cluster.run_program(lambda writer: writer.client.put("k", b"new"), embedded_in=other)
        assert cluster.run_until(program.results, within_s=40) == [b"new"]


async def dequeue(client, _session):
    return recipes.Queue(client, "q").dequeue


async def acquire(_client, session):
    return session.lock("left").acquire


async def own_lock(client, _session):
    return client.lock("left", ttl_s=LONG_S).__aenter__


async def barrier(client, _session):
    return recipes.Barrier(client, "left").hold


async def grant(client, _session):
    return partial(client.lease_grant, LONG_S)


async def lease(client, _session):
    return client.lease(LONG_S).__aenter__


@pytest.mark.parametrize("late", ["request", "response"])
@pytest.mark.parametrize("interruption", ["cancellation", "timeout"])
@pytest.mark.parametrize(
    ("prepare", "stall_s"),
    # The longer stall ends the connection.
    [(each, 3) for each in (dequeue, acquire, own_lock, barrier, grant, lease)]
    + [(acquire, 12), (barrier, 12), (lease, 12)],
)
def test_interrupted_call_returns_on_time_and_is_undone_before_the_client_closes(prepare, stall_s, interruption, late):
    async def main(client, route):
        class Stalling(View):
            """From the first write that follows."""

            is_armed = False

            async def _stall(self):
                if self.is_armed:
                    self.is_armed = False
                    await stall(route, stall_s, requests=late == "request")

            async def txn(self, request):
                await self._stall()
                return await self.inner.txn(request)

            async def lease_grant(self, ttl_s, lease_id):
                await self._stall()
                return await self.inner.lease_grant(ttl_s, lease_id)

        await recipes.Queue(client, "q").enqueue(b"value")
        stalling = Stalling(client.using(timeout_s=0.5 if interruption == "timeout" else 30).backend)
        session = await Client(stalling).session(ttl_s=LONG_S).__aenter__()
        call = await prepare(Client(stalling), session)
        stalling.is_armed, began = True, trio.current_time()
        with (
            pytest.raises((trio.TooSlowError, errors.DeadlineExceeded)),
            trio.fail_after(0.5 + (interruption == "timeout")),
        ):
            await call()
        took_s = trio.current_time() - began
        await trio.sleep(2 * (stall_s - 3))
        return session.lease_id, took_s

    async def inspect(program):
        return [kv.value for kv in await program.client.get_prefix("")], await program.client.leases()

    with scripted(1) as cluster:
        lease_id, took_s = result_of(cluster, main)
        assert took_s < (0.65 if interruption == "timeout" else 1.05)
        cluster.run(5)
        assert cluster.run_program(inspect) == ([b"value"], (lease_id,))


def test_nested_blocks_share_one_grace_period_and_closing_is_bounded():
    async def main(client, route):
        with trio.move_on_after(1):
            async with client.lock("a"), client.lock("b"), client.lease(LONG_S):
                await stall(route, LONG_S)
                began = trio.current_time()
                await trio.sleep_forever()
        returned = trio.current_time()
        await life_of(client.backend).close()
        return returned - began, trio.current_time() - returned

    with scripted(1) as cluster:
        assert result_of(cluster, main) == pytest.approx((2, 5), abs=0.1)


def test_closing_is_bounded_although_its_clean_ups_start_others():
    async def main(client, route):
        class Stalling(View):
            async def txn(self, request):
                if request.compare:
                    await stall(route, LONG_S)
                return await self.inner.txn(request)

        await recipes.WorkQueue(client, "q").enqueue(b"")
        with trio.move_on_after(1):
            await recipes.WorkQueue(Client(Stalling(client.backend)), "q", ttl_s=120).take().__aenter__()
        began = trio.current_time()
        await life_of(client.backend).close()
        return trio.current_time() - began

    with scripted(1) as cluster:
        assert result_of(cluster, main) == pytest.approx(5, abs=0.1)


def test_repeated_release_of_a_barrier_is_not_sent_after_its_caller_has_left():
    async def releasing(client, route):
        barrier = recipes.Barrier(client.using(timeout_s=1), "b")
        await barrier.hold()
        await stall(route, 4)
        for _ in range(2):
            with pytest.raises(errors.DeadlineExceeded):
                await barrier.release()
        await trio.sleep(4)

    async def holding(client, _route):
        await trio.sleep(3.5)
        await recipes.Barrier(client, "b").hold()
        await trio.sleep(3)
        return await client.get("b")

    with scripted(1) as cluster:
        start(cluster, releasing)
        assert result_of(cluster, holding)


@pytest.mark.parametrize(("holds", "stall_s"), [(True, 4), (True, 20), (False, 4), (False, 8)])
def test_release_that_arrives_late_leaves_the_next_barrier(holds, stall_s):
    async def late(client, route):
        barrier = recipes.Barrier(client.using(timeout_s=1), "b")
        await (barrier if holds else recipes.Barrier(client, "b")).hold()
        await stall(route, stall_s, requests=True)
        for _ in range(2):
            with pytest.raises(errors.DeadlineExceeded):
                await barrier.release()
        await trio.sleep(30)

    async def next_round(client, _route):
        await trio.sleep(2.5)
        await recipes.Barrier(client, "b").release()
        await recipes.Barrier(client, "b").hold()
        await trio.sleep(27)
        return await client.get("b")

    with scripted(1) as cluster:
        start(cluster, late)
        assert result_of(cluster, next_round)


def test_slow_clean_ups_of_nested_blocks_share_one_grace_period():
    async def main(client, route):
        with trio.CancelScope() as scope:
            async with client.lock("a"), client.lock("b"):
                route.slow_us, began = 850_000, trio.current_time()
                scope.cancel()
                await trio.sleep_forever()
        return trio.current_time() - began

    with scripted(1) as cluster:
        assert result_of(cluster, main) == pytest.approx(1, abs=0.05)


def test_dequeue_at_a_member_that_stays_paused_until_the_client_has_closed_takes_nothing():
    async def main(client, route):
        class Pausing(View):
            async def txn(self, request):
                route.on_request = route.on_request or (None if paused else pause)
                return await self.inner.txn(request)

        await recipes.Queue(client, "q").enqueue(b"value")
        await trio.sleep(1)
        with pytest.raises(errors.DeadlineExceeded):
            await recipes.Queue(Client(Pausing(client.backend)), "q").dequeue(timeout_s=1)

    def pause(address):
        paused.append(next(host for host in cluster.hosts if host.address == address))
        cluster.pause(paused[0])

    paused = []
    with scripted(3) as cluster:
        result_of(cluster, main, *(host.address for host in cluster.followers()))
        cluster.run(10)
        cluster.heal()
        cluster.run(5)
        assert cluster.run_program(lambda program: recipes.Queue(program.client, "q").dequeue(timeout_s=0)) == b"value"


def test_lock_can_be_acquired_again_after_its_release_has_timed_out():
    async def main(client, route):
        async with client.session() as session:
            lock = session.lock("l")
            await lock.acquire()
            await stall(route, 6)
            with pytest.raises(errors.DeadlineExceeded, match="continues in the background"):
                await lock.release()
            assert lock.lost
            async with lock:
                return (await client.txn(compare=[lock.held])).succeeded

    with scripted(1) as cluster:
        assert result_of(cluster, main)


def test_embedded_client_gives_up_a_revocation_on_time():
    async def main(program):
        with pytest.raises(errors.DeadlineExceeded):  # noqa: PT012  # the block's exit raises it
            async with program.client.using(timeout_s=30).session():
                await trio.sleep(1)
                began = trio.current_time()
        return trio.current_time() - began

    with scripted(1) as cluster:
        program = cluster.start_program(main, embedded_in=cluster.hosts[0])
        cluster.run(0.5)
        cluster.hang_disk(cluster.hosts[0], seconds=6.5)
        assert cluster.run_until(program.results) == [pytest.approx(5, abs=0.15)]


def test_double_barrier_is_entered_although_its_late_response_names_a_compacted_revision():
    async def late(client, route):
        class Stalling(View):
            has_stalled = False

            async def txn(self, request):
                if isinstance(request.success[0], Put) and not self.has_stalled:
                    self.has_stalled = True
                    await stall(route, 6)
                return await self.inner.txn(request)

        async with Client(Stalling(client.backend)).session() as session, recipes.DoubleBarrier(session, "b", 2):
            return "passed"

    async def other(client, _route):
        await trio.sleep(2)
        await client.put("x", b"")
        await client.compact((await client.put("x", b"")).revision)
        await trio.sleep(8)
        async with client.session() as session, recipes.DoubleBarrier(session, "b", 2):
            return "passed"

    with scripted(1) as cluster:
        first = start(cluster, late)
        assert [result_of(cluster, other), *cluster.run_until(first.results)] == ["passed"] * 2


def test_everything_on_an_embedded_watch_resumes_after_a_repair():
    async def main(program):
        client = program.client.using(require_leader=True)
        async with (
            recipes.Cache(client, "p/") as cache,
            recipes.EndpointManager(client, "p").resolver() as resolver,
            client.typed(JSON).live("p/k", default={}) as live,
            client.lock("l") as lock,
            program.client.watch("p/k") as watch,
        ):
            event = await anext(watch)
            await trio.sleep(2)
            lock.check()
            return event.kv.value, cache.peek("p/k").kv.value, resolver.addresses, live.value

    with scripted(3) as cluster:
        follower, value = cluster.followers()[0], recipes.Endpoint("a:1").encode()
        program = cluster.start_program(main, embedded_in=follower)
        cluster.run(2)
        cluster.damage(follower, "record value")
        cluster.world.damage.read_everything()
        cluster.wait_for_event(follower, "repair_finished")
        cluster.run_program(lambda writer: writer.client.put("p/k", value))
        assert cluster.run_until(program.results) == [(value, value, ("a:1",), JSON.decode(value))]
