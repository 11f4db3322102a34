"""Encodes the calls to an embedded node, once for all the ways in which their bytes get there.

A node cannot be replaced under its client, so nothing here checks for that.
"""

from __future__ import annotations

from collections.abc import Coroutine
from typing import Any

from trimaran_client.calls.backend import Backend
from trimaran_client.data import wire
from trimaran_client.data.requests import Op, Put
from trimaran_client.data.values import KeyValue, OpResult
from trimaran_client.keys.expiring_rpc import ExpiringPut, ExpiringResult, send_expiring


class NodeBackend(Backend):
    """Subclasses carry the bytes, with `call`. They may override `unary` and `write` with faster ways."""

    def unary(self, path: str, request: bytes) -> Coroutine[Any, Any, bytes]:
        return self.call(path, request)

    def write(self, path: str, request: bytes) -> Coroutine[Any, Any, bytes]:
        """Like `unary`, for a put."""
        return self.call(path, request)

    async def get(self, key: bytes) -> KeyValue | None:
        return wire.first_key_value(await self.unary(wire.RANGE, wire.get_request(key)))

    async def do(self, op: Op, *, endpoint: str | None = None) -> OpResult:
        check_endpoint(endpoint)
        path, body = wire.encode(op)
        if isinstance(op, Put):
            return wire.decode(op, await self.write(path, body))
        return wire.decode(op, await self.unary(path, body))

    async def put_expiring(self, request: ExpiringPut) -> ExpiringResult:
        return await send_expiring(self.write, request)


def check_endpoint(endpoint: str | None) -> None:
    if endpoint is not None:
        raise ValueError(
            f"endpoint={endpoint!r}: an embedded node has no endpoints; omit it, or "
            "use trimaran.connect for another member"
        )
