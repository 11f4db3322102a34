"""Answers a repeated `get` of a shared store from the client's memory, without ever returning an outdated value.

The host keeps counters in shared memory, and changes a key's counter whenever the key changes (counters.py). A result
is kept with the value that its key's counter had *before* the call. If another process puts the key while the response
is on its way, the counter therefore no longer matches, and the next `get` asks the host again.

A result is current while the counter is unchanged and the *lifeline*, a socket to the host, is open: that host then
still has the data directory, and has shown no one a later value. So reads stay linearizable. A key with a lease is not
kept, because it can expire while the host is paused.

Any thread may read, and so may a signal handler: this takes no lock.
"""

from __future__ import annotations

import mmap
import os
import socket
from contextlib import ExitStack
from typing import Final

import anyio

from trimaran.backoff import Backoff
from trimaran.disk.forks import release_in_children
from trimaran_client.calls.backend import CALL_METADATA
from trimaran_client.data.values import KeyValue
from trimaran_client.process.log_relay import LOG
from trimaran_client.process.system import SYSTEM, SharedSocket
from trimaran_client.remote.caller import RemoteCaller
from trimaran_host.shared.counters import FORMAT, SIZE_BYTES, SOCKET, slot_of
from trimaran_host.shared.run_directory import ClientFile, RunDirectory
from trimaran_support.socket_paths import socket_address

BYTES_MAX: Final = 16 << 20
#: The memory of an entry, apart from its keys and value.
_ENTRY_BYTES: Final = 400
#: The first and the longest pause before asking a host for its counters.
_RETRY_S: Final = (0.05, 10.0)


class ReadCache:
    """Caches reads, validated by one table of counters. Implements remote.caller.CachedReads. Raises OSError."""

    def __init__(self, caller: RemoteCaller, memory: int, lifeline: int) -> None:
        self._balancer = caller.balancer
        self._counters = memoryview(mmap.mmap(memory, SIZE_BYTES, access=mmap.ACCESS_READ)).cast("Q")
        self.lifeline = SharedSocket(fileno=os.dup(lifeline))
        self.lifeline.setblocking(False)
        release_in_children(self.lifeline)
        self._entries: dict[bytes, tuple[int, KeyValue | None]] = {}
        self._added_bytes = 0

    def look_up(self, key: bytes) -> tuple[int, KeyValue | None] | int:
        slot, entry = slot_of(key), self._entries.get(key)
        if not self._applies():
            return -1
        # The system call is also a memory barrier, so the counter is read again after it.
        if entry and entry[0] == self._counters[slot] and self._is_alive() and entry[0] == self._counters[slot]:
            return entry
        return self._counters[slot]

    def keep(self, key: bytes, counter: int, kv: KeyValue | None) -> None:
        size = _size_bytes(key, kv)
        if counter < 0 or (kv and kv.lease) or size > BYTES_MAX // 8 or not self._applies():
            return
        if old := self._entries.pop(key, None):
            self._added_bytes -= _size_bytes(key, old[1])
        self._added_bytes += size
        if self._added_bytes > BYTES_MAX:  # starting over is cheaper than tracking the use of each entry
            self._entries, self._added_bytes = {}, size
        self._entries[key] = counter, kv

    def _applies(self) -> bool:
        """Whether the cache may serve this call: the program may have set other endpoints, or per-call credentials."""
        balancer = self._balancer
        return balancer.sole_channel is not None and not (balancer.has_changed_endpoints or CALL_METADATA.get())

    def _is_alive(self) -> bool:
        try:
            self.lifeline.recv(1)
        except BlockingIOError:
            return True
        except OSError as error:
            if error.errno is None:  # from a signal handler
                raise
        return False


def _size_bytes(key: bytes, kv: KeyValue | None) -> int:
    return _ENTRY_BYTES + 2 * len(key) + (len(kv.value) if kv else 0)


async def cache_reads(caller: RemoteCaller, run: RunDirectory, file: ClientFile) -> None:
    """Give the client a cache whenever its host offers counters. Until cancelled."""
    backoff = Backoff(*_RETRY_S, SYSTEM.random)
    while True:
        await anyio.sleep(backoff.next_wait())
        try:
            # The client's file shows that the directory still has the same store.
            if (cache := await _request(caller, run)) and file.is_in_place():
                caller.cache, backoff = cache, Backoff(*_RETRY_S, SYSTEM.random)
                await anyio.wait_readable(cache.lifeline.fileno())
        except (FileNotFoundError, ConnectionError):  # the host is starting, or offers none
            pass
        except OSError as error:
            LOG.debug("reads are not cached: %s", error)
        finally:
            caller.cache = cache = None


async def _request(caller: RemoteCaller, run: RunDirectory) -> ReadCache | None:
    with socket.socket(socket.AF_UNIX) as connection, ExitStack() as received:
        release_in_children(connection)
        connection.setblocking(False)
        with socket_address(str(run.path / SOCKET)) as address:
            connection.connect(address)
        await anyio.wait_readable(connection)
        text, descriptors, _, _ = socket.recv_fds(connection, 16, 2)
        for each in descriptors:
            received.callback(os.close, each)
        match descriptors:
            case [memory, lifeline] if text == FORMAT:
                return ReadCache(caller, memory, lifeline)
        return None
