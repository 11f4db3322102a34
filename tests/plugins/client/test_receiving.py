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
