"""docs/reference/limits.md matches the code: its tables have the constants' values, and a test shows that each limit works.

Limits of one connection are tested in tests/plugins/frontend/etcd (test_flow.py, test_rules.py, test_spec.py, test_serving.py),
limits of a request in tests/kernel/member, and limits for all clients together here.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import replace

import pytest
from hpack.table import HeaderTable

from tests.kernel.member.plain import PlainMember, serve
from tests.plugins.frontend.etcd.peer import HELLO, Bench, EchoMember, data_of, message
from tests.plugins.frontend.etcd.peer import settings as settings_frame
from tests.servers import REPOSITORY
from trimaran.api import errors
from trimaran.api.messages import (
    DefragmentRequest,
    LeaseKeepAliveRequest,
    RangeRequest,
    SnapshotRequest,
    WatchCreateRequest,
    WatchRequest,
)
from trimaran.member import member
from trimaran.member.base import config
from trimaran.member.base.quota import FairQuota, Semaphore
from trimaran.member.base.steps import run
from trimaran.member.base.timers import CANCELLED_KEPT_MAX, Timers
from trimaran.member.parts import applier, peer_rpcs, proposals, reads
from trimaran.mvcc.store import SLICE_KEYS
from trimaran.runtime.access import passwords
from trimaran.runtime.links import peer, peers
from trimaran.runtime.storage.wrappers import NO_WRAPPERS
from trimaran_etcd import frontend, http1, http1_reader
from trimaran_etcd.context import OVERHEAD_BYTES, RESPONSE_DROPPED
from trimaran_etcd.gateway import mapping
from trimaran_etcd.gateway.call import DOCUMENTS_PER_TURN
from trimaran_etcd.gateway.exchange import PAGE_BODY_BYTES_MAX
from trimaran_etcd.gateway.slices import SLICE_BYTES
from trimaran_etcd.grpc import HEAVY_BYTES
from trimaran_etcd.h2.connection import HEAVY_KEPT_MAX, PING_STRIKES_MAX, Limits
from trimaran_etcd.h2.shared_limits import (
    PRIORITY_REQUESTS,
    RANGE_STREAMS_MAX,
    UNREPEATABLE_FACTOR,
    SharedLimits,
    SharedUsage,
)
from trimaran_etcd.h2.turns import SHORT_REQUEST_BYTES
from trimaran_etcd.options import EtcdOptions
from trimaran_h2 import frames as f
from trimaran_h2.frames import ErrorCode, frame
from trimaran_h2.headers import REMEMBERED_BYTES_MAX, REMEMBERED_MAX
from trimaran_server.pipeline import streams
from trimaran_server.services import auth as users
from trimaran_server.services import lease, maintenance, watch
from trimaran_server.services.auth import attempts, token_lookup
from trimaran_server.services.auth.token_revocation import _FEW_TOKENS, REVOKED_MAX
from trimaran_server.services.maintenance import snapshots
from trimaran_support import sockets

LIMITS, COMMON, OPTIONS = Limits(), SharedLimits(), EtcdOptions()
TOO_MANY = (8, "etcdserver: too many requests")
LATER, CHAT, BIG = "/test.Echo/Later", "/test.Echo/Chat", "/test.Echo/Big"

#: {first cell of a row: all numbers in its first two cells, in order}.
ROWS: dict[str, list[float]] = {
    "connections": [OPTIONS.connections_max, frontend.FILES_RESERVED],
    "open calls": [COMMON.open_streams_max, HEAVY_BYTES],
    "bytes of incomplete requests": [COMMON.held_bytes_max],
    "bytes of unread responses": [COMMON.unread_bytes_max],
    "bytes of unread responses, if the call cannot be repeated later": [UNREPEATABLE_FACTOR],
    f"postponed read requests of more than {SHORT_REQUEST_BYTES:,} bytes": [COMMON.held_bytes_max],
    "RangeStreams in progress": [RANGE_STREAMS_MAX],
    "time that an incomplete request or unread response may stall while others need its memory": [COMMON.stalled_after],
    "watches": [member.WATCHES_MAX, watch.UNIT_BYTES],
    "unanswered keepalives": [member.RENEWALS_ALL_MAX],
    "watch requests and keepalives that wait for an authorizer or a rate limit": [
        streams.WAITING_BYTES_ALL_MAX,
        streams.WAITING_BYTES_MAX,
    ],
    "writes that wait for the log": [proposals.PROPOSALS_MAX, proposals.PROPOSAL_BYTES_MAX],
    "linearizable reads that wait for the quorum": [reads.READS_MAX],
    f"Ranges of more than {SLICE_KEYS:,} keys in progress": [member.LONG_READS_MAX],
    "sign-ins in progress": [users.SIGN_INS_MAX],
    "sign-ins of one user, or from one address, that wait after failures": [attempts.WAITING_MAX],
    f"passwords that wait for one of the {passwords.THREADS} threads that check them, not counting abandoned logins": [
        passwords.WAITING_MAX
    ],
    "users and addresses whose failed sign-ins are remembered": [attempts.REMEMBERED_MAX],
    "snapshots being read, and defragmentations": [snapshots.SNAPSHOTS_MAX, maintenance.DEFRAGMENTS_MAX],
    "state: keys and leases": [config.QUOTA_BYTES],
    "messages that wait for one member": [peer.QUEUE_MESSAGES_MAX],
    "committed entries that wait while a slow entry is applied": [
        applier.BACKLOG_ENTRIES_MAX,
        applier.BACKLOG_BYTES_MAX,
    ],
    "lookups of unknown `simple` tokens at other members": [token_lookup.BATCH_BYTES / 1024],
    "unanswered peer RPCs": [peer_rpcs.CALLS_MAX],
    "peer RPCs and responses for a member that cannot be reached": [peer_rpcs.HELD_MAX],
    "a message between members": [peers.MESSAGE_BYTES_MAX],
    "handshakes in progress on a peer port": [sockets.HALF_OPEN_MAX, peers.HANDSHAKE_S],
    "[revoked tokens](../console.md#security) that a member remembers": [REVOKED_MAX],
    "revoked `jwt` and `oidc` tokens, which are kept until five minutes after they expire": [
        REVOKED_MAX,
        2 * REVOKED_MAX,
        _FEW_TOKENS,
    ],
    "one request": [config.MAX_REQUEST_BYTES],
    "one message, also after decompression": [config.MAX_REQUEST_BYTES + OVERHEAD_BYTES],
    "operations of a transaction": [config.MAX_TXN_OPS],
    "window of a stream, and of the connection": [LIMITS.stream_window_bytes, LIMITS.connection_window_bytes],
    "requests that wait behind unread responses": [LIMITS.deferred_requests_max],
    "bytes buffered for sending": [LIMITS.out_bytes_max],
    "responses of one stream": [LIMITS.outbox_high_bytes],
    "unread responses to watch requests, and unanswered keepalives, of one stream": [
        watch.CONTROLS_HELD_MAX,
        lease.RENEWALS_MAX,
    ],
    "a frame": [f.FRAME_BYTES_DEFAULT],
    "a header block": [LIMITS.header_block_bytes_max, LIMITS.header_frames_max],
    "a decoded header list": [LIMITS.header_list_bytes_max],
    "header table": [HeaderTable.DEFAULT_SIZE],
    "remembered header lists": [REMEMBERED_MAX, REMEMBERED_BYTES_MAX],
    "control frames, such as PING and SETTINGS": [LIMITS.control_frames_burst, LIMITS.control_frames_per_s],
    "resets by the client, or caused by it": [LIMITS.resets_burst, LIMITS.resets_per_s],
    "pings without a call, or closer than 5 s": [PING_STRIKES_MAX],
    "handshake, preface, a header block, an HTTP/1.1 request": [OPTIONS.handshake_timeout],
    "a client that reads none of its pending responses": [OPTIONS.write_timeout],
    "an HTTP/1.1 request line and headers": [http1_reader.HEAD_BYTES_MAX],
    "the body of a JSON request": [(config.MAX_REQUEST_BYTES + OVERHEAD_BYTES) * 4 // 3 + 64 * 1024],
    "the body of a request for a page": [PAGE_BODY_BYTES_MAX],
    "values in a JSON request": [mapping.VALUES_MAX, mapping.DEPTH_MAX],
    "receiving the body of a JSON request": [OPTIONS.http_body_timeout],
    "an HTTP/1.1 connection without a request": [OPTIONS.http_idle_timeout],
    "HTTP/1.1 requests sent before the last one is complete": [http1.BACKLOG_BYTES_MAX],
    "HTTP work in one turn of the loop": [
        http1.EVENTS_PER_TURN,
        http1_reader.PARSED_BYTES_MAX,
        DOCUMENTS_PER_TURN,
        SLICE_BYTES,
    ],
}
#: Rows whose name is in both tables.
SECOND: dict[str, list[float]] = {
    "open calls": [OPTIONS.max_concurrent_streams],
    "bytes of incomplete requests": [LIMITS.held_soft_bytes, LIMITS.held_hard_bytes],
}


def test_the_documented_limits_match_the_code() -> None:
    text = (REPOSITORY / "docs" / "reference" / "limits.md").read_text().partition("## A nearly full disk")[0]
    rows = [[cell.strip() for cell in line.strip("|").split("|")] for line in text.splitlines() if line[:1] == "|"]
    found: dict[str, list[list[float]]] = {}
    for row in rows:
        if (
            len(row) == 4
            and not {row[0], row[1]} & {"what", "---", "load"}
            and row[0] != "TLS"
            and row[2:] != [row[3]] * 2
        ):
            limit = row[1].replace("HTTP/1.1", "").replace("of 16 KiB", "")
            numbers = [float(number.replace(",", "")) for number in re.findall(r"\d[\d,]*", limit)]
            found.setdefault(row[0], []).append(numbers)
    found = {name: numbers for name, numbers in found.items() if not name.startswith(("a normal client", "load"))}
    expected = {name: [list(map(float, numbers))] for name, numbers in ROWS.items()}
    for name, numbers in SECOND.items():
        expected[name].append(list(map(float, numbers)))
    measured = {name for name in found if re.match(r"\d|a normal", name)}
    assert {name: numbers for name, numbers in found.items() if name not in measured} == expected
    assert f"the {PRIORITY_REQUESTS} oldest" in text
    assert f"{OVERHEAD_BYTES:,} more" in text


# ---- the fair share of each client


def test_a_full_quota_refuses_clients_above_an_equal_share() -> None:
    share = FairQuota(100)
    share.change(0, 80)
    assert not share.refuses(80, 20)
    assert share.refuses(80, 21)
    share.change(0, 30)
    assert share.refuses(80, 1)
    assert not share.refuses(30, 20)
    assert not share.refuses(0, 33)  # a third user may use a third
    assert share.refuses(0, 34)
    share.change(80, 0)
    share.change(30, 0)
    assert (share.total, share.users) == (0, 0)
    assert not share.refuses(0, 1000)


def test_slots_are_granted_in_order_and_a_cancelled_wait_takes_none() -> None:
    slots, order = Semaphore(1), []

    def work(name: str):  # type: ignore[no-untyped-def]
        yield from slots.take()
        order.append(name)

    first, second, third = run(work("first")), run(work("second")), run(work("third"))
    assert (order, slots.full, first.done) == (["first"], True, True)
    second.cancel()
    slots.give_back()
    assert order == ["first", "third"]
    assert third.done
    slots.give_back()
    assert not slots.full


def test_cancelled_timers_leave_nothing_behind() -> None:
    timers = Timers(0.0)
    rung: list[int] = []
    timers.call_after(5.0, lambda: rung.append(1))
    for _ in range(10_000):
        timers.call_after(600.0, lambda: rung.append(2)).cancel()
    assert len(timers) <= 2 * CANCELLED_KEPT_MAX + 2
    timers.run(10.0)
    timers.run(1000.0)
    assert (rung, len(timers)) == ([1], 0)


# ---- all connections together


def benches(count: int, common: SharedLimits, limits: Limits | None = None, hello: bytes = HELLO) -> list[Bench]:
    usage = SharedUsage(common)
    return [Bench(limits, EchoMember(), hello, usage) for _ in range(count)]


def test_streams_past_the_share_are_refused_and_others_are_not() -> None:
    greedy, modest = benches(2, SharedLimits(open_streams_max=10))
    greedy.send(b"".join(greedy.peer.request(n, path=LATER) for n in range(1, 41, 2)))
    assert len(greedy.connection.streams) == 20  # all requests of one chunk are accepted
    refused = greedy.send(greedy.peer.request(41))
    assert [each.code for each in refused] == [ErrorCode.REFUSED_STREAM]
    assert modest.status(modest.send(modest.peer.request(1))) == (0, "")
    for call in greedy.member.waiting:
        call.reply(b"")
    greedy.take()
    greedy.connection.count_streams()
    assert greedy.connection.usage.streams.total == 0


@pytest.mark.long
def test_long_headers_count_as_several_streams() -> None:
    [bench] = benches(1, SharedLimits(open_streams_max=100))
    for number in range(2 * HEAVY_KEPT_MAX):
        extra = {"token": f"{number:04d}" * 2500}  # 10,000 bytes, different each time
        block = bench.peer.block(LATER, **extra)
        bench.send(
            frame(f.HEADERS, 0, 2 * number + 1, block[:9000]) + frame(f.CONTINUATION, 4, 2 * number + 1, block[9000:])
        )
    assert len(bench.connection.streams) <= 100 // (1 + 10_000 // HEAVY_BYTES) + 1
    bench.connection.lose_streams()
    assert bench.connection.usage.streams.total == 0


def test_closed_streams_with_long_headers_are_not_counted_while_another_stays_open() -> None:
    [bench] = benches(1, SharedLimits())
    bench.send(bench.peer.request(1, path=LATER))
    for stream_id in range(3, 23, 2):
        bench.send(frame(f.HEADERS, 4, stream_id, bench.peer.block(LATER, token=f"{stream_id:04d}" * 2500)))
    assert bench.connection.usage.streams.total > 11
    bench.send(b"".join(frame(f.RST_STREAM, 0, stream_id, bytes(4)) for stream_id in range(3, 23, 2)))
    assert bench.connection.usage.streams.total == 1


def test_cancelled_requests_leave_the_queue_of_deferred_ones() -> None:
    [bench] = benches(1, SharedLimits())
    connection = bench.connection
    connection.limits = replace(connection.limits, deferred_requests_max=2)
    connection.wait(UNREPEATABLE_FACTOR * connection.usage.unread.limit)  # its client does not read
    for stream_id in (1, 3, 5):
        assert not bench.send(bench.peer.request(stream_id) + frame(f.RST_STREAM, 0, stream_id, bytes(4)))


def test_incomplete_requests_past_the_share_fail_and_others_do_not() -> None:
    greedy, modest = benches(2, SharedLimits(held_bytes_max=1000))
    part = message(bytes(5000))[:300]
    for stream_id in (1, 3, 5):
        greedy.send(greedy.peer.headers(stream_id) + frame(f.DATA, 0, stream_id, part))
    responses = greedy.send(greedy.peer.headers(7) + frame(f.DATA, 0, 7, part))
    assert greedy.status(responses) == TOO_MANY
    modest.send(modest.peer.headers(1) + frame(f.DATA, 0, 1, message(bytes(400))[:300]))
    assert modest.status(modest.send(frame(f.DATA, 1, 1, bytes(105)))) == (0, "")


def test_many_large_requests_are_received_in_turn() -> None:
    """Every request gets its response, though all together are much larger than the memory limit."""
    limits = Limits(stream_window_bytes=1000)
    crowd = benches(3 * PRIORITY_REQUESTS, SharedLimits(held_bytes_max=50_000), limits)
    body = message(bytes(5000))
    at = dict.fromkeys(crowd, 0)
    room = dict.fromkeys(crowd, 1000)
    answered = 0
    for bench in crowd:
        bench.send(bench.peer.headers(1))
    while at:
        moved = False
        for bench in list(at):
            size = min(room[bench], len(body) - at[bench])
            ends = at[bench] + size == len(body)
            reported = bench.send(frame(f.DATA, ends, 1, body[at[bench] : at[bench] + size])) if size else bench.take()
            moved |= size > 0
            room[bench] += sum(
                int.from_bytes(each.payload, "big")
                for each in reported
                if each.kind == f.WINDOW_UPDATE and each.stream_id
            )
            room[bench] -= size
            at[bench] += size
            assert bench.connection.usage.held.total <= 50_000
            if ends:
                assert data_of(reported, 1) == body
                answered += 1
                del at[bench]
        assert moved, "nobody was given window"
    assert answered == 3 * PRIORITY_REQUESTS


def test_a_stalled_request_is_ended_when_others_need_the_memory() -> None:
    slow, other = benches(2, SharedLimits(held_bytes_max=1000))
    usage = slow.connection.usage
    slow.send(slow.peer.headers(1) + frame(f.DATA, 0, 1, message(bytes(5000))[:900]))
    slow.clock.now = other.clock.now = slow.clock.now + 11
    responses = other.send(other.peer.headers(1) + frame(f.DATA, 0, 1, message(bytes(5000))[:600]))
    assert other.status(responses) == TOO_MANY
    assert usage.needs_eviction
    usage.evict_stalled(other.clock.now)
    assert slow.status(slow.take()) == TOO_MANY
    assert usage.held.total == 0
    other.send(other.peer.headers(3) + frame(f.DATA, 0, 3, message(bytes(5000))[:600]))
    assert other.connection.held_bytes == 600


def test_unread_responses_past_the_share_fail_but_a_single_one_does_not() -> None:
    closed = HELLO[: len(f.PREFACE)] + settings_frame(initial_window_size=0)
    greedy, modest, alone = benches(3, SharedLimits(unread_bytes_max=10_000), hello=closed)
    assert greedy.status(greedy.send(greedy.peer.request(1, b"50000", BIG)) + greedy.take_rest(1)) == (0, "")
    greedy.send(greedy.peer.request(3, b"9000", BIG))
    for bench in (Bench(hello=closed, usage=greedy.connection.usage) for _ in range(2)):
        bench.send(bench.peer.request(1, b"%d" % (UNREPEATABLE_FACTOR * 10_000), BIG))
    responses = modest.send(modest.peer.request(1, b"9000", BIG))
    assert modest.status(responses) == (RESPONSE_DROPPED.code, RESPONSE_DROPPED.text)
    assert alone.send(alone.peer.request(1, b"2000", BIG))[0].kind == f.HEADERS
    assert alone.connection.pending_bytes == 2005


def test_a_client_that_does_not_read_is_disconnected_when_others_need_the_memory() -> None:
    closed = HELLO[: len(f.PREFACE)] + settings_frame(initial_window_size=0)
    deaf, other = benches(2, SharedLimits(unread_bytes_max=10_000), hello=closed)
    usage = deaf.connection.usage
    deaf.send(
        deaf.peer.request(1, b"99000", BIG) + f.window_update_frame(1, 2**20)
    )  # more than the connection's window
    deaf.clock.now = other.clock.now = deaf.clock.now + 11
    other.send(other.peer.request(1, b"9000", BIG))
    assert usage.needs_eviction
    usage.evict_stalled(other.clock.now)
    assert deaf.take()[-1].code is ErrorCode.ENHANCE_YOUR_CALM
    assert other.connection.pending_bytes == 9005


def test_a_request_deferred_behind_unread_responses_is_buffered_and_counted() -> None:
    closed = HELLO[: len(f.PREFACE)] + settings_frame(initial_window_size=0)
    [bench] = benches(1, SharedLimits(unread_bytes_max=200), hello=closed)
    for stream_id in (1, 3):
        bench.send(bench.peer.request(stream_id, b"1000", BIG))
    bench.send(bench.peer.request(5, b"7" * 500, LATER))
    assert bench.connection.held_bytes == 500
    bench.send(f.reset_frame(1, ErrorCode.CANCEL))
    assert (bench.connection.held_bytes, len(bench.member.waiting)) == (0, 1)


def test_queued_short_messages_cost_little_more_than_their_bytes() -> None:
    closed = HELLO[: len(f.PREFACE)] + settings_frame(initial_window_size=0)
    bench = Bench(hello=closed)
    bench.send(bench.peer.request(1, b"10000", "/test.Echo/Count"))
    outbox = bench.connection.streams[1].outbox
    assert outbox is not None
    assert len(outbox) <= bench.connection.pending_bytes // f.FRAME_BYTES_DEFAULT + 1
    bench.send(f.window_update_frame(1, 2**20))
    reported = bench.send(f.window_update_frame(0, 2**20))
    assert bench.connection.pending_bytes == 0
    assert reported


def test_cached_headers_are_bounded_by_their_bytes() -> None:
    bench = Bench()
    for number in range(300):
        block = (
            b"\x83\x86\x44\x10/test.Echo/Unary\x0f\x10\x10application/grpc\x00\x01x\x7f\xe9\x06"
            + b"%05d" % number * 200
        )
        bench.send(
            frame(f.HEADERS, f.END_HEADERS, 2 * number + 1, block) + frame(f.DATA, 1, 2 * number + 1, message(b""))
        )
    decoder = bench.connection._decoder
    assert sum(map(len, decoder._blocks)) <= REMEMBERED_BYTES_MAX
    assert sum(len(value) for fields in decoder._heads for _, value in fields) <= REMEMBERED_BYTES_MAX


# ---- the member


def create(key: bytes) -> bytes:
    return WatchRequest(create_request=WatchCreateRequest(key=key)).SerializeToString()


def test_watches_past_the_share_are_refused_with_etcds_error() -> None:
    plain = PlainMember()
    plain.member.watches = FairQuota(5)
    greedy, handler = plain.stream(watch.PATH)
    for _ in range(7):
        handler.on_message(create(b"k"))
    responses = [(each.created, each.canceled, each.cancel_reason) for each in greedy.messages]
    assert responses == [(True, False, "")] * 5 + [(True, True, "etcdserver: too many requests")] * 2
    modest, other = plain.stream(watch.PATH)
    other.on_message(create(b"k"))
    assert [each.canceled for each in modest.messages] == [False]
    greedy.cancel()
    assert (plain.member.watches.total, plain.member.watches.users) == (1, 1)
    modest.cancel()
    assert (plain.member.watches.total, plain.member.watches.users) == (0, 0)


def test_a_watch_with_a_long_key_counts_as_several() -> None:
    plain = PlainMember()
    call, handler = plain.stream(watch.PATH)
    handler.on_message(create(b"k" * 10 * watch.UNIT_BYTES))
    assert plain.member.watches.total == 11
    cancel = WatchRequest()
    cancel.cancel_request.watch_id = call.messages[0].watch_id
    handler.on_message(cancel.SerializeToString())
    assert plain.member.watches.total == 0


@pytest.mark.parametrize("how", ["share", "stream"])
def test_pending_keepalives_are_bounded(how: str, monkeypatch: pytest.MonkeyPatch) -> None:
    plain = PlainMember()
    if how == "share":
        plain.member.renewals = FairQuota(3)
    else:
        monkeypatch.setattr(lease, "RENEWALS_MAX", 3)
    call, handler = plain.stream("/etcdserverpb.Lease/LeaseKeepAlive")
    call.room = 0
    for number in range(6):
        handler.on_message(LeaseKeepAliveRequest(ID=number + 1).SerializeToString())
    assert call.status == TOO_MANY
    assert plain.member.renewals.total == 0


def test_long_reads_take_turns_and_short_ones_do_not_wait() -> None:
    plain = PlainMember()
    plain.member.long_reads = Semaphore(1)
    for number in range(SLICE_KEYS + 500):
        plain.start("/etcdserverpb.KV/Put", _put(b"k%06d" % number))
    plain.settle()
    everything = RangeRequest(key=b"k", range_end=b"l")
    calls = [plain.start("/etcdserverpb.KV/Range", everything) for _ in range(5)]
    assert plain.member.long_reads.full
    short = plain.start("/etcdserverpb.KV/Range", RangeRequest(key=b"k", range_end=b"k000005"))
    assert len(short.answer.kvs) == 5
    plain.settle()
    assert [len(call.answer.kvs) for call in calls] == [SLICE_KEYS + 500] * 5
    assert not plain.member.long_reads.full


def test_a_queued_long_read_may_be_cancelled() -> None:
    plain = PlainMember()
    plain.member.long_reads = Semaphore(1)
    for number in range(SLICE_KEYS + 1):
        plain.start("/etcdserverpb.KV/Put", _put(b"k%06d" % number))
    plain.settle()
    everything = RangeRequest(key=b"k", range_end=b"l")
    first, waiting, last = (plain.start("/etcdserverpb.KV/Range", everything) for _ in range(3))
    waiting.cancel()
    plain.settle()
    assert (len(first.answer.kvs), waiting.status, len(last.answer.kvs)) == (SLICE_KEYS + 1, None, SLICE_KEYS + 1)
    assert not plain.member.long_reads.full


def _put(key: bytes):  # type: ignore[no-untyped-def]
    from trimaran.api.messages import PutRequest

    return PutRequest(key=key, value=b"v")


class SlowPort:
    """A store port whose work ends only when the test says so."""

    wrappers = NO_WRAPPERS

    def __init__(self) -> None:
        self.asked: list[Callable[..., None]] = []

    def defragment(self, done: Callable[[Exception | None], None]) -> None:
        self.asked.append(done)

    def spool(self, write, done: Callable[..., None]) -> None:
        self.asked.append(done)


@pytest.mark.parametrize(
    ("name", "request_type", "limit"),
    [
        ("Snapshot", SnapshotRequest, snapshots.SNAPSHOTS_MAX),
        ("Defragment", DefragmentRequest, maintenance.DEFRAGMENTS_MAX),
    ],
)
def test_long_work_on_the_store_is_bounded(name: str, request_type: Callable[[], object], limit: int) -> None:
    plain, port = PlainMember(), SlowPort()
    serve(plain, port=port)
    path = maintenance.SERVICE + name
    calls = [plain.start(path, request_type()) for _ in range(limit)]
    assert plain.start(path, request_type()).status == TOO_MANY
    port.asked[0](OSError("full"))
    assert calls[0].status is not None
    plain.start(path, request_type())
    assert len(port.asked) == limit + 1


def test_proposals_are_bounded_by_number_and_by_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    plain = PlainMember()
    plain.disk = False
    monkeypatch.setattr(proposals, "PROPOSALS_MAX", 3)
    calls = [plain.start("/etcdserverpb.KV/Put", _put(b"k")) for _ in range(4)]
    assert [call.status for call in calls] == [None, None, None, TOO_MANY]
    monkeypatch.setattr(proposals, "PROPOSALS_MAX", 1000)
    monkeypatch.setattr(proposals, "PROPOSAL_BYTES_MAX", 10)
    assert plain.start("/etcdserverpb.KV/Put", _put(b"k")).status == TOO_MANY
    assert errors.RequestTooManyRequests().text == TOO_MANY[1]


def test_a_large_change_counts_as_several() -> None:
    plain = PlainMember()
    before = plain.member.unsaved
    for size in (10, 10 * member.CHANGE_BYTES):
        request = _put(b"k")
        request.value = bytes(size)
        plain.start("/etcdserverpb.KV/Put", request)
    plain.member.pump()
    write = plain.member.take_log_write()
    assert write is not None
    plain.member.log_written(write)
    plain.member.pump()
    assert plain.member.unsaved - before >= 12
