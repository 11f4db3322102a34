"""The common part of both migrations: follow the source until the copy is nearly up to date, stop the writes, verify.

Owns the sequence of stages. The subclass decides what is written, and how it is compared.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Protocol, TypeVar

import anyio

from trimaran.failures import failures_of
from trimaran_cli.migration.fence import MigrationFailed
from trimaran_client.recipes.snapshot import SnapshotProgress

T = TypeVar("T")
Stop = Callable[[], Awaitable[object]]

#: Writes may be stopped when catching up with the source took no longer than this.
CLOSE_S = 1.0
#: The number of times that new writes may be found after the stop, before this is an error.
ROUNDS_MAX = 5


@dataclass(slots=True)
class MigrationProgress:
    """The progress, for other tasks to read.

    `stage` is "snapshot", "restore", "follow", "close" (writes can be stopped), "stopped", "verify" or "done".
    """

    stage: str = ""
    snapshot: SnapshotProgress = field(default_factory=SnapshotProgress)
    revision: int = 0
    source_revision: int = 0


class Follower(Protocol):
    """Subclasses set `progress.revision` to the last revision that they have written."""

    progress: MigrationProgress

    async def newest(self) -> int:
        """The source's revision."""
        ...

    async def step(self) -> None:
        """Wait for the next changes, and write them."""
        ...

    async def follow(self) -> None:
        """Follow until the copy is nearly up to date."""
        self.progress.stage = "follow"
        while True:
            began = anyio.current_time()
            await self._until(await self._note_newest())
            if anyio.current_time() - began < CLOSE_S:
                return

    async def finish(self, stop_writes: Stop, verify: Callable[[], Awaitable[T]]) -> T:
        """Stop the writes, follow to the end, and verify. Raises the errors of these steps, and MigrationFailed."""
        self.progress.stage = "close"
        await self._step_while(stop_writes)
        self.progress.stage = "stopped"
        for _ in range(ROUNDS_MAX):
            revision = await self._note_newest()
            await self._until(revision)
            self.progress.stage = "verify"
            try:
                verified = await verify()
            except MigrationFailed:
                if await self._note_newest() == revision:
                    raise
                continue  # caused by a write after the stop
            if await self._note_newest() == revision:
                return verified
        raise MigrationFailed(
            f"the source still receives writes: its revision rose {ROUNDS_MAX} times after they should have stopped. "
            "Stop the writers, or use --fence"
        )

    async def _note_newest(self) -> int:
        self.progress.source_revision = await self.newest()
        return self.progress.source_revision

    async def _until(self, revision: int) -> None:
        while self.progress.revision < revision:
            await self.step()

    async def _step_while(self, work: Stop) -> None:
        """Continue to follow while `work` runs. Errors from either are raised directly, not in a group."""

        async def keep_following() -> None:
            while True:
                await self.step()

        try:
            async with anyio.create_task_group() as group:
                group.start_soon(keep_following)
                await work()
                group.cancel_scope.cancel()
        except BaseExceptionGroup as failed:
            raise failures_of(failed)[0] from failed
