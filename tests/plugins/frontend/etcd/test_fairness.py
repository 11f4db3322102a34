"""Busy connections and large uploads leave time and memory for the others."""

import socket
from contextlib import ExitStack

from tests.plugins.frontend.etcd.peer import Bench, EchoMember, message
from trimaran.api.call import Method
from trimaran_etcd.h2.shared_limits import SharedLimits, SharedUsage
from trimaran_etcd.poll import READ, Poll
from trimaran_h2 import frames as f

PUT = "/etcdserverpb.KV/Put"


class Connections:
    """Each is always readable, and takes its own time to serve."""

    def __init__(self, stack):
        self.now, self.served, self._stack = 0.0, [], stack
        self.poll = Poll(EchoMember(), round_s=10.0, clock=lambda: self.now)
        stack.callback(self.poll.close)

    def add(self, name, seconds):
        near, far = map(self._stack.enter_context, socket.socketpair())
        far.send(b"x")

        def on_readable(_self):
            self.now += seconds
            self.served.append(name)

        polled = type("Polled", (), {"used_s": 0.0, "on_readable": on_readable})()
        self.poll.watch(near, polled, 0, READ)

    def round(self):
        self.served = []
        self.poll._round()
        return self.served


def test_round_ends_on_time_and_a_light_connection_goes_first():
    with ExitStack() as stack:
        connections = Connections(stack)
        for number in range(9):
            connections.add(number, 4.0 + number / 10)
        rounds = [connections.round() for _ in range(7)]
        assert [len(each) for each in rounds] == [3] * 7
        assert {number for each in rounds[-3:] for number in each} == set(range(9))
        connections.add("light", 0.01)
        assert all("light" in connections.round() for _ in range(6))


def test_upload_gets_no_credit_while_large_writes_are_in_progress():
    member = EchoMember()
    member.methods[PUT] = Method(PUT, False, False, member.later)
    bench = Bench(member=member, usage=SharedUsage(SharedLimits(held_bytes_max=200_000)))
    body = message(bytes(60_000))

    def upload(stream_id, size):
        frames = bench.peer.headers(stream_id, PUT)
        for at in range(0, size, 15_000):
            frames += f.frame(f.DATA, f.END_STREAM * (at + 15_000 >= len(body)), stream_id, body[at : at + 15_000])
        return credited(bench.send(frames))

    def credited(frames):
        return {frame.stream_id for frame in frames if frame.kind == f.WINDOW_UPDATE}

    assert (upload(1, len(body)), upload(3, len(body)), upload(5, 45_000)) == ({1}, {3}, set())
    member.waiting[0].reply(b"")
    assert (credited(bench.take()), bench.connection.usage.writing_bytes) == ({5}, 60_000)
    bench.send(f.reset_frame(3, f.ErrorCode.CANCEL))
    assert bench.connection.usage.writing_bytes == 0
