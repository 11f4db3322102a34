"""Opens a channel to one endpoint, and makes raw calls over it."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import anyio

from trimaran.api import messages as pb
from trimaran_client.remote.channel import Channel
from trimaran_client.remote.endpoint import parse_endpoint
from trimaran_client.remote.settings import ChannelSettings

PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"
WATCH = "/etcdserverpb.Watch/Watch"
HANGS_AFTER_S = 30


@asynccontextmanager
async def channel(url: str, **settings: Any) -> AsyncIterator[Channel]:
    with anyio.fail_after(HANGS_AFTER_S):
        async with anyio.create_task_group() as tasks:
            made = Channel(parse_endpoint(url), ChannelSettings(**settings), tasks)
            try:
                yield made
            finally:
                made.close()


async def get(over: Channel, key: bytes, **more: Any) -> pb.RangeResponse:
    request = pb.RangeRequest(key=key, **more)
    return pb.RangeResponse.FromString(await over.unary(RANGE, request.SerializeToString()))
