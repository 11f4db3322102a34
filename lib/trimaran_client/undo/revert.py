"""A revert: makes a range of keys what it was, with a preview first and ordinary writes after it.

The steps of the preview are kept, so the writes are exactly those, and a compaction meanwhile takes nothing away.
A revert that finishes another has no state but the revision of the first preview: a key that was already reverted no longer
differs, so a newer key that differs is another client's write.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import aclosing
from dataclasses import dataclass
from itertools import chain
from typing import Any, TypeAlias

import anyio.lowlevel

from trimaran.api.errors import Compacted, FutureRev
from trimaran.api.keyrange import KeyRange
from trimaran_client.calls.backend import Backend
from trimaran_client.calls.scanning import Pages
from trimaran_client.data.values import KeyValue
from trimaran_client.life.lifetime import Lifetime
from trimaran_client.undo import times
from trimaran_client.undo.deletions import Deletions, current_revision
from trimaran_client.undo.spool import Spool
from trimaran_client.undo.steps import Differences, Leases, RevertAction, RevertStep, SourcePages
from trimaran_client.undo.times import TimeLike
from trimaran_client.undo.writer import RevertResult, SkipReason, Writer

#: The spool's rows are RevertSteps as plain tuples.
_Steps: TypeAlias = Spool[tuple[Any, ...]]


@dataclass(frozen=True, slots=True)
class RevertPreview:
    """What a revert would do, as numbers of keys.

    Attributes:
        revision: the revision that it returns to; 0 for a revert from a `source`.
        lease_ended: keys whose lease has ended. They are skipped, or with `without_lease` are among the writes.
        changed: keys that are skipped because they have changed after `seen_revision`, or may have.
        locks: keys of locks, leaderships, permits and jobs in progress, which are neither deleted nor restored.
    """

    revision: int = 0
    restore: int = 0
    overwrite: int = 0
    delete: int = 0
    lease_ended: int = 0
    changed: int = 0
    locks: int = 0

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
    seen_revision: int = 0

    def __post_init__(self) -> None:
        if (self.to is not None) + bool(self.to_revision) + (self.source is not None) != 1 or self.to_revision < 0:
            raise ValueError("pass exactly one of `to`, a positive `to_revision`, and `source`")
        if self.seen_revision < 0:
            raise ValueError(f"seen_revision must not be negative, got {self.seen_revision}")


class Revert:
    """Entering the block computes the preview, and writes nothing. `apply` then makes the writes.

    Attributes:
        preview: what it would do.
        result: what it has done, also after `apply` has failed or was cancelled.
        seen_revision: the store's revision when the preview began, or the one that was passed. Keep it before `apply`:
            a revert that finishes this one needs it.
    """

    _spool: _Steps
    _deletions: Deletions

    def __init__(self, backend: Backend, request: RevertRequest, on_progress: Callable[[int], None] | None) -> None:
        self.preview = RevertPreview()
        self.result = RevertResult()
        self.seen_revision = 0
        self._backend = backend
        self._request = request
        self._on_progress = on_progress
        self._lifetime = Lifetime("revert", "client.revert(...)")
        self._applied = False

    async def __aenter__(self) -> Revert:
        if self.seen_revision:  # a failed preview has left its counts behind
            raise RuntimeError("a revert can be entered only once: create another for a new preview")
        with self._lifetime.opening():
            self._spool = Spool()
            try:
                await self._compare(self._spool)
            except BaseException:
                self._spool.close()
                raise
        return self

    async def __aexit__(self, *_: object) -> None:
        self._lifetime.close()
        self._spool.close()

    def steps(self) -> Iterator[RevertStep]:
        """The preview key by key, in key order."""
        return chain.from_iterable(_pages(self._entered()))

    async def apply(self, on_progress: Callable[[RevertResult], None] | None = None) -> RevertResult:
        """Make the writes of the preview, in several transactions. Keys that have changed since are skipped.

        So are keys that the server rejects. If it has rejected some and accepted none, its first error is raised.
        After an error or a cancellation, some keys are written. A new revert to `preview.revision`, or from the same
        source, does the rest: pass it this one's `seen_revision`, or it also undoes the writes made since.
        """
        spool = self._entered()
        if self._applied:
            raise RuntimeError("a revert can be applied only once; to finish it, create another with its seen_revision")
        self._applied = True

        def report(result: RevertResult) -> None:
            self.result = result
            if on_progress is not None:
                on_progress(result)

        deletions = self._deletions if self.preview.restore else None
        writer = Writer(self._backend, report, deletions, without_lease=self._request.without_lease)
        async with aclosing(self._deletions):
            if deletions is not None:
                await deletions.catch_up()
            for page in _pages(spool):
                for step in filter(_is_unseen, page):
                    is_known = step.mod_revision or step.key in self._deletions.keys
                    writer.skip(step, SkipReason.CHANGED if is_known else SkipReason.HISTORY_COMPACTED)
                await writer.write([step for step in page if step.action is not RevertAction.SKIP])
        if writer.first_rejection is not None and not self.result.written:
            raise writer.first_rejection
        return self.result

    def _entered(self) -> _Steps:
        self._lifetime.check()
        return self._spool

    async def _begin(self) -> None:
        seen, current = self._request.seen_revision, await current_revision(self._backend, self._request.keys)
        if seen > current:
            raise FutureRev(f"the seen revision {seen} is a future revision: this cluster is at {current}")
        self.seen_revision = seen or current
        self._deletions = Deletions(self._backend, self._request.keys, self.seen_revision)
        if seen:
            await self._deletions.catch_up()

    def _unless_unseen(self, step: RevertStep) -> RevertStep:
        may_be_deleted = not step.mod_revision and (self._deletions.has_gap or step.key in self._deletions.keys)
        if step.action is not RevertAction.SKIP and (may_be_deleted or step.mod_revision > self.seen_revision):
            return step._replace(action=RevertAction.SKIP, lease_ended=False)
        return step

    async def _compare(self, spool: _Steps) -> None:
        request = self._request
        revision = request.to_revision if request.to is None else await times.revision_at(self._backend, request.to)
        await self._begin()
        differences = self._differences(revision)
        counts: Counter[RevertAction] = Counter()
        lease_ended = changed = locks = 0
        while (steps := await self._next_steps(differences)) is not None:
            steps = list(map(self._unless_unseen, steps))
            changed += sum(map(_is_unseen, steps))
            spool.append([(step.action.value, *step[1:]) for step in steps])
            counts.update(step.action for step in steps)
            lease_ended += sum(step.lease_ended for step in steps)
            locks += sum(step.is_lock for step in steps)
            if self._on_progress is not None:
                self._on_progress(differences.compared)
            await anyio.lowlevel.checkpoint()
        restore, overwrite = counts[RevertAction.RESTORE], counts[RevertAction.OVERWRITE]
        delete = counts[RevertAction.DELETE]
        self.preview = RevertPreview(revision, restore, overwrite, delete, lease_ended, changed, locks)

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


def _is_unseen(step: RevertStep) -> bool:
    return step.action is RevertAction.SKIP and not (step.lease_ended or step.is_lock)


def _pages(spool: _Steps) -> Iterator[list[RevertStep]]:
    for rows in spool.pages():
        yield [RevertStep(RevertAction(action), *rest) for action, *rest in rows]
