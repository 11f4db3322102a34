"""`python -m tests.benchmark.counts`: instructions and calls of a request on the hot path.

Counts Python's instructions (opcodes) and calls into C for each unit of work. These are counts and not seconds, so a
busy machine gives the same result. They are stored in counts.json for each Python version, and those of the last
release in counts-released.json. `--record` stores the current counts, to be reviewed as a diff.
"""

from __future__ import annotations

import json
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from types import FrameType
from typing import Any

import click

from tests.benchmark import cluster_counts, thread_counts
from tests.benchmark.hotpath import HotPath, Lane
from trimaran.api.messages import (
    Compare,
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
    WatchCreateRequest,
    WatchRequest,
)

RECORD = Path(__file__).with_name("counts.json")
RELEASED = RECORD.with_name("counts-released.json")
VERSION = f"{sys.version_info.major}.{sys.version_info.minor}"

_VALUE = b"v" * 256
_MANY = 100
_KEYS = 1_000
#: As many puts as fit in one frame.
_FILL_PUTS = 50
_WATCHERS = 100
_IDLE_WATCHERS = 1_000
_PUT, _RANGE, _TXN = (f"/etcdserverpb.KV/{name}" for name in ("Put", "Range", "Txn"))
_WATCH = "/etcdserverpb.Watch/Watch"
_KEEPALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"

#: Gives the next chunk of bytes to send, and the number of units of work in it.
Chunk = Callable[[], tuple[bytes, int]]
#: Prepares a member for a kind of work, over the client's connection.
Work = Callable[[Lane], Chunk]
Counts = dict[str, dict[str, float]]


def count_opcodes(run: Callable[[], object]) -> int:
    """The number of Python instructions that `run` executes on this thread."""
    count = 0

    def trace(frame: FrameType, event: str, _argument: Any) -> Any:
        nonlocal count
        if event == "call":
            frame.f_trace_opcodes, frame.f_trace_lines = True, False
        elif event == "opcode":
            count += 1
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        run()
    finally:
        sys.settrace(before)
    return count


def count_c_calls(run: Callable[[], object]) -> int:
    """The number of calls of C functions by `run` on this thread."""
    count = 0

    def profile(_frame: FrameType, event: str, _argument: Any) -> None:
        nonlocal count
        if event == "c_call":
            count += 1

    before = sys.getprofile()
    sys.setprofile(profile)
    try:
        run()
    finally:
        sys.setprofile(before)
    return count


def _puts(times: int) -> Work:
    return lambda lane: lambda: (lane.unary(_PUT, PutRequest(key=b"count/key", value=_VALUE), times), times)


def _ranges(times: int, **fields: Any) -> Work:
    request = RangeRequest(key=b"count/many/", **fields)
    return lambda lane: lambda: (lane.unary(_RANGE, request, times), times)


def _cas(times: int) -> Work:
    request = TxnRequest(
        compare=[Compare(key=b"count/key", target=Compare.VERSION, result=Compare.GREATER, version=0)],
        success=[RequestOp(request_put=PutRequest(key=b"count/key", value=_VALUE))],
    )
    return lambda lane: lambda: (lane.unary(_TXN, request, times), times)


def _watched(lane: Lane) -> Chunk:
    stream = lane.open(_WATCH)
    create = WatchCreateRequest(key=b"count/hot/", range_end=b"count/hot0")
    lane.send(lane.part(stream, [WatchRequest(create_request=create)] * _WATCHERS))
    return lambda: (lane.unary(_PUT, PutRequest(key=b"count/hot/key", value=_VALUE)), _WATCHERS)


def _beside_idle(lane: Lane) -> Chunk:
    stream = lane.open(_WATCH)
    creates = [WatchCreateRequest(key=b"count/idle/%06d" % n) for n in range(_IDLE_WATCHERS)]
    lane.send(lane.part(stream, [WatchRequest(create_request=create) for create in creates]))
    return lambda: (lane.unary(_PUT, PutRequest(key=b"count/key", value=_VALUE), _MANY), _MANY)


def _new_watches(lane: Lane) -> Chunk:
    stream = lane.open(_WATCH)
    return lambda: (
        lane.part(stream, [WatchRequest(create_request=WatchCreateRequest(key=b"count/key"))] * _MANY),
        _MANY,
    )


