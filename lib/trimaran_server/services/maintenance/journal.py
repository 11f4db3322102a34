"""The journal service: a member's recent log entries, and snapshots from which they can be replayed.

Served only if a task asks for it. Every member keeps the entries, so that a new leader continues where the old one stopped.
The service reveals all data, so its calls are authorized like Snapshot. trimaran_support.journal has the messages.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import IO

from google.protobuf.message import DecodeError
from google.protobuf.wrappers_pb2 import BoolValue, BytesValue

from trimaran.api.call import Access
from trimaran.api.needs import Needs
from trimaran.api.policy import Action, Verb
from trimaran.api.rpc_spec import RpcSpec
from trimaran.api.wire import varint
from trimaran.hooks.storage import StateSnapshot, StorageError
from trimaran.member.base.steps import Steps
from trimaran.member.member import Member
from trimaran.member.waits import become_current, later
from trimaran.order import Entry, EntryKind
from trimaran.runtime.storage.spool import write_dump
from trimaran.state import meta
from trimaran.state.entry import decode_entry
from trimaran_server.pipeline.call import ServedCall
from trimaran_server.pipeline.long_calls import run_for
from trimaran_server.pipeline.pipeline import Pipeline
from trimaran_server.services.maintenance import recent_entries
from trimaran_server.services.maintenance.recent_entries import RecentEntries
from trimaran_server.services.maintenance.snapshots import SnapshotStreams
from trimaran_server.services.maintenance.store_port import StorePort
from trimaran_support.journal import (
    IS_ALONE_PATH,
    READ_PATH,
    SNAPSHOT_PATH,
    WITNESS_PATH,
    Link,
    Point,
    Query,
    Report,
    Witness,
    fingerprint,
)

#: A read stops waiting at this size, and returns little more. Copying it takes a few milliseconds.
READ_BYTES = 4 * 1024 * 1024


def serve_journal(pipeline: Pipeline, port: StorePort, check_state: Callable[[], Steps]) -> None:
    """Add the journal's RPCs to the pipeline. Call this before the member applies an entry."""
    journal = Journal(pipeline.member, port, check_state)
    pipeline.add(RpcSpec(READ_PATH, _parse, Access.ROOT, needs=_like_snapshot), journal.read)
    pipeline.add(RpcSpec(IS_ALONE_PATH, _parse, Access.ROOT, needs=_like_snapshot), journal.is_alone)
    pipeline.add(RpcSpec(WITNESS_PATH, _parse, Access.ROOT, needs=_like_snapshot), journal.witness)
    pipeline.add(
        RpcSpec(SNAPSHOT_PATH, _parse, Access.ROOT, needs=_like_snapshot, server_streaming=True), journal.snapshot
    )


def _parse(data: bytes) -> Query:
    try:
        return Query.decode(BytesValue.FromString(data).value)
    except struct.error as error:
        raise DecodeError(str(error)) from error


def _like_snapshot(needs: Needs, query: Query) -> None:
    needs.is_local = query.is_local
    needs.actions.append(Action(Verb.ADMIN, "/etcdserverpb.Maintenance/Snapshot"))


