"""The simulator's asyncio: its loop, its order of cancellation, and its checks of a call's cancellation."""

import asyncio

import anyio
import pytest

from trimaran.api.errors import ApiError
from trimaran_testing.sim.script import scripted
from trimaran_testing.sim.violation import Violation


def run_program(main):
    with scripted(1, asyncio=True) as cluster:
        return cluster.run_program(main)


def test_program_uses_the_client_on_virtual_time():
    async def main(program):
        await program.client.put("k", b"v", ttl_s=3)
        before = await program.client.get("k")
        await asyncio.sleep(5)
        return before.value, await program.client.get("k")

    assert run_program(main) == (b"v", None)


def test_tasks_are_listed_in_order_even_if_they_are_created_directly():
    async def main(_program):
        created = [asyncio.Task(asyncio.sleep(1)) for _ in range(50)]
        assert asyncio.get_running_loop().all_tasks()[-50:] == created

    run_program(main)


def test_anyio_cancels_tasks_in_order():
    ended = []

    async def wait(number):
        try:
            with anyio.CancelScope():
                await anyio.sleep_forever()
        finally:
            ended.append(number)

    async def main(_program):
        async with anyio.create_task_group() as group:
            for number in range(50):
                group.start_soon(wait, number)
            await asyncio.sleep(0.1)
            group.cancel_scope.cancel()

    run_program(main)
    assert ended == list(range(50))


def test_killed_program_ends_as_asyncio_run_does():
    ended, generators = [], []

    async def generate():
        try:
            yield
        finally:
            await asyncio.sleep(60)
            ended.append("generator")

    async def main(_program):
        generators.append(generate())
        await anext(generators[0])
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(60)
            ended.append("task")

    with scripted(1, asyncio=True) as cluster:
        program = cluster.start_program(main)
        cluster.run(1)
        cluster.fault("killed program", detail=program.name)
        assert ended == ["task", "generator"]


def test_failing_callback_is_a_violation():
    async def main(_program):
        asyncio.get_running_loop().call_soon(lambda: 1 / 0)
        await asyncio.sleep(1)

    with pytest.raises(Violation, match="ZeroDivisionError"):
        run_program(main)


async def mistake_cancellation_for_timeout():
    """Wrong only if it is cancelled in the turn in which its timer fires."""
    loop = asyncio.get_running_loop()
    expired = loop.create_future()
    timer = loop.call_later(0.1, expired.cancel, "expired")
    try:
        await expired
    except asyncio.CancelledError as error:
        if not error.args:
            raise
    finally:
        timer.cancel()


async def invent_cancellation():
    raise asyncio.CancelledError


@pytest.mark.parametrize(
    ("call", "text"),
    [(mistake_cancellation_for_timeout, "was cancelled, but returned"), (invent_cancellation, "was not cancelled")],
)
def test_call_that_mishandles_a_cancellation_is_a_violation(call, text):
    async def main(program):
        program.cancelled_share = 0.5
        for _ in range(50):
            await program.attempt("call", call)

    with pytest.raises(Violation, match=text):
        run_program(main)


@pytest.mark.parametrize("uses_asyncio", [False, True])
def test_reset_of_a_stream_fails_only_its_call(uses_asyncio):
    async def main(program):
        await program.client.get("k")
        await anyio.sleep(1)
        with pytest.raises(ApiError, match="RST_STREAM") as caught:
            await program.client.put("k", b"first")
        await anyio.sleep(1)
        await program.client.put("k", b"second")
        return caught.value

    with scripted(1, asyncio=uses_asyncio) as cluster:
        program = cluster.start_program(main)
        cluster.run(0.5)
        cluster.fault("reset streams", detail=program.name, value=100, seconds=1)
        assert not cluster.run_until(program.results)[0].retry_safe
