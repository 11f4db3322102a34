"""The first step of an orderly stop."""

from __future__ import annotations

from collections.abc import Iterable

import trio

from trimaran.hooks.frontend import Frontend


async def drain_all(frontends: Iterable[Frontend]) -> None:
    async with trio.open_nursery() as nursery:
        for frontend in frontends:
            nursery.start_soon(frontend.drain)
