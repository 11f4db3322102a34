"""Tells a shared store's clients which of their cached reads are outdated (trimaran_host/shared/counters.py).

There is either a table of counters, or none. A client's request creates one; closing it invalidates all that was cached.
Invariants: a key's counter changes in the same step in which its new value becomes visible, before any response or event.
There is a table only while this member has every write first, and nothing has to see the reads.
"""

from __future__ import annotations

import mmap
import os
import socket
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from typing import IO, Final, cast

import trio

import trimaran.node
from trimaran.disk.forks import release_in_children
from trimaran.member.base.condition import Use
from trimaran.mvcc.revision import Revision
from trimaran_client.process.file_locks import LockFile
from trimaran_etcd.listeners import BACKLOG
from trimaran_host.shared.counters import FORMAT, SIZE_BYTES, SOCKET, slot_of
from trimaran_host.shared.run_directory import RunDirectory
from trimaran_server.node import Node
from trimaran_server.pipeline.direct_reads import is_observed
from trimaran_support.sockets import bind_file

#: A larger transaction closes the table, which takes less time.
_KEYS_MAX: Final = 1_000


class _Table:
    """The table of counters, in memory that is shared with clients. Raises OSError."""

    def __init__(self, directory_lock: int) -> None:
        with ExitStack() as stack:
            memory = stack.enter_context(_unnamed_file())
            memory.write(bytes(SIZE_BYTES))  # allocated now, because a fault in a mapping would kill the process
            memory.flush()
            mapping = stack.enter_context(mmap.mmap(memory.fileno(), SIZE_BYTES))
            self.counters = stack.enter_context(memoryview(mapping).cast("Q"))
            own, lifeline = (stack.enter_context(each) for each in socket.socketpair())
            release_in_children(own)
            stack.callback(own.shutdown, socket.SHUT_RDWR)  # a child that was just forked may have a copy
            # This is never received. It keeps the data directory locked until the lifeline has closed: the system
            # may close the descriptors of a killed process in any order.
            socket.send_fds(lifeline, [b"-"], [directory_lock])
            self.descriptors = [memory.fileno(), lifeline.fileno()]
            self.close = stack.pop_all().close


def _unnamed_file() -> IO[bytes]:
    return open(os.memfd_create("trimaran"), "r+b") if hasattr(os, "memfd_create") else tempfile.TemporaryFile()


class Counters:
    def __init__(self, node: trimaran.node.Node, run: RunDirectory, host_lock: LockFile) -> None:
        self._host_lock = host_lock
        self._node = cast(Node, node)
        self._path = run.path / SOCKET
        self._store = self._node.member.store
        self._table: _Table | None = None
        self._node.at_turn_end(self._close_unless_allowed)

    async def serve(self) -> None:
        """Serve the counters to clients until cancelled. Raises OSError."""
        if not self._host_lock.is_in_place():  # the path may now belong to another store
            return
        self._path.unlink(missing_ok=True)
        with bind_file(str(self._path), BACKLOG) as listener, ExitStack() as stack:
            stack.callback(self._close_table)
            if not self._host_lock.is_in_place():
                return
            while True:
                await trio.lowlevel.wait_readable(listener)
                with suppress(BlockingIOError, ConnectionError), listener.accept()[0] as client:  # it may have left
                    if table := self._table or self._open_table():
                        with suppress(OSError):  # the client asks again
                            socket.send_fds(client, [FORMAT], table.descriptors)

    def _open_table(self) -> _Table | None:
        """Create the table if allowed. Over PostgreSQL, no member `is_current`, because another may have written."""
        node = self._node
        if node.replica.data_dir is not None and node.member.is_current and self._is_allowed():
            self._table, self._store = _Table(node.replica.data_dir.fileno()), node.member.store
            self._store.on_commit = self._committed
        return self._table

    def _committed(self, records: Sequence[Revision]) -> None:
        if self._table is None or len(records) > _KEYS_MAX:
            self._close_table()
            return
        for record in records:
            self._table.counters[slot_of(record.key)] = record.main

    def _is_allowed(self) -> bool:
        member = self._node.member
        serves = member.allows(Use.CALL) and member.allows(Use.READ)
        return len(member.machine.members) == 1 and serves and not is_observed(self._node.pipeline)

    def _close_unless_allowed(self) -> None:
        """Close the table if it is no longer allowed, or the store was replaced.

        The end of a turn is soon enough: a new member or a repaired state serves nothing before a later one.
        """
        if self._table is not None and not (self._store is self._node.member.store and self._is_allowed()):
            self._close_table()

    def _close_table(self) -> None:
        table, self._table, self._store.on_commit = self._table, None, None
        if table is not None:
            table.close()
