"""The socket addresses of a host, for members and clients.

A lookup can take longer than a dial may, for example while one name server is down. So it continues when the dial gives
up, and the next dial gets its result. Meanwhile, the addresses of the last lookup are used.
"""

from __future__ import annotations

import encodings.idna  # noqa: F401 - or a lookup or handshake imports it, and a concurrent fork leaves it locked
import socket
import sys
from collections.abc import Callable, Sequence
from functools import partial
from ipaddress import ip_address
from math import inf
from typing import Any, Final

import anyio
import anyio.to_thread

from trimaran.platforms import AF_UNIX
from trimaran_support.dial_errors import DialFailed, describe_error

#: (family, address): what `socket.connect` needs.
Address = tuple[int, Any]
#: The path of a Unix socket, or a host and a port.
Place = str | tuple[str, int]

#: How long a dial waits for a lookup if it knows earlier addresses. A working name server responds sooner.
_REFRESH_S: Final = 1.0


class Addresses:
    """`start_soon` runs an async function with its arguments in the background."""

    def __init__(self, place: Place, start_soon: Callable[..., object]) -> None:
        self._place = place
        self._start_soon = start_soon
        self._known = _literal(place)
        self._is_literal = bool(self._known)
        self._failure = ""
        #: The lookup that is running, or whose result no dial has seen.
        self._lookup: anyio.Event | None = None
        self._first = 0

    def rotate(self) -> None:
        """Begin with another address from now on."""
        self._first += 1

    async def get(self, refresh_s: float = _REFRESH_S) -> list[Address]:
        """In the order in which to try them. Raises DialFailed. Cancelling it does not end the lookup."""
        if not self._is_literal:
            await self._refresh(refresh_s)
        if not self._known:
            raise DialFailed(self._failure)
        first = self._first % len(self._known)
        return self._known[first:] + self._known[:first]

    async def _refresh(self, refresh_s: float) -> None:
        if (lookup := self._lookup) is None:
            lookup = self._lookup = anyio.Event()
            self._start_soon(self._look_up, lookup)
        with anyio.move_on_after(refresh_s if self._known else inf):
            await lookup.wait()
        if lookup.is_set() and lookup is self._lookup:
            self._lookup = None

    async def _look_up(self, done: anyio.Event) -> None:
        try:
            self._known = await look_up(self._place)
        except DialFailed as error:
            self._failure = str(error)
            if getattr(error.__cause__, "errno", None) != socket.EAI_AGAIN:  # which says nothing about the name
                self._known = []
        finally:
            done.set()


async def look_up(place: Place) -> list[Address]:
    """Raises DialFailed."""
    if literal := _literal(place):
        return literal
    assert not isinstance(place, str)
    try:
        found = await _getaddrinfo(*place)
    except (ValueError, RuntimeError) as error:  # the name is invalid, or no thread can start
        raise DialFailed(f"cannot resolve {place[0]!r}: {error}") from error
    except OSError as error:
        raise DialFailed(f"cannot resolve {place[0]!r}: {describe_error(error)}") from error
    return _alternating([(family, address) for family, _, _, _, address in found])


async def _getaddrinfo(host: str, port: int) -> Sequence[tuple[int, Any, Any, Any, Any]]:
    if not _is_in_asyncio():
        import trio  # anyio's function drops the interface of an IPv6 address

        return await trio.socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    # Not in asyncio's executor, for which the program would wait when it exits.
    call = partial(socket.getaddrinfo, host.encode(), port, type=socket.SOCK_STREAM)
    return await anyio.to_thread.run_sync(call, abandon_on_cancel=True, limiter=anyio.CapacityLimiter(1))


def _is_in_asyncio() -> bool:
    """Without importing it, which would slow a member's start. Another thread may be importing it."""
    running_loop = getattr(sys.modules.get("asyncio"), "_get_running_loop", None)
    return running_loop is not None and running_loop() is not None


def _literal(place: Place) -> list[Address]:
    """Empty for a host name."""
    if isinstance(place, str):
        return [(AF_UNIX, place)]
    try:
        version = ip_address(place[0]).version
    except ValueError:
        return []
    if "%" in place[0]:  # only a lookup finds the number of its interface
        return []
    return [(socket.AF_INET if version == 4 else socket.AF_INET6, place)]


def _alternating(addresses: list[Address]) -> list[Address]:
    """Alternates between the address families, starting with the resolver's first choice."""
    first = [each for each in addresses if each[0] == addresses[0][0]]
    other = [each for each in addresses if each[0] != addresses[0][0]]
    mixed = [each for pair in zip(first, other, strict=False) for each in pair]
    return mixed + first[len(other) :] + other[len(first) :]
