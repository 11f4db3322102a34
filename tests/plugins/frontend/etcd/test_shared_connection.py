"""A proxy sends many clients over one connection. One that is slow, or has stopped reading, affects only itself."""

from __future__ import annotations

import pytest

from tests.plugins.frontend.etcd.peer import Bench, EchoMember, data_of, message, settings
from tests.plugins.frontend.etcd.serving import connected, run, serving
from trimaran.api.call import Method
from trimaran.api.errors import StatusCode, from_status
from trimaran_etcd.h2.shared_limits import SharedLimits, SharedUsage
from trimaran_etcd.options import EtcdOptions
from trimaran_h2 import frames as f

#: Only a response of RANGE can be dropped and made again. BIG is like a write.
RANGE, BIG = "/etcdserverpb.KV/Range", "/test.Echo/Big"
LIMIT = 1_000_000
WINDOW = 65_535
PROXY = f.PREFACE + settings(initial_window_size=WINDOW) + f.window_update_frame(0, 2**30)
STALLED_S = SharedLimits().stalled_after + 1


class Reader(EchoMember):
    """Responds to a Range with `size` bytes."""

    def __init__(self):
        super().__init__()
        self.size = 0
        self.methods = {
            **self.methods,
            RANGE: Method(RANGE, False, False, lambda call, _: call.reply(bytes(self.size))),
        }


@pytest.fixture
def usage():
    return SharedUsage(SharedLimits(unread_bytes_max=LIMIT))


@pytest.fixture
def proxy(usage):
    return Bench(None, Reader(), PROXY, usage)


def ask(bench, stream_id, size, path=BIG):
    bench.member.size = size
    return bench.send(bench.peer.request(stream_id, b"%d" % size if path == BIG else b"", path))


def evict(bench):
    """Returns the streams that are reset, with their codes."""
    bench.connection.usage.evict_stalled(bench.clock.now)
    return {frame.stream_id: frame.code for frame in bench.take() if frame.kind == f.RST_STREAM}


@pytest.mark.parametrize("path", [RANGE, BIG])
@pytest.mark.parametrize("size", [10, 60_000])
@pytest.mark.parametrize("unread", [[20 * LIMIT], [LIMIT, LIMIT]], ids=["one", "two"])
def test_requests_pass_slow_readers(proxy, unread, size, path):
    for stream_id, unread_size in zip((1, 3), unread, strict=False):
        ask(proxy, stream_id, unread_size, RANGE)
    assert len(data_of(ask(proxy, 5, size, path), 5)) == len(message(bytes(size)))


def test_reads_that_pass_a_slow_reader_are_bounded(proxy, usage):
    ask(proxy, 1, LIMIT + WINDOW, RANGE)
    proxy.send(settings(initial_window_size=0))
    for count in range(2, 30):
        ask(proxy, 2 * count + 1, LIMIT // count - 5, RANGE)
    assert usage.reads.waiting
    assert usage.unread.total <= 3 * LIMIT + 2 * WINDOW


def test_only_the_stalled_stream_is_reset(proxy):
    ask(proxy, 1, LIMIT)
    ask(proxy, 3, LIMIT)
    proxy.clock.now += STALLED_S
    proxy.send(f.window_update_frame(1, WINDOW))
    assert evict(proxy) == {3: f.ErrorCode.INTERNAL_ERROR}  # the code after which clients resume a watch
    assert proxy.status(proxy.take_rest(1)) == (0, "")
    assert [values["method"] for event, values in proxy.member.fake_log.events if event == "call_stalled"] == [BIG]


@pytest.mark.parametrize("window_bytes", [0, 1])
def test_connection_outlasts_its_only_stalled_stream(proxy, usage, window_bytes):
    ask(proxy, 1, LIMIT)
    proxy.clock.now += STALLED_S
    proxy.send(f.window_update_frame(1, window_bytes) if window_bytes else b"")
    assert list(evict(proxy)) == [1]
    assert usage.unread.total == 0
    assert proxy.status(ask(proxy, 3, 10)) == (0, "")


def test_socket_that_has_just_filled_does_not_end_the_connection(proxy):
    ask(proxy, 1, LIMIT)
    proxy.clock.now += STALLED_S
    proxy.send(b"")
    proxy.connection.note_unsent(100)
    evict(proxy)
    assert not proxy.connection.failed


def test_stalled_stream_stays_while_its_memory_is_not_needed(proxy):
    ask(proxy, 1, LIMIT // 4)
    proxy.clock.now += STALLED_S
    assert evict(proxy) == {}


def test_streams_that_share_a_slow_link_have_not_stalled(usage):
    bench = Bench(None, Reader(), f.PREFACE + settings(initial_window_size=WINDOW), usage)
    for stream_id in (1, 3, 5, 7):
        ask(bench, stream_id, LIMIT)
    bench.clock.now += STALLED_S
    bench.send(f.window_update_frame(0, WINDOW))
    assert evict(bench) == {}
    assert not bench.connection.failed


def test_deferred_request_starts_when_another_connection_frees_the_memory(proxy, usage):
    ask(proxy, 1, 2 * WINDOW)
    other = Bench(None, Reader(), PROXY, usage)
    for stream_id in (1, 3):
        ask(other, stream_id, 5 * LIMIT)
    assert ask(proxy, 3, 10) == []
    other.connection.lose_streams()
    assert usage.needs_eviction
    usage.evict_stalled(proxy.clock.now)
    assert proxy.status(proxy.take()) == (0, "")
    assert not usage.needs_eviction


def test_deferred_request_displaces_stalled_streams_without_further_input():
    async def main():
        options = EtcdOptions(common=SharedLimits(unread_bytes_max=LIMIT, stalled_after=0.3))
        async with serving(EchoMember(), options=options) as frontend, connected(frontend, PROXY) as client:
            for stream_id in (1, 3):
                await client.send(client.peer.request(stream_id, b"%d" % (5 * LIMIT), BIG))
                await client.until(lambda frame, wanted=stream_id: frame.stream_id == wanted)
            await client.send(client.peer.request(5, b"10", BIG))
            assert (await client.end_of(5))["grpc-status"] == "0"

    run(main)


def test_window_that_has_just_filled_does_not_end_the_connection(usage):
    bench = Bench(None, Reader(), f.PREFACE + settings(initial_window_size=WINDOW), usage)
    for stream_id in (1, 3):
        ask(bench, stream_id, LIMIT)
        bench.send(f.window_update_frame(0, WINDOW))
    bench.clock.now += STALLED_S
    ask(bench, 5, LIMIT)
    ask(bench, 7, 10)  # waits for the connection's window, which stream 5 has used up
    evict(bench)
    assert not bench.connection.failed


def test_write_whose_response_is_dropped_is_not_safe_to_retry(usage):
    calls = []
    member = Reader()
    member.methods[BIG] = Method(BIG, False, False, lambda call, _: calls.append(call))
    bench = Bench(None, member, PROXY, usage)
    for stream_id in (1, 3, 5):
        ask(bench, stream_id, 0)
    for call in calls[:2]:
        call.reply(bytes(10 * LIMIT))
    bench.take()
    calls[2].reply(bytes(LIMIT))
    error = from_status(*bench.status(bench.take()))
    assert error.code is StatusCode.RESOURCE_EXHAUSTED
    assert not error.retry_safe
