"""What the console has done with the client library: scans of recipes, changes of dead letters, and reverts.

Each task takes a client and a JSON object, and returns one. Bytes are in base64, and revisions are strings. A member runs
them as its caller (console_calls.py), so they are bounded. `trimaran console` runs them in its own process.
"""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import asdict, replace
from itertools import islice
from typing import Any, Final

import anyio.lowlevel

from trimaran.api.errors import ApiError, StatusCode, StatusError
from trimaran_client.calls.backend import Backend, View
from trimaran_client.client import Client
from trimaran_client.data.requests import Get, Op, Txn, prefix_bounds
from trimaran_client.data.values import OpResult, RangePage
from trimaran_client.queues.job_keys import QueueKeys
from trimaran_client.recipes.scan import RecipeScan, Row
from trimaran_client.undo.revert import Revert
from trimaran_client.undo.writer import SkipReason

Json = Mapping[str, Any]

ROWS_MAX: Final = 100
SCANNED_MAX = 50_000
#: A revert reads both the old and the current keys.
COMPARED_BYTES_MAX = 128 << 20
#: What a key costs beside its name and value.
_KEY_BYTES: Final = 200
#: A member builds a whole page before its size is known, and a value may have more than a megabyte.
_VALUES_PER_READ: Final = 32
_SHOWN_BYTES_MAX: Final = 200


async def run_task(name: str, client: Client, request: str) -> str:
    """Raises ApiError."""
    try:
        return json.dumps(await _TASKS[name](client, json.loads(request)), default=_base64)
    except (KeyError, TypeError, ValueError, OverflowError, RecursionError) as error:
        raise StatusError(StatusCode.INVALID_ARGUMENT, f"invalid request for {name}: {error!r}") from error


def _base64(data: bytes) -> str:
    return b64encode(data).decode()


def _shortened(value: bytes) -> bytes:
    if len(value) <= _SHOWN_BYTES_MAX:
        return value
    head = value[:_SHOWN_BYTES_MAX]
    if len(text := head.decode(errors="ignore").encode()) > _SHOWN_BYTES_MAX - 4:  # only a character at the cut is lost
        head = text
    return head + b"... of %d bytes" % len(value)


# -- locks and jobs


class _AtRevision(View):
    """Makes every read at one revision."""

    def __init__(self, inner: Backend, revision: int) -> None:
        super().__init__(inner)
        self._revision = revision

    async def do(self, op: Op, *, endpoint: str | None = None) -> OpResult:
        await anyio.lowlevel.checkpoint()  # a member's own reads may never yield
        return await self.inner.do(self._pinned(op), endpoint=endpoint)

    def _pinned(self, op: Op) -> Op:
        if isinstance(op, Txn) and not op.compare:
            return Txn(success=tuple(map(self._pinned, op.success)))
        assert isinstance(op, Get), "a comparison or a write cannot be made at a revision"
        return replace(op, revision=self._revision)


async def _recipes(client: Client, request: Json) -> Json:
    prefix = b64decode(request["prefix"])
    revision = (await client.request(Get(*prefix_bounds(prefix), limit=1, keys_only=True))).revision
    pinned = Client(_AtRevision(client.backend, revision))
    # One more row shows that there are more.
    scans = [RecipeScan(pinned, prefix, ROWS_MAX + 1, keys_max=SCANNED_MAX, may_be_etcd=False) for _ in range(3)]
    locks = await scans[0].locks(with_read_write=True)
    periodic = await scans[1].periodic_jobs()
    queues = await scans[2].queues()
    return {
        "revision": str(revision),
        "rows_max": ROWS_MAX,
        "stopped_at": min((scan.stopped_at for scan in scans if scan.stopped_at), default=None),
        "locks": [{**row, "token": str(row["token"])} for row in locks],
        "periodic": periodic,
        "queues": queues,
        "failing": await scans[2].failing_jobs(),
        "dead_letters": await _dead_letters(pinned, queues),
    }


async def _dead_letters(client: Client, queues: list[Row]) -> list[Row]:
    rows: list[Row] = []
    for queue in queues:
        name = queue["name"]
        assert isinstance(name, bytes)
        after = ""
        while queue["dead"] and len(rows) <= ROWS_MAX:
            letters = await client.work_queue(name).dead_letters(limit=_VALUES_PER_READ, after=after)
            for letter in letters:
                error = letter.error.encode(errors="backslashreplace") if letter.error else None
                key = await _key_of_letter(client, QueueKeys(name), letter.id.encode())
                row: Row = {"name": name, "id": letter.id, "key": key, "value": _shortened(letter.value)}
                rows.append({**row, "attempts": letter.attempts, "error": error})
            if len(letters) < _VALUES_PER_READ:
                break
            after = letters[-1].id
    return rows


