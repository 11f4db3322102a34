"""Several loops over one live value or resolver: each gets the current value and the last change."""

from __future__ import annotations

import anyio
import pytest

import trimaran
from tests.lib.client.ends import SOON_S
from tests.lib.client.recipes.several import client_of
from trimaran.client import JSON
from trimaran.recipes import BlockingEndpointManager, Endpoint, EndpointManager

KINDS = pytest.mark.parametrize("kind", ["live value", "resolver"])
ENDPOINT = Endpoint("host:1").encode()


def follower_of(kind, client, manager):
    """Its value is empty until "service/1" is written."""
    return (
        manager(client, "service").resolver()
        if kind == "resolver"
        else client.typed(JSON).live("service/1", default={})
    )


@KINDS
@pytest.mark.anyio
async def test_every_loop_gets_every_value(end, kind):
    async def expect_change(loop):
        assert await anext(loop)

    async with client_of(end) as client:
        async with follower_of(kind, client, EndpointManager) as follower, anyio.create_task_group() as tasks:
            loops = [follower, aiter(follower), aiter(follower)]
            for loop in loops:
                assert await anext(loop) == {}
                tasks.start_soon(expect_change, loop)
            await client.put("service/1", ENDPOINT)
        assert [await anext(loop, "ended") for loop in loops] == ["ended"] * 3


@KINDS
def test_every_blocking_loop_gets_every_value(tmp_path, kind):
    with trimaran.open_node_blocking(data_dir=tmp_path / "data", storage="memory") as client:
        with follower_of(kind, client, BlockingEndpointManager) as follower:
            loops = [follower, iter(follower), iter(follower)]
            for loop in loops:
                assert loop.next(SOON_S) == {}
                with pytest.raises(TimeoutError):
                    loop.next(0)
            client.put("service/1", ENDPOINT)
            assert all(loop.next(SOON_S) for loop in [*loops, iter(follower)])
        assert [list(loop) for loop in loops] == [[]] * 3
