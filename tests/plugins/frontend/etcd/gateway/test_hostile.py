"""Hostile input over HTTP/1.1: it can only end its own connection, and uses a limited amount of memory."""

from __future__ import annotations

import base64
import json
import socket

import pytest

from tests.plugins.frontend.etcd.gateway.asking import ask, b64, raw, read_all
from tests.plugins.frontend.etcd.gateway.bench import RECEIVE_BYTES_MAX, Bench
from tests.plugins.frontend.etcd.gateway.store import PUT, Store, post
from tests.servers import Server
from trimaran.api.call import Method
from trimaran.api.messages import KeyValue, RangeResponse
from trimaran_etcd.gateway.call import DOCUMENTS_PER_TURN
from trimaran_etcd.h2.shared_limits import SharedLimits, SharedUsage
from trimaran_etcd.http1 import BACKLOG_BYTES_MAX, EVENTS_PER_TURN, Http1Connection
from trimaran_etcd.http1_reader import PARSED_BYTES_MAX

KIB = 1024


OPEN_STREAM = b"POST /v3/lease/keepalive HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n"


def chunk(data: bytes) -> bytes:
    return b"%x\r\n%s\r\n" % (len(data), data)


@pytest.mark.parametrize(
    ("data", "status"),
    [
        (b"nonsense\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\n\r\n", 400),  # no Host header
        (b"GET /" + b"x" * 40_000, 431),
        (b"GET / HTTP/1.1\r\nhost: x\r\nx: " + b"y" * 40_000, 431),
        (b"POST /v3/kv/put HTTP/1.1\r\nhost: x\r\ncontent-length: 5\r\ncontent-length: 6\r\n\r\n", 400),
        (b"POST /v3/kv/put HTTP/1.1\r\nhost: x\r\ncontent-length: -5\r\n\r\n", 400),
        pytest.param(b"POST /v3/kv/put HTTP/1.1\r\nhost: x\r\ncontent-length: %05000d\r\n\r\n{}" % 2, 400, id="zeros"),
        (b"POST /v3/kv/put HTTP/1.1\r\nhost: x\r\ntransfer-encoding: gzip\r\n\r\n", 501),
        (b"POST /v3/kv/put HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\nzz\r\n", 400),
        (b"POST /v3/kv/put HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n" + b"0" * 40_000, 431),
        (b"POST /v3/kv/put HTTP/1.1\r\nhost: x\r\ncontent-length: 99999999999\r\n\r\n", 413),
        (b"POST /health HTTP/1.1\r\nhost: x\r\ncontent-length: 99999999\r\n\r\n", 413),
    ],
)
def test_a_malformed_request_gets_an_error_and_ends_the_connection(data: bytes, status: int) -> None:
    bench = Bench(Store())
    bench.send(data)
    [(reported, _)] = bench.answers()
    assert reported == status
    assert bench.connection.finished
    assert bench.usage.held.total == bench.usage.streams.total == 0


def test_a_body_that_exceeds_its_limit_is_aborted() -> None:
    bench = Bench(Store(), methods=("POST",))
    bench.send(b"POST /v3/kv/put HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n")
    sent = 0
    while not bench.connection.finished:
        bench.send(chunk(b" " * 30_000))
        sent += 30_000
        assert sent < 2 * RECEIVE_BYTES_MAX
    assert [status for status, _ in bench.answers()] == [413]
    assert bench.usage.held.total == 0


