"""One load: the arguments for h2load, its output, and whether the load counts.

h2load repeats one request; a load is this request, and the number of connections and streams that send it.
"""

from __future__ import annotations

import math
import re
import struct
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from google.protobuf.message import Message

from trimaran.api.messages import Compare, PutRequest, RangeRequest, RequestOp, TxnRequest

VALUE = b"v" * 256
KEY = b"benchmark/key-0000"
MANY = b"benchmark/many/"
_KV = "/etcdserverpb.KV/"


class LoadError(Exception):
    """A load that does not count: requests failed, or the server did not do the work."""


@dataclass(frozen=True)
class Work:
    """A kind of request. `writes` is the number of revisions that each makes, `weight` its cost in small requests."""

    name: str
    path: str
    request: Message
    writes: int = 0
    weight: int = 1


@dataclass(frozen=True)
class Shape:
    connections: int
    streams: int

    def __str__(self) -> str:
        return f"{self.connections}x{self.streams}"


@dataclass(frozen=True)
class Result:
    """Requests per second, and the latency in milliseconds that 99 of 100 requests did not exceed."""

    rate: float
    p99_ms: float | None = None


PUT = Work("Put", _KV + "Put", PutRequest(key=KEY, value=VALUE), writes=1)
RANGE = Work("Range, linearizable", _KV + "Range", RangeRequest(key=KEY))
SERIALIZABLE = Work("Range, serializable", _KV + "Range", RangeRequest(key=KEY, serializable=True))
RANGE_1000, RANGE_10000 = (
    Work(
        f"Range of {keys:,} keys",
        _KV + "Range",
        RangeRequest(key=MANY, range_end=MANY[:-1] + b"0", limit=keys),
        weight=keys // 50,
    )
    for keys in (1_000, 10_000)
)
CAS = Work(
    "Txn, compare and put",
    _KV + "Txn",
    TxnRequest(
        compare=[Compare(key=KEY, target=Compare.VERSION, result=Compare.GREATER, version=0)],
        success=[RequestOp(request_put=PutRequest(key=KEY, value=VALUE))],
        failure=[RequestOp(request_range=RangeRequest(key=KEY))],
    ),
    writes=1,
)

LOADS = [
    *((PUT, shape) for shape in (Shape(1, 1), Shape(10, 10), Shape(100, 1), Shape(10, 100))),
    *((RANGE, shape) for shape in (Shape(1, 1), Shape(10, 10), Shape(100, 1))),
    *((SERIALIZABLE, shape) for shape in (Shape(1, 1), Shape(10, 10), Shape(100, 1))),
    *((RANGE_1000, shape) for shape in (Shape(1, 1), Shape(10, 10))),
    (RANGE_10000, Shape(1, 1)),
    (CAS, Shape(10, 10)),
]

_FINISHED = re.compile(r"finished in [\d.]+\w+, ([\d.]+) req/s")
_REQUESTS = re.compile(r"requests: (\d+) total, .* (\d+) succeeded, (\d+) failed, (\d+) errored, (\d+) timeout")
_CODES = re.compile(r"status codes: (\d+) 2xx")


def parse(output: str) -> tuple[int, float]:
    """(requests, requests per second) from h2load's output. Raises LoadError if any request failed."""
    finished, requests, codes = (found.search(output) for found in (_FINISHED, _REQUESTS, _CODES))
    if finished is None or requests is None or codes is None:
        raise LoadError(f"h2load printed no results:\n{output}")
    total, succeeded, *bad = (int(number) for number in requests.groups())
    if any(bad) or succeeded != total or int(codes[1]) != total:
        raise LoadError(f"of {total} requests {succeeded} succeeded and {codes[1]} had a 2xx status")
    return total, float(finished[1])


def p99(latencies: Sequence[float]) -> float:
    """The latency that 99 of 100 requests did not exceed."""
    return sorted(latencies)[max(0, math.ceil(len(latencies) * 0.99) - 1)]


def run(
    url: str, work: Work, shape: Shape, requests: int, folder: Path, headers: Sequence[str] = ()
) -> tuple[int, Result]:
    """Send this many requests; returns their number and the result. Raises LoadError. `headers` are "name: value"."""
    body, log = folder / "body", folder / "latencies"
    log.unlink(missing_ok=True)  # h2load appends to the file
    message = work.request.SerializeToString()
    body.write_bytes(b"\0" + struct.pack(">I", len(message)) + message)
    command = [
        *("h2load", "-c", str(shape.connections), "-m", str(shape.streams), "-n", str(requests)),
        f"--log-file={log}",
        *("-H", "te: trailers", "-H", "content-type: application/grpc"),
        *(part for header in headers for part in ("-H", header)),
        *("-d", str(body), url + work.path),
    ]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=600)
    if done.returncode:
        raise LoadError(f"h2load exited with {done.returncode}: {done.stderr}")
    total, rate = parse(done.stdout)
    latencies_us = [int(line.rpartition("\t")[2]) for line in log.read_text().splitlines()]
    return total, Result(rate, p99(latencies_us) / 1_000)