async def _key_of_letter(client: Client, keys: QueueKeys, job_id: bytes) -> bytes:
    claim = await client.get(keys.claims + job_id)
    if claim is not None and keys.is_parked(claim):
        return keys.all + claim.value
    return keys.dead + job_id


async def _requeue(client: Client, request: Json) -> Json:
    return {"found": await client.work_queue(b64decode(request["queue"])).requeue(request["id"])}


async def _discard(client: Client, request: Json) -> Json:
    return {"found": await client.work_queue(b64decode(request["queue"])).discard(request["id"])}


# -- reverts


class _Bounded(View):
    """Reads values in small pages, and refuses to compare too much. A revert's writes are transactions, and do not count."""

    _read_bytes = 0

    async def do(self, op: Op, *, endpoint: str | None = None) -> OpResult:
        await anyio.lowlevel.checkpoint()
        if not (isinstance(op, Get) and op.limit):
            return await self.inner.do(op, endpoint=endpoint)
        page = await self.inner.do(replace(op, limit=min(op.limit, _VALUES_PER_READ)), endpoint=endpoint)
        assert isinstance(page, RangePage)
        self._read_bytes += sum(len(kv.key) + len(kv.value) + _KEY_BYTES for kv in page)
        if self._read_bytes > COMPARED_BYTES_MAX:
            raise _too_large("this revert is too large for the console")
        return page


def _too_large(reason: str) -> ApiError:
    return StatusError(StatusCode.FAILED_PRECONDITION, f"{reason}: choose a longer prefix, or use `trimaran revert`")


async def _with_revert(client: Client, request: Json, use: Callable[[Revert], Awaitable[Json]]) -> Json:
    revert = Client(_Bounded(client.backend)).revert(
        b64decode(request["key"]),
        prefix=bool(request["prefix"]),
        to_revision=int(request["revision"]),
        deleted_only=bool(request["deleted_only"]),
        without_lease=bool(request["without_lease"]),
        seen_revision=int(request["seen_revision"]),
    )
    try:
        async with revert:
            return await use(revert)
    except ApiError:  # a timeout is an OSError too
        raise
    except OSError as error:
        raise _too_large(f"the preview could not be kept in a temporary file ({error.strerror})") from error


async def _preview_revert(client: Client, request: Json) -> Json:
    async def describe(revert: Revert) -> Json:
        steps = islice(revert.steps(), ROWS_MAX)
        return {
            **asdict(revert.preview),
            "writes": revert.preview.writes,
            "seen_revision": str(revert.seen_revision),
            "steps": [
                {"action": each.action.value, "key": each.key, "value": _shortened(each.value)} for each in steps
            ],
        }

    return await _with_revert(client, request, describe)


async def _revert(client: Client, request: Json) -> Json:
    """`seen_revision` and `writes` are those of the preview. After some writes, an error is a part of the response."""

    async def apply(revert: Revert) -> Json:
        if revert.preview.writes > int(request["writes"]):  # only possible if the store was replaced
            raise StatusError(StatusCode.ABORTED, "the store no longer matches the preview, so nothing was written")
        failure = None
        try:
            await revert.apply()
        except ApiError as error:
            failure = error.text
        result = revert.result
        rejections = dict(result.rejections)
        skipped = [{"key": key, "reason": rejections.get(key, reason.value)} for key, reason in result.skipped_keys]
        can_be_finished = failure or rejections or SkipReason.TOO_LARGE in dict(result.skipped_keys).values()
        return {
            "written": result.written,
            "skipped": result.skipped,
            "skipped_keys": skipped,
            "undo_revision": str(result.undo_revision),
            "error": failure,
            "is_complete": not can_be_finished,
        }

    if int(request["seen_revision"]) <= 0:
        raise ValueError("seen_revision must be that of a preview")
    return await _with_revert(client, request, apply)


_TASKS: Final[Mapping[str, Callable[[Client, Json], Awaitable[Json]]]] = {
    "Recipes": _recipes,
    "Requeue": _requeue,
    "Discard": _discard,
    "PreviewRevert": _preview_revert,
    "Revert": _revert,
}