def test_stream_messages_are_bounded_but_the_stream_is_not() -> None:
    member = Store()
    bench = Bench(member, methods=("POST",))
    bench.send(OPEN_STREAM)
    for _ in range(3 * RECEIVE_BYTES_MAX // 16_000):
        bench.send(chunk(b'{"ID":"1","x":"%s"}' % (b"x" * 16_000)))
    assert len(member.messages) == 3 * RECEIVE_BYTES_MAX // 16_000
    bench.send(chunk(b'{"ID":"'))
    while not bench.connection.finished:
        bench.send(chunk(b"1" * 16_000))
    [(_, body)] = bench.answers()
    assert json.loads(body)["error"]["code"] == 8
    assert member.waiting[0].cancelled


def test_pipelined_requests_are_served_in_order_a_turn_at_a_time() -> None:
    member = Store()
    bench = Bench(member)
    turns = bench.send(PUT * 200)
    assert [status for status, _ in bench.answers()] == [200] * 200
    assert len(member.messages) == 200
    assert turns >= 200 * 3 // EVENTS_PER_TURN


def test_requests_behind_a_pending_one_are_deferred_and_reading_pauses() -> None:
    member = Store()
    bench = Bench(member)
    bench.send(post("/v3/lock/lock", b'{"name":"YQ=="}') + PUT)
    assert not member.messages
    assert bench.connection.phase == "call"
    sent = 0
    while not bench.connection.full:
        bench.send(PUT)
        sent += len(PUT)
    assert sent <= BACKLOG_BYTES_MAX + 32 * KIB
    assert bench.usage.held.total >= BACKLOG_BYTES_MAX
    member.waiting[0].reply(b"")
    assert bench.connection.more
    bench.send(b"" or PUT)
    assert not bench.connection.full
    assert bench.usage.held.total == 0
    assert len(member.messages) == sent // len(PUT) + 2


@pytest.mark.parametrize("space", [b" ", b"\r\n"])
def test_body_in_tiny_chunks_is_served_a_turn_at_a_time(space: bytes) -> None:
    bench = Bench(Store(), methods=("POST",))
    body = chunk(space) * 50_000 + chunk(b'{"key":"YQ=="}') + chunk(b"")
    turns = bench.send(b"POST /v3/kv/put HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n" + body)
    assert [status for status, _ in bench.answers()] == [200]
    assert turns >= len(body) // (EVENTS_PER_TURN * PARSED_BYTES_MAX)
    assert bench.usage.held.total == 0


def test_stream_may_send_any_number_of_small_chunks_quickly() -> None:
    member = Store()
    bench = Bench(member)
    bench.send(OPEN_STREAM)
    for _ in range(3000):
        bench.send(chunk(b'{"ID":"1"}'))
    assert len(member.messages) == 3000
    assert not bench.connection.finished


def test_many_small_objects_of_one_chunk_are_processed_a_turn_at_a_time() -> None:
    member = Store()
    bench = Bench(member)
    bench.connection.receive(OPEN_STREAM + chunk(b"{}" * 10_000), bench.now)
    assert len(member.messages) == DOCUMENTS_PER_TURN
    assert len(bench.queue) == 1
    held = bench.usage.held.total
    assert held > 0
    while bench.queue:
        bench.queue.step()
    assert len(member.messages) == 10_000
    assert bench.usage.held.total == 0


def test_total_buffered_input_is_bounded_and_the_largest_user_is_refused() -> None:
    member = Store()
    bench = Bench(member, SharedUsage(SharedLimits(held_bytes_max=1_000_000)), ("POST",))
    body = b'{"key":"' + b"A" * 600_000
    start = b"POST /v3/kv/put HTTP/1.1\r\nhost: x\r\ncontent-length: 900000\r\n\r\n"
    others = [bench.connect() for _ in range(3)]
    for other in others:
        other.receive(start, bench.now)
        for at in range(0, len(body), 30_000):
            other.receive(body[at : at + 30_000], bench.now)
    assert bench.usage.held.total <= 2_000_000
    refused = [other for other in others if other.finished]
    assert refused
    assert b"429" in b"".join(refused[0].out)
    for other in others:
        other.lose()
    assert bench.usage.held.total == bench.usage.held.users == 0
    assert bench.usage.streams.total == 0


def test_a_stalled_request_is_evicted() -> None:
    bench = Bench(Store(), SharedUsage(SharedLimits(held_bytes_max=400_000)), ("POST",))
    bench.send(b"POST /v3/kv/put HTTP/1.1\r\nhost: x\r\ncontent-length: 300000\r\n\r\n" + b" " * 200_000)
    bench.usage.evict_stalled(bench.now + 11)
    [(status, body)] = bench.answers()
    assert status == 429
    assert json.loads(body)["code"] == 8
    assert bench.connection.finished


def test_an_unread_response_pauses_the_stream() -> None:
    member = Store()
    bench = Bench(member)
    bench.send(OPEN_STREAM + chunk(b'{"ID":"1"}'))
    call = member.waiting[0]
    drained = []
    call.on_writable = lambda: drained.append(True)
    sent = 0
    while call.send(b"\x1a" + b"\x80\x08" + b"x" * KIB):
        sent += 1
        assert sent < 20_000
    assert not drained
    bench.take()
    assert drained == [True]


def test_a_bug_in_a_handler_affects_only_its_call() -> None:
    member = Store()
    bench = Bench(member, methods=("POST",))
    bench.send(post("/v3/watch", b"") + PUT)
    [(status, body), (second, _)] = bench.answers()
    assert (status, json.loads(body)["error"]["message"]) == (500, "internal error")
    assert second == 200
    assert "call_handler_failed" in [event for event, _ in member.fake_log.events]


def test_a_client_disconnect_cancels_its_call() -> None:
    member = Store()
    bench = Bench(member)
    bench.send(post("/v3/lock/lock", b'{"name":"YQ=="}'))
    gone = []
    member.waiting[0].on_cancel = lambda: gone.append(True)
    bench.connection.lose()
    assert gone == [True]
    assert member.waiting[0].cancelled
    member.waiting[0].reply(b"into the void")
    assert not bench.connection.out


def test_a_drained_connection_responds_and_closes() -> None:
    member = Store()
    bench = Bench(member)
    bench.send(post("/v3/lock/lock", b'{"name":"YQ=="}'))
    bench.connection.drain()
    assert not bench.connection.finished
    member.waiting[0].reply(b"")
    assert b"connection: close" in b"".join(bench.connection.out).lower()
    assert bench.connection.finished
    idle = bench.connect()
    idle.drain()
    assert idle.finished


def test_100_continue_is_sent_only_for_acceptable_bodies() -> None:
    bench = Bench(Store())
    expect = "POST /v3/kv/put HTTP/1.1\r\nhost: x\r\nexpect: 100-continue\r\ncontent-length: %d\r\n\r\n"
    bench.send(expect.encode() % 1000)
    assert bench.take().startswith(b"HTTP/1.1 100")
    refused = Bench(Store())
    refused.send(expect.encode() % 100_000_000)
    assert refused.take().startswith(b"HTTP/1.1 413")


def test_old_clients_are_served(member: Server) -> None:
    with raw(member) as connection:
        connection.sendall(b'POST /v3/kv/range HTTP/1.0\r\nContent-Length: 14\r\n\r\n{"key":"YQ=="}')
        assert read_all(connection).startswith(b"HTTP/1.1 200")
    with raw(member) as connection:
        connection.sendall(b'POST /v3/lease/keepalive HTTP/1.0\r\nContent-Length: 10\r\n\r\n{"ID":"1"}')
        head, _, body = read_all(connection).partition(b"\r\n\r\n")
        assert b"chunked" not in head
        assert json.loads(body)["result"]["ID"] == "1"


def test_a_member_stays_healthy_with_misbehaving_clients(member: Server) -> None:
    """Incomplete requests, floods and garbage on many connections; a normal client gets its responses all the time."""
    strangers = []
    for at in range(200):
        stranger = socket.create_connection(("127.0.0.1", member.port))
        stranger.setblocking(False)
        data = [
            b"POST /v3/kv/put HTTP/1.1\r\nhost: x\r\ncontent-length: 2000000\r\n\r\n" + b" " * 100_000,
            b"GET /version HTTP/1.1\r\nhost: x\r\n\r\n" * 3000,
            OPEN_STREAM + chunk(b"{}" * 20_000),
            OPEN_STREAM + chunk(b" ") * 20_000,
            b"\x16\x03\x01" + bytes(range(256)) * 100,
            post("/v3/kv/txn", b"[" * 200_000),
            post("/v3/kv/txn", b"{" + b'"a":{},' * 100_000 + b'"b":0}'),
            b"GET / HTTP/1.1\r\n",
        ][at % 8]
        try:
            stranger.send(data)
        except BlockingIOError:
            pass
        strangers.append(stranger)
        if at % 20 == 0:
            assert ask(member, "/v3/kv/put", {"key": b64("well"), "value": b64(str(at))}).status == 200
    assert ask(member, "/health").status == 200
    for stranger in strangers:
        stranger.close()
    assert ask(member, "/v3/kv/range", {"key": b64("well")}).json["count"] == "1"


def test_responses_being_written_count_as_unread() -> None:
    """Found by the attack "long answers that nobody reads": a hundred of them need the memory of all their JSON."""
    member = Store()
    value = b"v" * 300_000
    kvs = RangeResponse(kvs=[KeyValue(key=b"k", value=value)]).SerializeToString()
    responses = Method("/etcdserverpb.KV/Range", False, False, lambda call, _: call.reply(kvs))
    member.methods = {"/etcdserverpb.KV/Range": responses}
    bench = Bench(member, SharedUsage(SharedLimits(unread_bytes_max=2_000_000)), ("POST",))
    others = [bench.connect() for _ in range(5)]
    for other in others:
        other.receive(post("/v3/kv/range", b"{}"), bench.now)
    assert 900_000 <= bench.usage.unread.total <= 4_000_000
    assert bench.usage.reads.waiting
    others[0].lose()
    while bench.queue or bench.usage.reads.waiting:
        bench.queue.step()
        bench.usage.reads.start_next()
    for other in others[1:]:
        assert value_text(other) == value
    assert bench.usage.unread.total == bench.usage.unread.users == 0


def value_text(connection: Http1Connection) -> bytes:
    body = b"".join(connection.out).partition(b"\r\n\r\n")[2]
    return base64.b64decode(json.loads(body)["kvs"][0]["value"])


def test_a_call_with_a_large_input_backlog_must_end_soon() -> None:
    """The server has stopped reading, so it cannot see that the client disconnects: see Wire._arm_http1."""
    member = Store()
    bench = Bench(member)
    bench.send(post("/v3/lock/lock", b'{"name":"YQ=="}'))
    assert bench.connection.phase == "call"
    while not bench.connection.full:
        bench.send(PUT * 10)
    assert bench.connection.phase == "behind"
