"""A revert: makes a range of keys what it was, with a preview first and ordinary writes after it.

The steps of the preview are kept, so the writes are exactly those, and a compaction meanwhile takes nothing away.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from itertools import chain
from types import TracebackType
from typing import Any, TypeAlias

import anyio.lowlevel

from trimaran.api.errors import Compacted
from trimaran.api.keyrange import KeyRange
from trimaran_client.backend import Backend
from trimaran_client.lifetime import Lifetime
from trimaran_client.requests import Get
from trimaran_client.scanning import Pages
from trimaran_client.undo import times
from trimaran_client.undo.history import History
from trimaran_client.undo.spool import Spool
from trimaran_client.undo.steps import Differences, Leases, RevertAction, RevertStep, SourcePages
from trimaran_client.undo.times import HistoryCompacted, TimeLike
from trimaran_client.undo.writer import RevertResult, SkipReason, Writer
from trimaran_client.values import EventKind, KeyValue

#: Its rows are RevertSteps as plain tuples.
_Steps: TypeAlias = Spool[tuple[Any, ...]]


@dataclass(frozen=True, slots=True)
class RevertPreview:
    """What a revert would do, as numbers of keys.

    Attributes:
        revision: the revision that it returns to; 0 for a revert from a `source`.
        lease_ended: keys whose lease has ended. They are skipped, or with `without_lease` are among the writes.
    """

    revision: int = 0
    restore: int = 0
    overwrite: int = 0
    delete: int = 0
    lease_ended: int = 0

    @property
    def writes(self) -> int:
        return self.restore + self.overwrite + self.delete


@dataclass(frozen=True, slots=True)
class RevertRequest:
    """The arguments of `Client.revert`. Raises ValueError."""

    keys: KeyRange
    to: TimeLike | None
    to_revision: int
    source: Iterable[KeyValue] | None
    deleted_only: bool
    without_lease: bool

    def __post_init__(self) -> None:
        if (self.to is not None) + bool(self.to_revision) + (self.source is not None) != 1 or self.to_revision < 0:
            raise ValueError("pass exactly one of `to`, a positive `to_revision`, and `source`")


class Revert:
    """Entering the block computes the preview, and writes nothing. `apply` then makes the writes.

    Attributes:
        preview: what it would do.
        result: what it has done, also after `apply` has failed or was cancelled.
    """

    _spool: _Steps

    def __init__(self, backend: Backend, request: RevertRequest, on_progress: Callable[[int], None] | None) -> None:
        self.preview = RevertPreview()
        self.result = RevertResult()
        self._backend = backend
        self._request = request
        self._on_progress = on_progress
        self._lifetime = Lifetime("revert", "client.revert(...)")
        #: The store's revision when the preview began.
        self._previewed = 0
        self._applied = False

    async def __aenter__(self) -> Revert:
        if self._previewed:  # a failed preview has left its counts behind
            raise RuntimeError("a revert can be entered only once: create another for a new preview")
        with self._lifetime.opening():
            self._spool = Spool()
            try:
                await self._compare(self._spool)
            except BaseException:
                self._spool.close()
                raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._lifetime.close()
        self._spool.close()

    def steps(self) -> Iterator[RevertStep]:
        """The preview key by key, in key order."""
        return chain.from_iterable(_pages(self._entered()))

    async def apply(self, on_progress: Callable[[RevertResult], None] | None = None) -> RevertResult:
        """Make the writes of the preview, in several transactions. Keys that have changed since are skipped.

        After an error or a cancellation, some keys are written: a new revert to `preview.revision` does the rest.
        """
        spool = self._entered()
        if self._applied:
            raise RuntimeError("a revert can be applied only once; create another with to_revision=preview.revision")
        self._applied = True

        def report(result: RevertResult) -> None:
            self.result = result
            if on_progress is not None:
                on_progress(result)

        writer = Writer(self._backend, report, without_lease=self._request.without_lease)
        deleted = await self._deleted_since_preview() if self.preview.restore else set()
        for page in _pages(spool):
            writes = [step for step in page if step.action is not RevertAction.SKIP]
            for step in writes:
                if step.key in deleted:
                    writer.skip(step, SkipReason.CHANGED)
            await writer.write([step for step in writes if step.key not in deleted])
        return self.result

    def _entered(self) -> _Steps:
        self._lifetime.check()
        return self._spool

    async def _current_revision(self) -> int:
        return (await self._backend.range(Get(self._request.keys.start, count_only=True))).revision

    async def _compare(self, spool: _Steps) -> None:
        request = self._request
        revision = request.to_revision if request.to is None else await times.revision_at(self._backend, request.to)
        self._previewed = await self._current_revision()
        differences = self._differences(revision)
        counts: Counter[RevertAction] = Counter()
        lease_ended = 0
        while (steps := await self._next_steps(differences)) is not None:
            spool.append([(step.action.value, *step[1:]) for step in steps])
            counts.update(step.action for step in steps)
            lease_ended += sum(step.lease_ended for step in steps)
            if self._on_progress is not None:
                self._on_progress(differences.compared)
            await anyio.lowlevel.checkpoint()
        restore, overwrite = counts[RevertAction.RESTORE], counts[RevertAction.OVERWRITE]
        self.preview = RevertPreview(revision, restore, overwrite, counts[RevertAction.DELETE], lease_ended)

    def _differences(self, revision: int) -> Differences:
        backend, request = self._backend, self._request
        # Each step has its own guard, so the current keys need not be read at one revision, which could be compacted.
        current = Pages(backend, request.keys, keys_only=request.deleted_only).next_page
        if request.source is None:
            wanted, leases = Pages(backend, request.keys, revision=revision).next_page, Leases(backend)
        else:
            wanted, leases = SourcePages(request.source, request.keys).next_page, None
        return Differences(
            wanted, current, leases, deleted_only=request.deleted_only, without_lease=request.without_lease
        )

    async def _next_steps(self, differences: Differences) -> list[RevertStep] | None:
        try:
            return await differences.next_page()
        except Compacted as error:
            raise await times.compaction_error(self._backend, self._request.keys.start) from error

    async def _deleted_since_preview(self) -> set[bytes]:
        """Only the history shows that a missing key was created and deleted again; a comparison cannot."""
        keys, first = self._request.keys, self._previewed + 1
        deleted: set[bytes] = set()
        while first <= await self._current_revision():
            try:
                async with History(self._backend, keys.start, keys.end or None, None, first) as history:
                    async for change in history:
                        deleted.update(event.kv.key for event in change.events if event.kind is EventKind.DELETE)
                break
            except HistoryCompacted as error:  # the comparisons still protect every value
                first = max(first + 1, error.oldest_revision)
        return deleted


def _pages(spool: _Steps) -> Iterator[list[RevertStep]]:
    for rows in spool.pages():
        yield [RevertStep(RevertAction(action), *rest) for action, *rest in rows]
