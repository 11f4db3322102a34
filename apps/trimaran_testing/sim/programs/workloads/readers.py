"""The views that change how a client reads: a leasing client's reads are linearizable, an ordered one's never go back."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from trimaran_client.client import Client
from trimaran_client.data.requests import Get, Key, Put
from trimaran_client.recipes.leasing_kv import leasing
from trimaran_client.recipes.ordering import ordered
from trimaran_testing.sim.programs.program import Program
from trimaran_testing.sim.programs.tasks import within
from trimaran_testing.sim.programs.workloads import followers
from trimaran_testing.sim.programs.workloads.followers import shows
from trimaran_testing.sim.programs.workloads.sessions import RELEASE_S, leave

LINEARIZABLE: Final = "leasing: linearizable"
ORDERED: Final = "ordered reads"
_PREFIX: Final = b"r/leased/"
_KEYS: Final = (_PREFIX + b"a", _PREFIX + b"b")


async def use_leasing(program: Program) -> None:
    while await program.continues():
        view = leasing(program.client, "r/owners/", ttl_s=3)
        # Opening creates a watch, which has no deadline.
        if await program.attempt("open leasing", partial(within, 4, view.__aenter__), 4 + RELEASE_S):
            try:
                while program.random.random() < 0.97 and await program.continues():
                    await (_read if program.random.random() < 0.7 else _write)(program, view)
            finally:
                await leave(program, "close leasing", view)
    await program.linger()


async def _read(program: Program, view: Client) -> None:
    key, since = program.random.choice((*_KEYS, *_KEYS, _PREFIX)), program.world.programs.revision
    read = partial(view.get_prefix, key) if key == _PREFIX else partial(view.request, Get(key))
    if page := await program.attempt("leasing read", read):
        shown = {kv.key: kv.value for kv in page.value}
        program.expect(LINEARIZABLE, f"it reads {shown} at {key!r}", key, since, shows(shown))


async def _write(program: Program, view: Client) -> None:
    (key, other), value = program.random.sample(_KEYS, 2), program.value()
    writes: list[Callable[[], Awaitable[object]]] = [
        partial(view.put, key, value),
        partial(view.delete, key),
        partial(view.delete_prefix, _PREFIX),
        partial(view.txn, compare=[Key(key).exists], success=[Put(other, value)], failure=[Get(other)]),
        partial(view.txn, compare=[Key(key).value == value], failure=[Get(key)]),
    ]
    await program.attempt("leasing write", program.random.choice(writes))


async def read_in_order(program: Program) -> None:
    view, reached = ordered(program.client), 0
    while await program.continues():
        if page := await program.attempt("ordered read", partial(view.get_prefix, followers.PREFIX, serializable=True)):
            shown, revision = {kv.key: kv.value for kv in page.value}, page.value.revision
            if revision < reached:
                program.fail(ORDERED, f"it reads revision {revision} after revision {reached}")
            program.expect(ORDERED, f"it reads {shown}", followers.PREFIX, revision, shows(shown), revision)
            reached = revision
    await program.linger()
