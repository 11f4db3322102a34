"""An operator's script: reads the state of the cluster, and downloads snapshots. These must not disturb anything."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial

from trimaran_client.recipes.snapshot import SnapshotIncomplete, SnapshotProgress, stream_snapshot
from trimaran_testing.sim.programs.program import Program
from trimaran_testing.sim.programs.tasks import within
from trimaran_testing.sim.programs.workloads.followers import KEYS, PREFIX


async def operate(program: Program) -> None:
    client = program.client

    async def discard(_data: bytes) -> None:
        """The download verifies the snapshot's hash."""

    async def read_history() -> None:
        async with client.history(KEYS[0]) as history:
            async for _ in history:
                pass

    calls: dict[str, Callable[[], Awaitable[object]]] = {
        "members": client.cluster.members,
        "status": client.maintenance.status,
        "alarms": client.maintenance.alarms,
        "hash": client.maintenance.hash_kv,
        "leases": client.leases,
        "count": partial(client.get_prefix, PREFIX, count_only=True),
        "history": partial(within, program.timeout_s, read_history),
        "snapshot": partial(
            within, program.timeout_s, lambda: stream_snapshot(client, discard, SnapshotProgress(), plaintext=True)
        ),
    }
    while await program.continues():
        await program.attempt(*program.random.choice(list(calls.items())), expected=(SnapshotIncomplete, TimeoutError))
    await program.linger()
