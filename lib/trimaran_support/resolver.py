"""A transport's name lookups, whose late results are kept for the next attempt (addresses.py)."""

from __future__ import annotations

from functools import lru_cache, partial
from typing import Final

import trio

from trimaran_support.addresses import Address, Addresses, Place
from trimaran_support.dial_errors import DialFailed

_PLACES_MAX: Final = 256


class Resolver:
    """A lookup gets half of `handshake_s`, so that there is time left to connect."""

    def __init__(self, handshake_s: float) -> None:
        self._timeout_s = handshake_s / 2
        self._addresses = lru_cache(_PLACES_MAX)(partial(Addresses, start_soon=trio.lowlevel.spawn_system_task))

    async def addresses_of(self, place: Place) -> list[Address]:
        """Raises DialFailed."""
        with trio.move_on_after(self._timeout_s):
            return await self._addresses(place).get(self._timeout_s / 2)
        raise DialFailed(
            f"looking up {place[0]!r} takes longer than {self._timeout_s:g} s, and continues: check the name servers"
        )