class Journal:
    def __init__(self, member: Member, port: StorePort, check_state: Callable[[], Steps]) -> None:
        self._member = member
        self._is_encrypted = port.wrappers.encrypts
        self._streams = SnapshotStreams(member, port, check_state)
        self._start_over(member.machine.applied_index)
        if member.consensus is not None:  # after a restart, the log has what was not archived yet
            consensus = member.consensus
            oldest = max(consensus.first_index - 1, consensus.index_before(recent_entries.BYTES_MAX // 2))
            if oldest < consensus.applied:
                self._recent.add(
                    consensus.tail(oldest, consensus.applied), member.store.revision, member.machine.times.last
                )
        member.on_applied = self._applied

    def _start_over(self, index: int) -> None:
        """Drop the recent entries: the state comes from a snapshot, so they do not lead to it."""
        self._recent = RecentEntries(index)
        self._machine = self._member.machine

    def _applied(self, entries: Sequence[Entry]) -> None:
        if self._machine is not self._member.machine:
            self._start_over(entries[0].index - 1)
        self._recent.add(entries, self._machine.store.revision, self._machine.times.last)

    def is_alone(self, call: ServedCall, _query: Query) -> None:
        call.reply(BoolValue(value=self._member.is_alone).SerializeToString())

    def witness(self, call: ServedCall, query: Query) -> None:
        member, after = self._member, query.after
        link = self._link(after, Point(self._recent.last_index, member.store.revision, 0, 0))
        is_dated = link is Link.GAP and after.made != 0 and member.machine.times.second_of(after.revision) == after.made
        incarnations = sorted(each.incarnation for each in member.machine.members.all() if each.incarnation)
        knows_point = link is Link.CONTINUES or is_dated
        witness = Witness(knows_point, member.consensus is None, incarnations, member.used_bytes, self._is_encrypted)
        call.reply(BytesValue(value=witness.encode()).SerializeToString())

    def read(self, call: ServedCall, query: Query) -> None:
        run_for(call, self._read(call, query))

    def _read(self, call: ServedCall, query: Query) -> Steps:
        member, after = self._member, query.after
        deadline = member.host.now() + query.wait_s
        while member.host.now() < deadline and self._recent.size_after(after.index) < READ_BYTES:
            if member.store.revision > after.revision:
                deadline = min(deadline, member.host.now() + query.linger_s)
            yield later(member, 0.0)  # at the next tick
        report: Report = yield from self._report(call, query)
        parts: list[bytes | bytearray] = []
        block = None
        if report.link is Link.CONTINUES:
            member.replication.unread_after = after.index  # a reader continues from what it has stored
            parts, block = self._recent.after(after.index, READ_BYTES)
        if block is not None and (block.last_index < report.reached.index or query.is_local):
            # Later entries may exist, so the time is not the present.
            last = block.entry(block.last_index)
            second = min(report.reached.second, max(after.second, block.made, _second_of(last)))
            end = Point(block.last_index, block.revision, second, fingerprint(last), block.made)
            report = report._replace(reached=end)
        parts.insert(0, report.encode())
        call.reply(b"".join([b"\x0a", varint(sum(map(len, parts))), *parts]))  # a BytesValue, with one copy

    def _report(self, call: ServedCall, query: Query) -> Steps:
        """Returns a Report of the member's point, once it has everything that was acknowledged before now."""
        member, after = self._member, query.after
        second = member.host.unix_time_s()
        if not query.is_local:
            yield from become_current(member)
        call.confirm()
        if self._machine is not member.machine:
            self._start_over(member.machine.applied_index)
        index = self._recent.last_index
        known = self._fingerprint(index) or (after.fingerprint if index == after.index else 0)
        own = Point(index, member.store.revision, second, known, member.machine.times.last)
        return Report(own, member.cluster_id, self._link(after, own))

    def _fingerprint(self, index: int) -> int:
        entry = self._recent.entry(index)
        return 0 if entry is None else fingerprint(entry)

    def _link(self, after: Point, own: Point) -> Link:
        if after.index > own.index or after.revision > own.revision:
            return Link.DIVERGES
        known = self._fingerprint(after.index)
        if known and after.fingerprint:
            return Link.CONTINUES if known == after.fingerprint else Link.DIVERGES
        if after.index + 1 >= self._recent.first_index:
            return Link.CONTINUES
        # Without the entry, only the time can show that its revision was made again later.
        made = self._member.machine.times.second_of(after.revision)
        return Link.DIVERGES if made and after.made and made != after.made else Link.GAP

    def snapshot(self, call: ServedCall, query: Query) -> None:
        run_for(call, self._snapshot(call, query), streaming=True)

    def _snapshot(self, call: ServedCall, query: Query) -> Steps:
        report: Report = yield from self._report(call, query)
        yield from self._streams.send(call, partial(_write, report))


def _write(report: Report, snapshot: StateSnapshot, file: IO[bytes]) -> Iterator[None]:
    applied = dict(snapshot.scan(meta.BUCKET)).get(meta.APPLIED_KEY)
    if applied is None or meta.decode_applied(applied)[0] != report.reached.index:
        raise StorageError("the member's state was replaced meanwhile")
    file.write(report.encode())
    yield from write_dump(snapshot, file)


def _second_of(entry: Entry) -> int:
    return decode_entry(entry.data).second if entry.kind is EntryKind.NORMAL and entry.data else 0
