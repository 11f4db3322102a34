"""Builds short histories of operations."""

from __future__ import annotations

from collections.abc import Sequence

from trimaran_client.data.requests import Delete, Get, Put
from trimaran_client.data.values import DeleteResult, KeyValue, PutResult, RangePage
from trimaran_testing.sim.history import CallOutcome, History, Moment, Operation
from trimaran_testing.sim.rpc import Request, Result

#: Time of the call, time of the response (None: no response), request, result, revision.
Line = tuple[int, int | None, Request, Result, int]


def put(called: int, returned: int | None, value: bytes, revision: int = 0, key: bytes = b"k") -> Line:
    return called, returned, Put(key, value), PutResult(0), revision


def read(called: int, returned: int, seen: KeyValue | None, revision: int = 0, key: bytes = b"k") -> Line:
    kvs = () if seen is None else (seen,)
    return called, returned, Get(key), RangePage(0, kvs, len(kvs)), revision


def delete(called: int, returned: int | None, deleted: int, revision: int = 0) -> Line:
    return called, returned, Delete(b"k"), DeleteResult(0, deleted), revision


def kv(value: bytes, version: int, mod: int = 0, create: int = 2, key: bytes = b"k") -> KeyValue:
    return KeyValue(key, value, create, mod, version)


def history(lines: Sequence[Line]) -> History:
    operations = []
    for number, (called, returned, request, result, revision) in enumerate(sorted(lines, key=lambda line: line[0])):
        end = None if returned is None else Moment(returned, returned)
        operations.append(
            Operation(number, number, 0, request, Moment(called, called), end, CallOutcome.OK, revision, result)
            if end is not None
            else Operation(number, number, 0, request, Moment(called, called))
        )
    return History(tuple(operations))
