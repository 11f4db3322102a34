"""What an import would write, by the rules of a revert from a backup, but only for the keys of the file.

It reads these keys, not their range. So the file may be in any order, other keys cost nothing, and a user needs no
permission for them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from typing import Final

from trimaran.api.errors import ApiError
from trimaran.api.keyrange import prefix_range
from trimaran_cli.ctl.import_source import Rows
from trimaran_client.calls.backend import Backend
from trimaran_client.data.batching import Batcher
from trimaran_client.data.requests import Get, Txn
from trimaran_client.data.values import KeyValue, RangePage
from trimaran_client.undo.steps import Differences, RevertAction, RevertStep, SourcePages

#: The sizes of the stored values are unknown. With the default request limit, a response has at most 48 MiB.
_READ_KEYS_MAX: Final = 32


class ImportPlan:
    """Keeps its steps in `spool`. `leased` counts the steps for keys that have a lease in the file."""

    def __init__(self, backend: Backend, spool: Rows, *, missing_only: bool, without_lease: bool) -> None:
        self.counts: Counter[RevertAction] = Counter()
        self.compared = 0
        self.leased = 0
        self._backend = backend
        self._spool = spool
        self._missing_only = missing_only
        self._without_lease = without_lease
        self._batcher: Batcher[KeyValue] = Batcher(lambda kv: len(kv.key) + len(kv.value))

    @property
    def writes(self) -> int:
        return self.counts.total() - self.counts[RevertAction.SKIP]

    def pages(self) -> Iterator[list[RevertStep]]:
        for rows in self._spool.pages():
            yield [RevertStep(RevertAction(action), *rest) for action, *rest in rows]

    async def compare(self, source: Rows, progress: Callable[[float], None]) -> None:
        for rows in source.pages():
            steps = await self._page_steps(sorted(KeyValue(*row) for row in rows))
            self._spool.append([(step.action.value, *step[1:]) for step in steps])
            self.counts.update(step.action for step in steps)
            self.leased += sum(step.lease_ended for step in steps)
            self.compared += len(rows)
            progress(self.compared)

    async def _page_steps(self, wanted: list[KeyValue]) -> list[RevertStep]:
        steps: list[RevertStep] = []
        while wanted:
            batch = self._batcher.first(wanted[:_READ_KEYS_MAX])
            try:
                steps += await self._batch_steps(batch)
            except ApiError as error:
                if not self._batcher.shrink(batch, error):
                    raise
            else:
                wanted = wanted[len(batch) :]
        return steps

    async def _batch_steps(self, wanted: list[KeyValue]) -> list[RevertStep]:
        reads = tuple(Get(kv.key, keys_only=self._missing_only) for kv in wanted)
        outcome = await self._backend.txn(Txn((), reads, ()))
        current = [kv for found in outcome.results if isinstance(found, RangePage) for kv in found.kvs]
        differences = Differences(
            SourcePages(wanted, prefix_range(b"")).next_page,
            SourcePages(current, prefix_range(b"")).next_page,
            None,
            deleted_only=self._missing_only,
            without_lease=self._without_lease,
        )
        steps: list[RevertStep] = []
        while (page := await differences.next_page()) is not None:
            steps += page
        return steps
