"""How a request reaches a server. A route only carries bytes, and backend.py knows what they mean.

There are two: the event loop's (caller.py), and a thread's own socket (../blocking/direct.py).
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any, Protocol, TypeVar

from trimaran_client.calls.backend import CallOptions

T = TypeVar("T")


class Route(Protocol):
    #: Whether its calls run in the client's event loop. Otherwise they block the calling thread.
    is_in_loop: bool

    async def unary(
        self,
        path: str,
        request: bytes,
        options: CallOptions,
        *,
        read_only: bool = False,
        endpoint: str | None = None,
        response_bytes_max: int = 0,
    ) -> bytes:
        """Send one request, and return its response. `read_only`: it only reads, although its RPC can write."""
        ...

    async def checkpoint(self) -> None:
        """For a call that sends nothing: raise what `unary` would raise before sending."""
        ...

    async def in_loop(self, call: Callable[..., Coroutine[Any, Any, T]], *args: Any) -> T:
        """Await `call` in the client's event loop."""
        ...
