"""Large responses wait their turn, over gRPC and JSON. A client that reads is not refused, and waiting costs no memory."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from tests.plugins.frontend.etcd.gateway.asking import HANGS_AFTER_S, ask, b64
from tests.plugins.frontend.etcd.gateway.bench import Bench as JsonBench
from tests.plugins.frontend.etcd.gateway.store import post
from tests.plugins.frontend.etcd.peer import Bench, EchoMember, data_of, message, settings
from tests.plugins.frontend.etcd.serving import ends
from tests.servers import running, trimaran
from tests.system.hostile.raw import raw, request
from trimaran.api import messages as pb
from trimaran.api.call import Method
from trimaran.api.long_message import LongMessage, reply_long
from trimaran_etcd.h2 import shared_limits
from trimaran_etcd.h2.shared_limits import SharedLimits, SharedUsage
from trimaran_h2 import frames as f

RANGE, RANGE_STREAM, TXN = (f"/etcdserverpb.KV/{name}" for name in ("Range", "RangeStream", "Txn"))
LIMIT = 500_000
CLOSED = f.PREFACE + settings(initial_window_size=0)
OPEN = f.PREFACE + settings(initial_window_size=2**30) + f.window_update_frame(0, 2**30)
TOO_MANY = (8, "etcdserver: too many requests")
KV = pb.KeyValue(key=b"k", value=bytes(60_000)).SerializeToString()
EVERYTHING = pb.RangeRequest(key=b"k/", range_end=b"k0")
READ = pb.TxnRequest(success=[pb.RequestOp(request_range=EVERYTHING)])
WRITE = pb.TxnRequest(success=[pb.RequestOp(request_put=pb.PutRequest(key=b"w")), *READ.success])


class Lister(EchoMember):
    """Responds with `count` KeyValues of 60 kB: by default, more than LIMIT."""

    def __init__(self):
        super().__init__()
        self.count = 10
        self.made = []
        self.slow = False
        self.methods = {
            **self.methods,
            RANGE: Method(RANGE, False, False, self.list),
            TXN: Method(TXN, False, False, self.list),
            RANGE_STREAM: Method(RANGE_STREAM, False, True, self.stream),
        }

    def list(self, call, _):
        if self.slow:
            self.waiting.append(call)
            return
        self.made.append(LongMessage())
        self.made[-1].add_kvs([KV] * self.count)
        self.response = self.made[-1].joined()
        reply_long(call, self.made[-1])

    def stream(self, call, request):
        if request == b"later":
            self.waiting.append(call)
        else:
            self.response = KV * self.count
            call.send(self.response)
            call.finish()


@pytest.fixture
def usage():
    return SharedUsage(SharedLimits(unread_bytes_max=LIMIT))


@pytest.fixture
def member():
    return Lister()


@pytest.fixture
def client(member, usage):
    """Makes a connection that has sent a request, and has not read the response yet."""

    def connect(path=RANGE, payload=b"", **fields):
        bench = Bench(None, member, CLOSED, usage)
        bench.send(bench.peer.request(1, payload, path, **fields))
        return bench

    return connect


def read(bench, stream_id=1):
    """Read a response, and let the next call start."""
    frames = bench.send(f.window_update_frame(stream_id, 2**28) + f.window_update_frame(0, 2**28))
    bench.connection.usage.reads.start_next()
    return data_of(frames, stream_id)


def assert_released(usage):
    assert usage.unread.total == 0
    for turns in (usage.reads, usage.range_streams):
        assert (turns.waiting, turns.started, turns._reserved, turns._request_bytes) == ({}, {}, 0, 0)


@pytest.mark.parametrize(
    ("path", "payload"),
    [(RANGE, b""), (TXN, READ.SerializeToString()), (RANGE_STREAM, b"")],
    ids=["Range", "Txn", "RangeStream"],
)
def test_large_reads_are_served_one_after_the_other(client, member, usage, path, payload):
    for bench in [client(path, payload) for _ in range(20)]:
        assert usage.unread.total == len(message(member.response))
        assert read(bench) == message(member.response)
    assert_released(usage)


def test_open_windows_do_not_bypass_the_limit(member, usage):
    for _ in range(20):
        bench = Bench(None, member, OPEN, usage)
        bench.connection.receive(bench.peer.request(1, b"", RANGE), bench.clock.now)  # the socket takes nothing
    assert usage.unread.total < 2 * len(member.response)


def test_a_little_unread_output_does_not_delay_a_large_read(client, member):
    client("/test.Echo/Big", b"10")
    assert read(client()) == message(member.response)


def test_short_responses_pass_a_large_one_on_the_same_connection(client, member):
    member.count = 100  # more than all other responses together may have
    bench = client()
    bench.send(bench.peer.headers(3, "/test.Echo/Chat") + f.frame(f.DATA, 0, 3, message(b"event")))
    assert read(bench, 3) == message(b"event")


def test_connections_take_turns(client, member, usage):
    first, greedy = client(), client()
    greedy.send(greedy.peer.request(3, b"", RANGE))
    modest = client()
    for bench, stream_id in ((first, 1), (greedy, 1), (modest, 1), (greedy, 3)):
        assert read(bench, stream_id) == message(member.response)
    assert_released(usage)


def test_a_write_is_neither_repeated_nor_refused(client, member):
    for bench in [client(TXN, WRITE.SerializeToString()) for _ in range(3)]:
        assert read(bench) == message(member.response)
    assert len(member.made) == 3


def test_large_messages_of_several_streams_are_not_refused(member, usage):
    benches = [Bench(None, member, CLOSED, usage) for _ in range(3)]
    for bench in benches:
        bench.send(bench.peer.request(1, b"", "/test.Echo/Open"))
        member.waiting[-1].send(b"created")
        member.waiting[-1].send(bytes(LIMIT))
    assert [read(bench) for bench in benches] == [message(b"created") + message(bytes(LIMIT))] * 3


def test_unread_responses_of_writes_are_bounded(client, member, usage):
    for _ in range(20):
        client(TXN, WRITE.SerializeToString())
    assert usage.unread.total <= shared_limits.UNREPEATABLE_FACTOR * LIMIT + 2 * len(message(member.response))


ENDINGS = {
    "reset": lambda bench: bench.send(f.reset_frame(1, f.ErrorCode.CANCEL)),
    "disconnect": lambda bench: bench.connection.lose_streams(),
    "deadline": lambda bench: bench.wheel.expire(bench.clock.now + 6),
}


@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("path", [RANGE, RANGE_STREAM])
def test_an_ended_call_releases_everything(client, member, usage, ending, path):
    sending, waiting = (client(path, EVERYTHING.SerializeToString(), grpc_timeout="5S") for _ in range(2))
    assert usage.reads.waiting
    for bench in (waiting, sending):
        ENDINGS[ending](bench)
    assert_released(usage)
    assert not any(made.size for made in member.made)


@pytest.mark.parametrize("ending", [*ENDINGS, "short response", "error"])
def test_a_repeated_read_releases_its_reservation(client, member, usage, ending):
    first, second, third = client(), client(grpc_timeout="5S"), client()
    second.send(f.window_update_frame(1, 100))
    call = second.connection.streams[1]
    member.slow = True
    read(first)
    assert member.waiting == [call]
    assert not usage.reads.due
    {**ENDINGS, "short response": lambda _: call.reply(b""), "error": lambda _: call.fail(11, "compacted")}[ending](
        second
    )
    member.slow = False
    usage.reads.start_next()
    assert read(third) == message(member.response)
    assert_released(usage)


def test_long_waiting_requests_are_bounded(member):
    usage = SharedUsage(SharedLimits(unread_bytes_max=LIMIT, held_bytes_max=15_000))
    benches = [Bench(None, member, CLOSED, usage) for _ in range(3)]
    long = pb.RangeRequest(key=bytes(10_000)).SerializeToString()
    frames = [bench.send(bench.peer.request(1, long, RANGE)) for bench in benches]
    assert len(usage.reads.waiting) == 1
    assert benches[2].status(frames[2]) == TOO_MANY


def test_range_streams_take_turns_and_a_stalled_one_is_evicted(client, member, usage):
    stalled, *_ = [client(RANGE_STREAM, b"later") for _ in range(shared_limits.RANGE_STREAMS_MAX + 1)]
    assert len(member.waiting) == shared_limits.RANGE_STREAMS_MAX
    member.waiting[0].send(b"chunk")
    bystander = client("/test.Echo/Big", b"10")
    usage.evict_stalled(stalled.clock.now + 11)
    assert (list(stalled.connection.streams), list(bystander.connection.streams)) == ([], [1])
    usage.range_streams.start_next()
    assert len(member.waiting) == shared_limits.RANGE_STREAMS_MAX + 1


def test_a_client_that_reads_without_sending_has_not_stalled(member):
    now = [1000.0]
    usage = SharedUsage(SharedLimits(unread_bytes_max=LIMIT), lambda: now[0])
    member.count = 100
    bench = Bench(None, member, OPEN, usage)
    bench.connection.receive(bench.peer.request(1, b"", RANGE), now[0])
    now[0] += 11
    bench.take_once()
    bench.connection.pump()
    usage.evict_stalled(now[0])
    assert not bench.connection.failed


def test_json_reads_wait_and_a_disconnect_releases_them(member, usage):
    bench = JsonBench(member, usage)
    first, lost, last = connections = [bench.connect() for _ in range(3)]
    for connection in connections:
        connection.receive(post("/v3/kv/range", b"{}"), bench.now)
    assert (usage.unread.users, [made.size for made in member.made]) == (1, [0, 0, 0])
    lost.lose()
    for connection in (first, last):
        while bench.queue:
            bench.queue.step()
        assert len(json.loads(b"".join(connection.out).partition(b"\r\n\r\n")[2])["kvs"]) == member.count
        usage.reads.start_next()
    assert_released(usage)


def test_a_client_has_not_stalled_while_its_json_is_written(member, usage):
    bench = JsonBench(member, usage)
    bench.connection.receive(post("/v3/kv/range", b"{}"), bench.now)
    usage.now += 11
    bench.queue.step()
    usage.evict_stalled(usage.now)
    assert not bench.connection.failed


# ---- a real member

KEYS, CLIENTS = 1200, 4


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """Its keys take 2.4 times the limit on unread responses."""
    directory = tmp_path_factory.mktemp("large")
    config = directory / "config.toml"
    config.write_text("[plugins.frontend.etcd.common]\nunread_bytes_max = 2_000_000\nstalled_after = 3.0\n")
    with running(trimaran(directory / "member", "--storage", "memory", "--config-file", str(config))) as server:
        for start in range(0, KEYS, 100):
            puts = [
                {"request_put": {"key": b64(f"k/{n}"), "value": b64(bytes(4000))}} for n in range(start, start + 100)
            ]
            assert ask(server, "/v3/kv/txn", {"success": puts}).status == 200
        yield server


def responses(server, path, request, kind):
    options = [("grpc.use_local_subchannel_pool", 1), ("grpc.max_receive_message_length", -1)]
    with grpc.insecure_channel(server.address, options) as channel:
        call = channel.unary_stream(path)(request.SerializeToString(), timeout=HANGS_AFTER_S)
        return [kind.FromString(data) for data in call]


def streamed(server, request):
    return [
        kv
        for each in responses(server, RANGE_STREAM, request, pb.RangeStreamResponse)
        for kv in each.range_response.kvs
    ]


def json_over_http2(server):
    with raw(server.port, OPEN) as client:
        head = client.peer.headers(1, "/v3/kv/range", content_type="application/json")
        client.send(head + f.frame(f.DATA, f.END_STREAM, 1, json.dumps(JSON_RANGE).encode()))
        client.until(lambda: any(ends(frame) for frame in client.frames))
        return json.loads(client.data(1))["kvs"]


JSON_RANGE = {"key": b64("k/"), "range_end": b64("k0")}
SORTED = pb.RangeRequest(key=b"k/", range_end=b"k0", sort_target="MOD", sort_order="NONE")
LISTS = {
    "Range": lambda server: responses(server, RANGE, EVERYTHING, pb.RangeResponse)[0].kvs,
    "Txn": lambda server: responses(server, TXN, READ, pb.TxnResponse)[0].responses[0].response_range.kvs,
    "write": lambda server: responses(server, TXN, WRITE, pb.TxnResponse)[0].responses[1].response_range.kvs,
    "RangeStream": lambda server: streamed(server, EVERYTHING),
    "sorted RangeStream": lambda server: streamed(server, SORTED),
    "JSON": lambda server: ask(server, "/v3/kv/range", JSON_RANGE).json["kvs"],
    "JSON over HTTP/2": json_over_http2,
}


@pytest.mark.long
@pytest.mark.parametrize("name", LISTS)
def test_simultaneous_lists_all_succeed(server, name):
    with ThreadPoolExecutor(CLIENTS) as threads:
        assert list(map(len, threads.map(LISTS[name], [server] * CLIENTS))) == [KEYS] * CLIENTS


@pytest.mark.long
@pytest.mark.parametrize("name", ["Range", "JSON"])
def test_a_waiting_list_displaces_a_client_that_does_not_read(server, name):
    with raw(server.port, CLOSED) as deaf:
        deaf.send(request(1, RANGE, EVERYTHING.SerializeToString()))
        deaf.until(lambda: any(frame.kind == f.HEADERS for frame in deaf.frames))
        assert len(LISTS[name](server)) == KEYS
        deaf.until(lambda: any(frame.kind == f.RST_STREAM for frame in deaf.frames))