def _kept_alive(lane: Lane) -> Chunk:
    leases = range(1, _MANY + 1)
    for lease in leases:
        lane.send(lane.unary("/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest(ID=lease, TTL=3_600)))
    stream = lane.open(_KEEPALIVE)
    return lambda: (lane.part(stream, [LeaseKeepAliveRequest(ID=lease) for lease in leases]), _MANY)


WORKS: dict[str, Work] = {
    "Put, one": _puts(1),
    f"Put, {_MANY} at a time": _puts(_MANY),
    f"Put, beside {_IDLE_WATCHERS:,} idle watchers": _beside_idle,
    "Range, one": _ranges(1),
    f"Range, {_MANY} at a time": _ranges(_MANY),
    f"Range of {_KEYS:,} keys": _ranges(1, range_end=b"count/many0"),
    f"Txn, compare and put, {_MANY} at a time": _cas(_MANY),
    f"Watch event, {_WATCHERS} watchers": _watched,
    "Lease renewal": _kept_alive,
    "New watch": _new_watches,
}
#: With the stored roles, and with a policy and an observer.
WORKS |= {
    f"{name}; {access}": WORKS[name]
    for access in ("auth", "policy")
    for name in (f"Put, {_MANY} at a time", f"Range, {_MANY} at a time", "Lease renewal", "New watch")
}
NAMES = [*WORKS, *cluster_counts.WORKS, *thread_counts.WORKS]


def measure(name: str) -> dict[str, float]:
    """Opcodes and C calls for one unit of work, each on a fresh member that has done this work twice before."""
    if name in cluster_counts.WORKS:
        with tempfile.TemporaryDirectory() as folder:
            return cluster_counts.measure(name, Path(folder))
    counters = (("opcodes", count_opcodes), ("c_calls", count_c_calls))
    if name in thread_counts.WORKS:
        with tempfile.TemporaryDirectory() as folder:
            return {what: thread_counts.measure(name, folder, counter) for what, counter in counters}
    return {what: _measured(WORKS[name], name.partition("; ")[2], counter) for what, counter in counters}


def _measured(work: Work, access: str, counter: Callable[[Callable[[], object]], int]) -> float:
    with tempfile.TemporaryDirectory() as folder:
        path = HotPath(Path(folder) / "log", access)
        try:
            lane = Lane(path)
            _fill(lane)
            assert path.member.store.revision > 1, "the writes were denied"
            chunk = work(lane)
            for _ in range(2):  # fills the header tables and caches first
                assert lane.send(chunk()[0]), "there was no response"
            data, units = chunk()
            count = counter(lambda: lane.send(data))
        finally:
            path.close()
    return round(count / units, 1)


def _fill(lane: Lane) -> None:
    lane.send(lane.unary(_PUT, PutRequest(key=b"count/key", value=_VALUE)))
    for start in range(0, _KEYS, _FILL_PUTS):
        ops = [
            RequestOp(request_put=PutRequest(key=b"count/many/%06d" % n, value=_VALUE))
            for n in range(start, start + _FILL_PUTS)
        ]
        lane.send(lane.unary(_TXN, TxnRequest(success=ops)))


def recorded(path: Path = RECORD) -> dict[str, Counts]:
    found: dict[str, Counts] = json.loads(path.read_text())
    return found


@click.command()
@click.option("--record", is_flag=True, help="Record the counts for this Python version, to be reviewed as a diff.")
def main(record: bool) -> None:
    """Show the cost of each kind of work, and the stored count."""
    kept = recorded() if RECORD.exists() else {}
    found = {name: measure(name) for name in NAMES}
    for name, counts in found.items():
        before = kept.get(VERSION, {}).get(name, {})
        shown = [f"{value:9.1f} {what} ({before.get(what, 'new')} recorded)" for what, value in counts.items()]
        click.echo(f"{name:48} {'  '.join(shown)}")
    if record:
        kept[VERSION] = found
        RECORD.write_text(json.dumps(dict(sorted(kept.items())), indent=1) + "\n")


if __name__ == "__main__":
    main()
