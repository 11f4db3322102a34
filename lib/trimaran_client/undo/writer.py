"""The writes of a revert: transactions that compare each key with the preview, as large as the server allows.

A transaction that is rejected is split, until the key that is the cause is alone.
Invariant: a key is written only by a transaction that has compared its mod revision.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from typing import Final

from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran.api.errors import ApiError, LeaseNotFound, StatusCode
from trimaran_client.calls.backend import Backend
from trimaran_client.data.batching import Batcher, is_too_large
from trimaran_client.data.requests import Compare, Delete, Get, Put, Relation, Target, Txn
from trimaran_client.data.values import RangePage
from trimaran_client.undo.deletions import Deletions
from trimaran_client.undo.steps import RevertAction, RevertStep

_SKIPPED_LISTED_MAX: Final = 100
#: With these codes, the server has refused the request's content, and has written nothing.
_REJECTIONS: Final = (
    StatusCode.INVALID_ARGUMENT,
    StatusCode.NOT_FOUND,
    StatusCode.ALREADY_EXISTS,
    StatusCode.PERMISSION_DENIED,
    StatusCode.FAILED_PRECONDITION,
    StatusCode.OUT_OF_RANGE,
)
#: These errors have such a code, but concern the caller or the member.
_NOT_OF_A_KEY: Final = (
    errors.UserEmpty,
    errors.UserNotFound,
    errors.AuthFailed,
    errors.AuthOldRevision,
    errors.NotLeader,
    errors.NotCapable,
    errors.NotSupportedForLearner,
    errors.ClusterIDMismatch,
)


class SkipReason(Enum):
    """Why a key of the preview was not written."""

    CHANGED = "it changed after the preview"
    LEASE_ENDED = "its lease ended after the preview"
    TOO_LARGE = "it exceeds the server's size limit"
    REJECTED = "the server rejected it"
    HISTORY_COMPACTED = "it may have been deleted after the preview, in history that is compacted"


@dataclass(frozen=True, slots=True)
class RevertResult:
    """What a revert has done so far.

    Attributes:
        written: the number of keys that were put or deleted.
        skipped: the number of the preview's writes that were not made, plus its `changed` keys. `skipped_keys` has
            the first 100.
        undo_revision: the revision before the first write, to which a second revert can return; 0 without writes.
        rejections: the first 100 keys that the server rejected, each with its message.
    """

    written: int = 0
    skipped: int = 0
    skipped_keys: tuple[tuple[bytes, SkipReason], ...] = ()
    undo_revision: int = 0
    rejections: tuple[tuple[bytes, str], ...] = ()


class Writer:
    """Reports the result after each change of it. `deletions` is None if no missing key is to be restored."""

    def __init__(
        self,
        backend: Backend,
        report: Callable[[RevertResult], None],
        deletions: Deletions | None,
        *,
        without_lease: bool,
    ) -> None:
        self.first_rejection: ApiError | None = None
        self._deletions = deletions
        self._backend = backend
        self._report = report
        self._without_lease = without_lease
        self._result = RevertResult()
        self._batcher = Batcher(_step_bytes)
        self._ended_lease = 0

    def skip(self, step: RevertStep, reason: SkipReason) -> None:
        listed = self._result.skipped_keys
        if len(listed) < _SKIPPED_LISTED_MAX:
            listed += ((step.key, reason),)
        self._result = replace(self._result, skipped=self._result.skipped + 1, skipped_keys=listed)
        self._report(self._result)

    async def write(self, steps: Sequence[RevertStep]) -> None:
        while steps:
            batch = self._batcher.first(steps)
            steps = steps[len(batch) :]
            await self._write_batch(batch)

    async def _write_batch(self, batch: list[RevertStep]) -> None:
        batch = self._without_ended_lease(self._without_deleted(batch))
        while batch:
            try:
                outcome = await self._backend.txn(_transaction(batch))
            except ApiError as error:
                if not await self._is_refusal(error):
                    raise
                await self._refused(batch, error)
                return
            if outcome.succeeded:
                await self._written(batch, outcome.revision)
                return
            batch = self._unchanged(batch, outcome.results)

    async def _is_refusal(self, error: ApiError) -> bool:
        """Whether a part of the transaction may still succeed."""
        if isinstance(error, errors.NoSpace):  # also the error for the quota of one prefix
            return not await self._is_store_full()
        return is_too_large(error) or (error.code in _REJECTIONS and not isinstance(error, _NOT_OF_A_KEY))

    async def _is_store_full(self) -> bool:
        try:
            response = await self._backend.call("/etcdserverpb.Maintenance/Alarm", b"")
        except errors.PermissionDenied:
            return False  # then each key is tried
        return bool(pb.AlarmResponse.FromString(response).alarms)

    async def _refused(self, batch: list[RevertStep], error: ApiError) -> None:
        if self._batcher.shrink(batch, error):
            await self.write(batch)
        elif len(batch) > 1:
            half = (len(batch) + 1) // 2
            await self.write(batch[:half])
            await self.write(batch[half:])
        elif isinstance(error, LeaseNotFound) and batch[0].lease:
            self._ended_lease = batch[0].lease
            await self._write_batch(batch)
        elif is_too_large(error):
            await self._too_large(batch[0])
        else:
            self.first_rejection = self.first_rejection or error
            rejections = (*self._result.rejections, (batch[0].key, error.text))
            self._result = replace(self._result, rejections=rejections[:_SKIPPED_LISTED_MAX])
            self.skip(batch[0], SkipReason.REJECTED)

    async def _too_large(self, step: RevertStep) -> None:
        self.skip(step, SkipReason.TOO_LARGE)

    def _without_deleted(self, batch: list[RevertStep]) -> list[RevertStep]:
        deleted = set() if self._deletions is None else self._deletions.keys
        for step in batch:
            if step.key in deleted:
                self.skip(step, SkipReason.CHANGED)
        return [step for step in batch if step.key not in deleted]

    def _without_ended_lease(self, batch: list[RevertStep]) -> list[RevertStep]:
        kept = []
        for step in batch:
            if not step.lease or step.lease != self._ended_lease:
                kept.append(step)
            elif self._without_lease:
                kept.append(step._replace(lease=0))
            else:
                self.skip(step, SkipReason.LEASE_ENDED)
        return kept

    async def _written(self, batch: list[RevertStep], revision: int) -> None:
        written, undo = self._result.written + len(batch), self._result.undo_revision or revision - 1
        self._result = replace(self._result, written=written, undo_revision=undo)
        self._report(self._result)
        if self._deletions is not None:
            await self._deletions.follow_to(revision)
            for step in batch:
                if step.key in self._deletions.keys:
                    await self._take_back(step, revision)

    async def _take_back(self, step: RevertStep, revision: int) -> None:
        """Another client deleted the key just before it was written, and that delete has to stand."""
        await self._backend.txn(_transaction([step._replace(action=RevertAction.DELETE, mod_revision=revision)]))
        self._result = replace(self._result, written=self._result.written - 1)
        self.skip(step, SkipReason.CHANGED)

    def _unchanged(self, batch: list[RevertStep], results: Sequence[object]) -> list[RevertStep]:
        """The steps to try again after a comparison has failed."""
        if len(batch) == 1:
            self.skip(batch[0], SkipReason.CHANGED)
            return []
        unchanged = []
        for step, found in zip(batch, results, strict=True):
            assert isinstance(found, RangePage)
            if step.mod_revision == (found.kvs[0].mod_revision if found.kvs else 0):
                unchanged.append(step)
            else:
                self.skip(step, SkipReason.CHANGED)
        return unchanged


class ImportWriter(Writer):
    """The exception to the invariant: a value that fits only in a plain put is written after a separate comparison."""

    async def _too_large(self, step: RevertStep) -> None:
        found = await self._backend.range(Get(step.key, keys_only=True))
        if step.mod_revision != (found.kvs[0].mod_revision if found.kvs else 0):
            self.skip(step, SkipReason.CHANGED)
            return
        try:
            result = await self._backend.put(Put(step.key, step.value, step.lease))
        except ApiError as error:
            if not await self._is_refusal(error):
                raise
            await (super()._too_large(step) if is_too_large(error) else self._refused([step], error))
        else:
            await self._written([step], result.revision)
            await self._restore_overwritten(step, result.revision)

    async def _restore_overwritten(self, step: RevertStep, revision: int) -> None:
        """A write between the comparison and the put has to stand. `prev_kv` would make the put larger."""
        kvs = (await self._backend.range(Get(step.key, revision=revision - 1))).kvs
        if step.mod_revision == (kvs[0].mod_revision if kvs else 0):
            return
        if not kvs:
            await self._take_back(step, revision)
            return
        writer = ImportWriter(self._backend, lambda _: None, None, without_lease=False)
        await writer.write([step._replace(value=kvs[0].value, lease=kvs[0].lease, mod_revision=revision)])
        if writer.first_rejection is not None:
            raise writer.first_rejection
        reason = dict(writer._result.skipped_keys).get(step.key)
        if reason is SkipReason.TOO_LARGE:
            text = f"a concurrent write to {step.key!r} is too large to restore: get it at revision {revision - 1}"
            raise errors.StatusError(StatusCode.ABORTED, text)
        if reason is SkipReason.LEASE_ENDED:
            await self._take_back(step, revision)
        else:
            self._result = replace(self._result, written=self._result.written - 1)
            self.skip(step, SkipReason.CHANGED)


def _transaction(batch: Sequence[RevertStep]) -> Txn:
    """If a comparison fails, it reads the keys to tell which. A single step needs no read, and may need the space."""
    return Txn(
        tuple([Compare(step.key, None, Target.MOD, Relation.EQUAL, step.mod_revision) for step in batch]),
        tuple([_operation(step) for step in batch]),
        tuple([Get(step.key, keys_only=True) for step in batch]) if len(batch) > 1 else (),
    )


def _operation(step: RevertStep) -> Put | Delete:
    return Delete(step.key) if step.action is RevertAction.DELETE else Put(step.key, step.value, step.lease)


def _step_bytes(step: RevertStep) -> int:
    """The key is in the comparison and in both branches."""
    return 3 * len(step.key) + len(step.value)
