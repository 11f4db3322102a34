"""A client for the duration of a block. Afterwards, it has no watch open and renews no lease."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing

from trimaran.api.call import ConnectionAddress
from trimaran.runtime.interface import Node
from trimaran_client.client import Client
from trimaran_client.embedded.backend import EmbeddedBackend
from trimaran_client.life.closing import life_of
from trimaran_server.callers.calls import Caller, CallerCalls
from trimaran_server.pipeline.pipeline import Pipeline


@asynccontextmanager
async def open_client(node: Node, pipeline: Pipeline, caller: Caller) -> AsyncIterator[Client]:
    calls = CallerCalls(node, pipeline, caller)
    backend = EmbeddedBackend(calls.calls)
    with closing(calls):
        try:
            yield Client(backend)
        finally:
            await life_of(backend).close()


def frontend_client(
    node: Node, pipeline: Pipeline, peer: str, metadata: Mapping[str, str], common_name: str
) -> AbstractAsyncContextManager[Client]:
    """Implements hooks.frontend.Served.client. Checks types now, or a bad value would raise in the member's turn."""
    if not all(isinstance(each, str) for each in (peer, common_name, *metadata.values())):
        raise TypeError("a client's peer, token and common_name must be str")
    if not isinstance(peer, ConnectionAddress) and not peer.rpartition(":")[2].isdigit():  # no port tells it apart
        peer = ConnectionAddress(peer)
    return open_client(node, pipeline, Caller(peer, metadata, common_name))
