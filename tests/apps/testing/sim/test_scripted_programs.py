"""The real client in a scripted cluster: each fault of its streams has the effect that it has on a real network."""

import pytest
import trio

from trimaran.api import errors
from trimaran_client.process.system import SYSTEM
from trimaran_client.remote.failures import ConnectionLost
from trimaran_testing.sim.plan_types import Features
from trimaran_testing.sim.script import scripted
from trimaran_testing.sim.violation import Violation


async def put_after_a_second(program):
    """Returns the error, or the time that the put took."""
    await program.client.get("k")
    await trio.sleep(1)
    began = trio.current_time()
    try:
        await program.client.put("k", b"v")
    except errors.ApiError as error:
        return error
    return trio.current_time() - began


async def read(program):
    found = await program.client.get("k")
    return found and found.value


def put_during(cluster, kind, **options):
    program = cluster.start_program(put_after_a_second)
    cluster.run(0.5)
    cluster.fault(kind, detail=program.name, **options)
    return cluster.run_until(program.results)[0]


@pytest.mark.parametrize(
    ("kind", "options", "took_s"),
    [
        ("stalled requests", {"seconds": 3.5}, 3),
        ("stalled responses", {"seconds": 2.5}, 2),
        ("slow responses", {"value": 1_500_000}, 1.5),
        ("broken streams", {}, 0),
    ],
)
def test_write_succeeds_late(kind, options, took_s):
    with scripted(1) as cluster:
        assert put_during(cluster, kind, **options) == pytest.approx(took_s, abs=0.1)


def test_client_notices_a_silent_connection_by_its_pings():
    with scripted(1) as cluster:
        error = put_during(cluster, "silent streams")
        assert isinstance(error, ConnectionLost)
        assert "PING" in error.text
        assert cluster.run_program(read) is None


def test_connection_survives_a_call_that_times_out_while_the_socket_is_full():
    async def main(program):
        route = program.world.programs.machines[started.name].route
        route.buffer_bytes, stall = 500, (True, "")
        await program.client.get("k")
        route.stalled.append(stall)
        with pytest.raises(errors.DeadlineExceeded):
            await program.client.using(timeout_s=1).put("k", bytes(1_000))
        program.world.loop.after(0, route.end_stall, stall)
        return await program.client.put("other", b"v")

    with scripted(1) as cluster:
        started = cluster.start_program(main)
        cluster.run_until(started.results)


def test_write_is_applied_although_its_member_crashes_before_the_response_arrives():
    with scripted(1) as cluster:
        program = cluster.start_program(put_after_a_second)
        cluster.run(0.5)
        cluster.hosts[0].guard.arm("reply", 1)
        cluster.run_until(lambda: not cluster.hosts[0].alive)
        cluster.start(*cluster.hosts)
        [error] = cluster.run_until(program.results)
        assert not error.retry_safe
        assert cluster.run_program(read) == b"v"


def test_lock_passes_on_when_its_holder_is_paused_and_the_holder_knows():
    async def hold(program):
        async with program.client.lock("l", ttl_s=3) as lock:
            await trio.sleep(2)
            return lock.lost

    async def wait(program):
        async with program.client.lock("l"):
            return True

    with scripted(3) as cluster:
        holder = cluster.start_program(hold)
        cluster.run(1)
        cluster.fault("paused program", detail=holder.name)
        assert cluster.run_program(wait, embedded_in=cluster.followers()[0])
        assert not holder.results()
        cluster.heal()
        assert cluster.run_until(holder.results) == [True]


def test_request_to_a_machine_without_power_waits_until_it_is_on_again():
    with scripted(1) as cluster:
        program = cluster.start_program(put_after_a_second)
        cluster.run(0.5)
        [host] = cluster.hosts
        host.process.descriptors.abandon(is_silent=True)
        cluster.crash(host)
        host.is_off = True
        cluster.run(3)
        assert not program.results()
        cluster.launch(host)
        assert isinstance(cluster.run_until(program.results, within_s=0.1)[0], ConnectionLost)


def test_fault_that_would_do_nothing_is_refused():
    with scripted(1) as cluster:
        program = cluster.start_program(read)
        with pytest.raises(ValueError, match="needs the name of a remote program"):
            cluster.fault("broken streams")
        with pytest.raises(ValueError, match="needs a value"):
            cluster.fault("lost responses", detail=program.name)


def test_script_checks_what_its_programs_expect():
    async def main(program):
        program.expect("expectation", "it has seen a key", b"k", 1, bool)

    with pytest.raises(Violation, match="it has seen a key"), scripted(1) as cluster:
        cluster.run_program(main)


def test_remote_program_logs_in():
    with scripted(1, features=Features(auth=True)) as cluster:
        cluster.run(5)

        async def trespass(program):
            with pytest.raises(errors.PermissionDenied):
                await program.client.put("x", b"")
            return await program.client.put("k", b"")

        assert cluster.run_program(trespass).revision == 2


def test_exception_of_a_program_fails_the_test_and_the_real_system_returns():
    async def main(program):
        assert await program.client.get("k"), "no key"

    real = dict(vars(SYSTEM))
    with pytest.raises(Violation, match="no key"), scripted(1) as cluster:
        cluster.run_program(main)
    assert vars(SYSTEM) == real
