"""A call ends at its timeout, whichever task reads the connection and however many calls run; its stream is reset."""

from __future__ import annotations

from time import monotonic

import anyio
import pytest

import trimaran
from tests.lib.client.ends import SOON_S
from tests.lib.client.scripted import Gone, Peer, serving
from trimaran.api import errors
from trimaran.api import messages as pb
from trimaran_client.remote.deadlines import Deadlines
from trimaran_h2 import frames as f

pytestmark = pytest.mark.anyio

RESPONSE = pb.RangeResponse(header=pb.ResponseHeader(revision=1)).SerializeToString()


class Resets:
    """A server that serves a number of requests, then is silent, and records the streams that the client resets."""

    def __init__(self, responses: int) -> None:
        self.responses = responses
        self.streams: list[int] = []
        self.told = anyio.Event()

    async def __call__(self, peer: Peer) -> None:
        await peer.greet()
        try:
            for _ in range(self.responses):
                stream_id, _ = await peer.whole_request()
                await peer.say(peer.response(stream_id, RESPONSE))
            while True:
                _, stream_id, _ = await peer.next(f.RST_STREAM)
                self.streams.append(stream_id)
                self.told.set()
        except Gone:
            return


async def test_call_that_reads_the_socket_itself_times_out() -> None:
    """After some calls made one at a time, the waiting call reads the connection itself: no other task does."""
    script = Resets(responses=3)
    with anyio.fail_after(SOON_S):
        async with serving(script) as url, trimaran.connect(url, timeout_s=None) as client:
            for _ in range(3):
                assert await client.get("k") is None
            with pytest.raises(errors.DeadlineExceeded, match=r"longer than 0\.05 s"):
                await client.using(timeout_s=0.05).get("k")
            await script.told.wait()
            assert script.streams == [7]


async def test_only_expired_calls_time_out() -> None:
    script = Resets(responses=0)
    ended: list[float] = []
    with anyio.fail_after(SOON_S):
        async with serving(script) as url, trimaran.connect(url, timeout_s=None) as client:

            async def get(timeout_s: float) -> None:
                due = monotonic() + timeout_s
                with pytest.raises(errors.DeadlineExceeded):
                    await client.using(timeout_s=timeout_s).get("k")
                assert monotonic() >= due, "another call's deadline ended this one"  # a slow machine only adds time
                ended.append(timeout_s)

            async with anyio.create_task_group() as tasks:
                tasks.start_soon(client.get, "k")
                tasks.start_soon(get, 10 * SOON_S)
                async with anyio.create_task_group() as bounded:
                    for timeout_s in (0.3, 0.05, 0.2, 0.1):
                        bounded.start_soon(get, timeout_s)
                tasks.cancel_scope.cancel()
    assert sorted(ended) == [0.05, 0.1, 0.2, 0.3]


async def test_connection_stays_usable_after_a_timeout() -> None:
    """The reading task is woken as if the socket were to be closed, but the socket stays open."""

    async def script(peer: Peer) -> None:
        await peer.greet()
        try:
            while True:
                stream_id, request = await peer.whole_request()
                if b"ignored" not in request:  # by key, not by position: the deadline may pass before it is sent
                    await peer.say(peer.response(stream_id, RESPONSE))
        except Gone:
            return

    with anyio.fail_after(SOON_S):
        async with serving(script) as url, trimaran.connect(url, timeout_s=None) as client:
            with pytest.raises(errors.DeadlineExceeded):
                await client.using(timeout_s=0.05).get("ignored")
            for _ in range(3):
                assert await client.get("k") is None


class Call:
    def __init__(self, deadlines: Deadlines) -> None:
        self.deadlines = deadlines
        self.expired = anyio.Event()

    def expire(self) -> None:
        self.deadlines.remove(self)
        self.expired.set()


async def test_earlier_deadline_added_later_is_not_missed() -> None:
    deadlines = Deadlines()
    far, removed, near = Call(deadlines), Call(deadlines), Call(deadlines)
    with anyio.fail_after(SOON_S):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(deadlines.run)
            deadlines.add(far, monotonic() + 10 * SOON_S)
            deadlines.add(removed, monotonic())
            deadlines.remove(removed)
            await anyio.wait_all_tasks_blocked()
            deadlines.add(near, monotonic() + 0.01)
            await near.expired.wait()
            tasks.cancel_scope.cancel()
    assert not far.expired.is_set()
    assert not removed.expired.is_set()
