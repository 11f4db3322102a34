"""An idle host checks its files rarely and off its loop, and a closing connection makes it check sooner."""

import os
import threading

import pytest
import trio

from tests.lib.client.embedded.programs import DEADLINE_S
from trimaran.node import NodeConfig, open_node
from trimaran_host.background import _Host
from trimaran_host.shared.decision import Facts, Role
from trimaran_host.shared.run_directory import RunDirectory
from trimaran_host.shared.terms import Terms
from trimaran_host.sharing import IDLE_POLL_S, POLL_S, poll_until, sharing


@pytest.mark.anyio
@pytest.mark.parametrize("anyio_backend", ["trio"])
async def test_polling_continues_without_the_loop():
    results, started, is_blocked, finished = [True, False, False], trio.Event(), threading.Event(), threading.Event()
    token = trio.lowlevel.current_trio_token()

    def condition():
        token.run_sync_soon(started.set)
        assert is_blocked.wait(DEADLINE_S)
        if results.pop():
            finished.set()
        return finished.is_set()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(poll_until, condition, 0)
        await started.wait()
        is_blocked.set()
        assert finished.wait(DEADLINE_S)


@pytest.mark.anyio
@pytest.mark.parametrize("anyio_backend", ["trio"])
async def test_cancellation_abandons_a_hung_check_and_ends_the_polling():
    token, limiter = trio.lowlevel.current_trio_token(), trio.to_thread.current_default_thread_limiter()
    limiter.total_tokens, disk, checks = 1, threading.Event(), []

    def condition():
        token.run_sync_soon(scope.cancel)
        checks.append(disk.wait(DEADLINE_S))

    with trio.CancelScope() as scope:
        await poll_until(condition, 0)
    disk.set()
    async with limiter:  # free once the thread has returned
        assert checks == [True]


@pytest.mark.anyio
@pytest.mark.parametrize("anyio_backend", ["trio"])
async def test_successors_probe_is_reported_as_a_disconnect(tmp_path):
    run, disconnected = RunDirectory(tmp_path), trio.Event()
    run.create()
    with run.try_lock(run.host_lock) as lock, run.add_client("digest"):
        async with (
            open_node(NodeConfig(data_dir=tmp_path)) as node,
            sharing(node, run, lock, is_programs_own=True, on_departure=lambda: None) as frontend,
        ):
            frontend.on_program_disconnect = disconnected.set
            assert run.observe().is_served
            await disconnected.wait()


@pytest.mark.parametrize(("clients", "longest_s"), [({"digest"}, IDLE_POLL_S), (set(), POLL_S)])
def test_pauses_are_short_after_a_disconnect_and_then_grow(tmp_path, clients, longest_s):
    with open(tmp_path / "lock", "w") as lock:
        host = _Host(RunDirectory(tmp_path), os.dup(lock.fileno()), Role.HOST, Terms("0.7.0", {}))
    host.lock.close()
    host._pause_s_max, host._watcher.facts = IDLE_POLL_S, Facts(frozenset(clients))
    host._disconnected.set()
    pauses = [host._pause(DEADLINE_S)]
    assert not host._disconnected.is_set()
    host._disconnected.wait = lambda _: False
    for _ in range(10):
        pauses.append(host._pause(pauses[-1]))
    assert (pauses[:3], pauses[-2:]) == ([0.002, 0.004, 0.008], [longest_s] * 2)
