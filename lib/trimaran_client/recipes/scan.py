"""Finds locks, periodic jobs and queues by the shape of their keys, at one revision.

A work queue that it has found is then asked for its numbers, so its backlog is skipped.

Invariant: it keeps one page of keys and at most `limit` results, however large the store is, and the IDs of failing jobs.
Source: the key layout in docs/reference/formats.md. `trimaran list` and the console both use this.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from math import inf
from typing import Final, NamedTuple, TypeAlias

from trimaran_client.calls.scanning import Pages
from trimaran_client.client import Client
from trimaran_client.data.key_forms import JOB_ID, PERMIT
from trimaran_client.data.requests import Get, prefix_bounds
from trimaran_client.data.values import KeyValue
from trimaran_client.locks.deadline import first_of
from trimaran_client.periodic.record import NEVER, SUFFIX, Record
from trimaran_client.queues.job_keys import Failure
from trimaran_support.times import format_time

#: Names, labels, errors and values from the store are bytes.
Row: TypeAlias = Mapping[str, bytes | str | int | None]

_READ_OR_WRITE: Final = re.compile(rb"(?P<name>.*)/(?P<kind>read|write)/\d{19}", re.DOTALL)
_OF_A_JOB: Final = re.compile(
    rb"(?P<name>.*)/(?P<place>jobs|claims|attempts|\.dead|\.failing|(?:retries|delayed)/\d{16}/\d+)/(?P<id>%b)"
    % JOB_ID,
    re.DOTALL,
)
#: For jobs, the prefix includes the first two digits of a time, so that it is unlikely to have the name of another queue.
_SKIPPED: Final = re.compile(
    rb"(?P<prefix>.*/(?:\.once/(?=[0-9a-f]{64}\Z)|\.moved/(?=%b\Z)|jobs/(?=%b\Z)..|(?:retries|delayed)/(?=\d{16}/\d+/%b\Z)..)).*"
    % (JOB_ID, JOB_ID, JOB_ID),
    re.DOTALL,
)
_VALUE: Final = re.compile(rb"(.*)/(?:(\d{5}/(?:\+0*)?\d{16})|\d{19})", re.DOTALL)
_MAYBE_CLAIM: Final = re.compile(rb"(/-?[0-9a-f]{1,19}|-of-\d+)\Z")


class _Line(NamedTuple):
    """What a claim waits for. It holds that once fewer than `holders_max` keys under `rivals` are older."""

    name: bytes
    kind: str
    holders_max: int

    @property
    def rivals(self) -> bytes:
        return self.name + (b"/write" if self.kind == "read" else b"/")


@dataclass(slots=True)
class _Queue:
    """What the scan has seen of one queue."""

    values: int = 0
    #: The notes on failed jobs, by ID. One counts only if its job's counter follows, because a consumer of 0.9 leaves them.
    notes: dict[bytes, KeyValue] = field(default_factory=dict)
    failing: list[KeyValue] = field(default_factory=list)
    has_jobs: bool = False

    def add(self, place: bytes, job_id: bytes, kv: KeyValue) -> None:
        if place == b".failing":
            self.notes[job_id] = kv
        elif place != b"attempts":
            self.has_jobs = True
        elif note := self.notes.pop(job_id, None):
            self.failing.append(note)


class RecipeScan:
    """One pass over the keys with a prefix: call only one of `locks`, `periodic_jobs` and `queues`, once."""

    def __init__(
        self, client: Client, prefix: bytes, limit: int, *, keys_max: float = inf, may_be_etcd: bool = True
    ) -> None:
        self._may_be_etcd = may_be_etcd
        #: The last key that it has read, if `keys_max` has ended it.
        self.stopped_at: bytes | None = None
        self._keys_left = keys_max
        self._last_key = b""
        self._failing: list[tuple[bytes, KeyValue]] = []
        self._client = client
        self._pages = Pages(client.backend, prefix_bounds(prefix), keys_only=True)
        self._limit = limit

    async def locks(self, *, with_read_write: bool = False) -> list[Row]:
        """The holders of each lock or semaphore, and then its waiters in order."""
        claims: list[tuple[bytes, int, _Line, KeyValue]] = []
        while page := await self._next_page():
            for kv in page:
                line = _line_of(kv)
                if line and (with_read_write or line.kind not in ("read", "write")):
                    claims.append((line.name, kv.create_revision, line, kv))
            claims = sorted(claims)[: self._limit]
        oldest: dict[_Line, list[KeyValue]] = {}
        for _, _, line, _ in claims:
            if line not in oldest:
                oldest[line] = await self._oldest(line.rivals, line.holders_max)
        return [await self._claim_row(line, kv, oldest[line]) for _, _, line, kv in claims]

    async def _claim_row(self, line: _Line, kv: KeyValue, oldest: list[KeyValue]) -> Row:
        """Any older key among its rivals counts, even that of another lock."""
        older = [each for each in oldest if each.create_revision < kv.create_revision]
        is_holder = len(older) < line.holders_max
        strangers = [each.key for each in older if (its := _line_of(each)) is None or its.name != line.name]
        read = await self._client.request(Get(kv.key, revision=self._pages.revision))
        return {
            "name": line.name,
            "kind": line.kind,
            "role": "holder" if is_holder else "waiter",
            "label": read.kvs[0].value,
            "lease": f"{kv.lease:016x}",
            "token": read.token_base + kv.create_revision,
            "blocked_by": None if is_holder else next(iter(strangers), None),
        }

    async def periodic_jobs(self) -> list[Row]:
        records: list[KeyValue] = []
        while len(records) < self._limit and (page := await self._next_page()):
            records += [kv for kv in page if kv.key.endswith(SUFFIX)]
        return [{"name": kv.key.removesuffix(SUFFIX), **await self._last_run(kv)} for kv in records[: self._limit]]

    async def queues(self) -> list[Row]:
        found: defaultdict[tuple[bytes, str], _Queue] = defaultdict(_Queue)
        while page := await self._next_page():
            for kv in page:
                if job := _OF_A_JOB.fullmatch(kv.key):
                    found[job["name"], "work"].add(job["place"], job["id"], kv)
                elif not kv.lease and (value := _VALUE.fullmatch(kv.key)):  # a read-write lock's keys have leases
                    found[value[1], "priority" if value[2] else "plain"].values += 1
            for surplus in sorted(found)[self._limit :]:
                del found[surplus]
            self._skip_backlog(page[-1].key)
        queues = [(name, kind, each) for (name, kind), each in sorted(found.items()) if each.has_jobs or each.values]
        self._failing = [(name, note) for name, _, each in queues for note in each.failing]
        return [{"name": name, "kind": kind, **await self._numbers(name, each)} for name, kind, each in queues]

    def _skip_backlog(self, key: bytes) -> None:
        """Skip the rest of this key's folder, if that may be large, and has nothing more to tell."""
        if folder := _SKIPPED.fullmatch(key):
            self._pages.skip_to(prefix_bounds(folder["prefix"]).end)

    async def failing_jobs(self) -> list[Row]:
        """After `queues`: their jobs that have failed, and will be tried again."""
        rows: list[Row] = []
        for name, note in self._failing[: self._limit]:
            attempts, error, _ = Failure.decode((await self._with_value(note)).value)
            text = error.encode(errors="backslashreplace") if error else None
            rows.append(
                {"name": name, "id": note.key.rpartition(b"/")[2].decode(), "attempts": attempts, "error": text}
            )
        return rows

    async def _numbers(self, name: bytes, seen: _Queue) -> Row:
        if seen.values:
            return {"depth": seen.values, "taken": 0, "dead": 0, "ready": seen.values, "scheduled": 0, "failing": 0}
        stats = await self._client.work_queue(name).stats()
        job_id = None
        error = None
        if seen.failing:
            newest = await self._with_value(max(seen.failing, key=lambda note: note.mod_revision))
            job_id = newest.key.rpartition(b"/")[2]
            error = Failure.decode(newest.value).error
        return {
            "depth": stats.ready + stats.scheduled + stats.running,
            "taken": stats.running,
            "dead": stats.dead,
            "ready": stats.ready,
            "scheduled": stats.scheduled,
            "age_s": int(stats.age_s),
            "failing": len(seen.failing),
            "job": job_id,
            "error": error.encode(errors="backslashreplace") if error else None,
        }

    async def _oldest(self, prefix: bytes, limit: int) -> list[KeyValue]:
        oldest = replace(first_of(prefix), limit=limit, revision=self._pages.revision)
        return [kv._replace(value=b"") for kv in await self._client.request(oldest)]

    async def _last_run(self, kv: KeyValue) -> Row:
        token = next((holder.create_revision for holder in await self._oldest(kv.key + b"/", 1)), None)
        value = (await self._with_value(kv)).value
        try:
            return _run_fields(Record.decode(value), token)
        except (ValueError, OverflowError):  # the latter for a time that the local zone cannot show
            return {"state": "damaged"}

    async def _next_page(self) -> list[KeyValue]:
        page = await self._pages.next_page()
        self._pages.revision = self._pages.revision or self._pages.store_revision
        if not page:
            return []
        if self._keys_left <= 0:
            self.stopped_at = self._last_key
            return []
        self._keys_left -= len(page)
        self._last_key = page[-1].key
        return await self._with_leases(page) if self._may_be_etcd else page

    async def _with_leases(self, page: list[KeyValue]) -> list[KeyValue]:
        """In etcd 3.7, a keys-only read omits leases unless it sorts by value."""
        if any(kv.lease for kv in page) or not any(_MAYBE_CLAIM.search(kv.key) for kv in page):
            return page
        same = Get(page[0].key, page[-1].key + b"\0", revision=self._pages.revision, sort_by="value", keys_only=True)
        return sorted(await self._client.request(same))

    async def _with_value(self, kv: KeyValue) -> KeyValue:
        return await self._client.get(kv.key, revision=self._pages.revision) or kv


def _line_of(kv: KeyValue) -> _Line | None:
    """None if the key is no claim."""
    if not kv.lease:
        return None
    if permit := PERMIT.fullmatch(kv.key):
        limit = int(permit["limit"])
        return _Line(permit["name"], f"semaphore of {limit}", limit)
    if hold := _READ_OR_WRITE.fullmatch(kv.key):
        return _Line(hold["name"], hold["kind"].decode(), 1)
    name = kv.key.removesuffix(b"/%x" % kv.lease)
    if name == kv.key or name.endswith(SUFFIX):
        return None
    return _Line(name, "lock", 1)


def _run_fields(record: Record, holder_token: int | None) -> Row:
    run = record.last_run(holder_token)
    if run is None:
        return {"state": "new", "next": None if record.next_at >= NEVER else format_time(record.next_at)}
    return {
        "state": run.state,
        "started": format_time(run.started_at.timestamp()),
        "ended": None if run.ended_at is None else format_time(run.ended_at.timestamp()),
        "next": None if record.next_at >= NEVER else format_time(record.next_at),
        "label": run.label.encode(errors="backslashreplace"),
        "error": run.error.encode(errors="backslashreplace") if run.error else None,
    }
