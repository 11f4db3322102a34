"""What a request costs three real members together: instructions, steps of trio's tasks, socket writes and log writes.

The members share one thread and a clock that stands still, and use real sockets and files. So the counts do not depend
on the machine's load, and include no heartbeats. Only trimaran's instructions count, not those of trio or the client.
"""

import random
import ssl
import sys
from collections import Counter
from functools import partial
from pathlib import Path
from unittest.mock import Mock, patch

import hpack
import structlog
import trio
import trio.testing
import trustme

from tests.servers import free_port
from trimaran.api import messages as pb
from trimaran.hooks.frontend import TlsFiles
from trimaran.hooks.transport import PeerTlsFiles
from trimaran.node import NodeConfig, open_node
from trimaran.runtime.base.system import SYSTEM, System
from trimaran.runtime.base.worker import Worker, result_of
from trimaran_h2 import frames as f

_PUT, _RANGE = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"
_SMALL, _LARGE = (pb.PutRequest(key=b"key", value=bytes(size)) for size in (256, 8192))
_RENEWAL = ("/etcdserverpb.Lease/LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=1))
#: The scheme, the RPC, the request, and how many arrive together.
WORKS = {
    "Three members: Put, one": ("http", _PUT, _SMALL, 1),
    "Three members, TLS: Put, one": ("https", _PUT, _SMALL, 1),
    "Three members, TLS: Put, 10 at a time": ("https", _PUT, _SMALL, 10),
    "Three members, TLS: Put of 8 KB, 3 at a time": ("https", _PUT, _LARGE, 3),
    "Three members, TLS: Range, 10 at a time": ("https", _RANGE, pb.RangeRequest(key=b"key"), 10),
    "Three members, TLS: lease renewal, 10 at a time": ("https", *_RENEWAL, 10),
}
_ROUNDS = 20
_SYSTEM_CALLS = {"write": "socket_writes", "socket.send": "socket_writes", "pwrite": "log_writes"}


class _InPlace(Worker):
    def submit(self, job, done, *, short=False):
        if short:
            done(result_of(job))
        else:
            self._token.run_sync_soon(self._arrivals.run, partial(done, result_of(job)))


class _OneThread(System):
    def __init__(self, clock):
        super().__init__()
        self.random = random.Random(0)
        self.monotonic = self.stopwatch = clock.current_time
        self.unix_time = lambda: 1e9 + clock.current_time()

    def worker(self, purpose, label="", arrivals=None):
        return _InPlace(purpose, arrivals)


class _Meter(trio.abc.Instrument):
    def __init__(self):
        self.counts = Counter(opcodes=0, task_steps=0, socket_writes=0, log_writes=0)
        self._client = trio.lowlevel.current_task()
        self._tracers = sys.gettrace(), sys.getprofile()

    def before_task_step(self, task):
        if task is not self._client:
            self.counts["task_steps"] += 1
            sys.settrace(self._trace)
            sys.setprofile(self._profile)

    def after_task_step(self, task):
        sys.settrace(self._tracers[0])
        sys.setprofile(self._tracers[1])

    def _trace(self, frame, event, _argument):
        if event == "call":
            if not frame.f_globals["__name__"].startswith("trimaran"):
                return None
            frame.f_trace_opcodes, frame.f_trace_lines = True, False
        elif event == "opcode":
            self.counts["opcodes"] += 1
        return self._trace

    def _profile(self, _frame, event, function):
        if event == "c_call" and function.__qualname__ in _SYSTEM_CALLS:
            self.counts[_SYSTEM_CALLS[function.__qualname__]] += 1


class _Client:
    """Sends a ping with its requests, as Go clients do."""

    def __init__(self, stream):
        self._stream, self._stream_id, self._input = stream, -1, b""
        self._encoder, self._decoder = hpack.Encoder(), hpack.Decoder()

    async def call(self, path, request, times=1):
        body, data = request.SerializeToString(), f.ping_frame(bytes(8), ack=False)
        fields = {":method": "POST", ":scheme": "http", ":path": path, "content-type": "application/grpc"}
        for _ in range(times):
            self._stream_id += 2
            data += f.frame(f.HEADERS, f.END_HEADERS, self._stream_id, self._encoder.encode(fields))
            data += f.frame(f.DATA, f.END_STREAM, self._stream_id, len(body).to_bytes(5) + body)
        await self._stream.send_all(data)
        while times:
            header = await self._read(9)
            payload = await self._read(int.from_bytes(header[:3]))
            if header[3] == f.HEADERS and "grpc-status" in (found := dict(self._decoder.decode(payload))):
                assert found["grpc-status"] == "0", found
                times -= 1
        await trio.testing.wait_all_tasks_blocked()

    async def _read(self, size):
        while len(self._input) < size:
            data = await self._stream.receive_some()
            assert data, "the member closed the connection"
            self._input += data
        data, self._input = self._input[:size], self._input[size:]
        return data


def _configs(folder, scheme):
    authority, ca, own = trustme.CA(), str(folder / "ca.pem"), str(folder / "own.pem")
    authority.cert_pem.write_to_path(ca)
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(own)
    files = (own, own, ca, True) if scheme == "https" else ()
    urls = {name: f"{scheme}://127.0.0.1:{free_port()}" for name in "abc"}
    return [
        NodeConfig(
            name=name,
            data_dir=folder / name,
            listen_client_urls=[f"{scheme}://127.0.0.1:0"],
            listen_peer_urls=[url],
            initial_advertise_peer_urls=[url],
            initial_cluster=",".join(map("=".join, urls.items())),
            client_tls=TlsFiles(*files),
            peer_tls=PeerTlsFiles(*files),
        )
        for name, url in urls.items()
    ]


async def _connect(url, folder):
    stream = await trio.open_tcp_stream("127.0.0.1", int(url.rpartition(":")[2]))
    if url.startswith("https"):
        context = ssl.create_default_context(cafile=folder / "ca.pem")
        context.load_cert_chain(folder / "own.pem")
        stream = trio.SSLStream(stream, context, server_hostname="127.0.0.1", https_compatible=True)
    await stream.send_all(f.PREFACE + f.settings_frame({}) + f.window_update_frame(0, 1 << 30))
    return stream


async def _measure(folder, clock, scheme, path, request, times):
    SYSTEM.set(_OneThread(clock))
    nodes, log = [], structlog.wrap_logger(structlog.ReturnLogger())

    async def serve(config):
        async with open_node(config, log=log) as node:
            nodes.append(node)
            await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        for config in _configs(folder, scheme):
            nursery.start_soon(serve, config)
        while len(nodes) < 3:
            await trio.sleep(1)
        await trio.sleep(10)  # the cluster's version is raised
        [leader] = [node for node in nodes if node.status().leader_id == node.status().member_id]
        threshold, clock.autojump_threshold = clock.autojump_threshold, float("inf")
        try:
            async with await _connect(leader.client_urls[0], folder) as stream:
                client, meter = _Client(stream), _Meter()
                await client.call("/etcdserverpb.Lease/LeaseGrant", pb.LeaseGrantRequest(ID=1, TTL=60))
                await client.call(_PUT, _SMALL)
                for _ in range(2):  # fills the header tables and caches
                    await client.call(path, request, times)
                trio.lowlevel.add_instrument(meter)
                for _ in range(_ROUNDS):
                    await client.call(path, request, times)
                trio.lowlevel.remove_instrument(meter)
        finally:
            clock.autojump_threshold = threshold
        nursery.cancel_scope.cancel()
    return {what: round(count / _ROUNDS / times, 2) for what, count in meter.counts.items()}


def measure(name: str, folder: Path) -> dict[str, float]:
    clock = trio.testing.MockClock(autojump_threshold=0.002)
    # trio reverses half of its batches of tasks at random, which changes how many messages share a step.
    # With Hypothesis loaded, it shuffles them instead. A seed is not enough: on a busy machine, the counts still vary.
    with patch.multiple("trio._core._run", _r=Mock(random=lambda: 1.0), _ALLOW_DETERMINISTIC_SCHEDULING=False):
        return trio.run(_measure, folder, clock, *WORKS[name], clock=clock)
