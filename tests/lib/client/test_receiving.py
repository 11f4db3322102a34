"""Waiting for a socket's data."""

import socket
from contextlib import closing

import anyio
import pytest

from trimaran_client.remote.receiving import reader_of

pytestmark = pytest.mark.anyio


@pytest.mark.parametrize("turns", range(5))
@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_wait_that_ends_early_loses_no_data(turns, is_cancelled):
    own, other = socket.socketpair()
    own.setblocking(False)
    with other, closing(reader_of(own)) as reader:
        async with anyio.create_task_group() as group:
            group.start_soon(reader.wait)
            await anyio.wait_all_tasks_blocked()
            other.send(b"first")
            for _ in range(turns):
                await anyio.lowlevel.checkpoint()
            (group.cancel_scope.cancel if is_cancelled else reader.interrupt)()
        other.send(b"second")
        other.close()
        await anyio.wait_all_tasks_blocked()
        chunks = []
        while b"" not in chunks:
            await reader.wait()
            chunks.append(reader.take())
    assert b"".join(chunks) == b"firstsecond"


async def test_wait_without_data_is_interrupted_and_the_descriptor_can_be_reused():
    for _ in range(2):
        own, other = socket.socketpair()
        own.setblocking(False)
        with other, closing(reader_of(own)) as reader:
            async with anyio.create_task_group() as group:
                group.start_soon(reader.wait)
                await anyio.wait_all_tasks_blocked()
                reader.interrupt()
            assert reader.take() is None
            other.send(b"data")
            await reader.wait()
            assert reader.take() == b"data"


async def test_constant_input_does_not_delay_a_cancellation():
    own, other = socket.socketpair()
    with other, closing(reader_of(own)) as reader, anyio.CancelScope() as scope:
        for number in range(10):
            if number == 3:
                scope.cancel()
            other.send(b"data")
            await reader.wait()
            reader.take()
    assert number == 3
