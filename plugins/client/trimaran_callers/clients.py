"""A client for the duration of a block. Afterwards, it has no watch open and renews no lease."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Final

from trimaran.member.pipeline.pipeline import Pipeline
from trimaran.runtime.interface import Node
from trimaran_callers.calls import Caller, CallerCalls
from trimaran_client.client import Client
from trimaran_client.detached import finishing_clean_ups
from trimaran_client.embedded.backend import EmbeddedBackend

#: How long a client stays open to undo its cancelled calls.
_CLEAN_UP_S: Final = 5.0


@asynccontextmanager
async def open_client(node: Node, pipeline: Pipeline, caller: Caller) -> AsyncIterator[Client]:
    calls = CallerCalls(node, pipeline, caller)
    try:
        async with finishing_clean_ups(_CLEAN_UP_S):
            yield Client(EmbeddedBackend(calls.calls))
    finally:
        calls.close()


def frontend_client(
    node: Node, pipeline: Pipeline, peer: str, metadata: Mapping[str, str], common_name: str
) -> AbstractAsyncContextManager[Client]:
    """See hooks.frontend.Served.client. The member reads these values in its turn, where they must not raise."""
    if not all(isinstance(each, str) for each in (peer, common_name, *metadata.values())):
        raise TypeError("a client's peer, token and common_name must be str")
    return open_client(node, pipeline, Caller(peer, metadata, common_name))
