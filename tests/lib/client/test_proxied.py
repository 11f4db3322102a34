"""Watches through a server that chooses the watch ids and ends streams as etcd's grpc-proxy and other proxies do."""

from __future__ import annotations

from collections.abc import Callable

import anyio
import pytest

import trimaran
from tests.lib.client.ends import SOON_S
from tests.lib.client.scripted import Peer, serving
from tests.lib.client.watch_server import Numbering
from trimaran.api import messages as pb
from trimaran.api.errors import ApiError, NoSpace, PermissionDenied, StatusCode
from trimaran_client import WatchCompacted
from trimaran_h2 import frames as f
from trimaran_h2.frames import ErrorCode, frame, reset_frame

pytestmark = pytest.mark.anyio

Ending = Callable[[Peer, int], bytes]


def _after_headers(ending: Ending) -> Ending:
    return lambda peer, stream_id: peer.headers(stream_id) + ending(peer, stream_id)


#: How a proxy ends a stream when its backend is gone, or the stream was idle.
ENDINGS: dict[str, Ending] = {
    "reset": lambda peer, stream_id: reset_frame(stream_id, ErrorCode.INTERNAL_ERROR),
    "reset without an error": lambda peer, stream_id: reset_frame(stream_id, ErrorCode.NO_ERROR),
    "no status": lambda peer, stream_id: frame(f.DATA, f.END_STREAM, stream_id),
    "internal": lambda peer, stream_id: peer.trailers(
        stream_id, StatusCode.INTERNAL, "stream terminated by RST_STREAM"
    ),
    "unavailable": lambda peer, stream_id: peer.trailers(stream_id, StatusCode.UNAVAILABLE, "upstream went away"),
}
#: The same for a call without a response yet; and how etcd ends a call that it has applied anyway.
DONE_OR_NOT: dict[str, Ending] = {
    "bad gateway": lambda peer, stream_id: peer.headers(stream_id, ((b":status", b"502"),), end=True),
    "no space": lambda peer, stream_id: peer.headers(stream_id) + peer.trailers(stream_id, 8, NoSpace.text),
    "too many pings": lambda peer, stream_id: (
        f.goaway_frame(stream_id, ErrorCode.ENHANCE_YOUR_CALM, b"too_many_pings")
        + reset_frame(stream_id, ErrorCode.INTERNAL_ERROR)
    ),
} | {name: _after_headers(ending) for name, ending in ENDINGS.items()}


@pytest.mark.parametrize("first_id", [0, 1])
async def test_each_watch_gets_its_own_events_whichever_side_assigns_ids(first_id: int) -> None:
    """Also after a reconnect, when all watches are created again concurrently."""
    server = Numbering(first_id)
    names = ["a", "b", "c", "d"]
    async with serving(server.serve) as url, trimaran.connect(url) as client:
        with anyio.fail_after(SOON_S):
            async with (
                client.watch("a") as a,
                client.watch("b") as b,
                client.watch("c") as c,
                client.watch("d") as d,
            ):
                watches = [a, b, c, d]
                await server.put_all(2)
                assert [(await anext(watch)).kv.name for watch in watches] == names
                await server.hang_up()
                await server.until_begun(len(names))
                await server.put_all(3)
                events = [await anext(watch) for watch in watches]
    assert [(event.kv.name, event.revision) for event in events] == [(name, 3) for name in names]


async def test_watch_is_cancelled_by_the_id_that_the_server_gave_it() -> None:
    server = Numbering(7)
    async with serving(server.serve) as url, trimaran.connect(url) as client, client.watch("kept"):
        with anyio.fail_after(SOON_S):
            async with client.watch("left"):
                pass
            while not server.cancelled:
                await server.news.wait()
    assert server.keys[server.cancelled[0]] == b"left"


async def test_watch_ended_by_the_server_is_still_cancelled() -> None:
    """etcd's grpc-proxy frees the watch only then; otherwise later watches of the same keys would get no events."""
    server = Numbering(7)
    async with serving(server.serve) as url, trimaran.connect(url) as client, client.watch("kept"):
        with anyio.fail_after(SOON_S):
            async with client.watch("ended") as watch:
                await server.say(pb.WatchResponse(watch_id=8, canceled=True, compact_revision=5))
                with pytest.raises(WatchCompacted):
                    await anext(watch)
                while not server.cancelled:
                    await server.news.wait()
    assert server.cancelled == [8]


async def test_watch_abandoned_before_confirmation_is_cancelled_once_it_has_an_id() -> None:
    server = Numbering(7)
    response = server.create
    asked, given_up = anyio.Event(), anyio.Event()

    async def respond_late(key: bytes) -> None:
        if key == b"left":
            asked.set()
            await given_up.wait()
        await response(key)

    server.create = respond_late  # type: ignore[method-assign]
    async with serving(server.serve) as url, trimaran.connect(url) as client, client.watch("kept"):
        with anyio.fail_after(SOON_S):
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(client.watch("left").__aenter__)
                await asked.wait()
                tasks.cancel_scope.cancel()
            given_up.set()
            while not server.cancelled:
                await server.news.wait()
    assert server.keys[server.cancelled[0]] == b"left"


@pytest.mark.parametrize("ending", ENDINGS.values(), ids=ENDINGS)
async def test_watch_resumes_after_a_proxy_ends_its_stream(ending: Ending) -> None:
    server = Numbering()
    async with serving(server.serve) as url, trimaran.connect(url) as client, client.watch("k") as watch:
        with anyio.fail_after(SOON_S):
            await server.put_all(2)
            assert (await anext(watch)).revision == 2
            assert server.peer is not None
            await server.end_stream(ending(server.peer, server.stream_id))
            await server.until_begun(1)
            await server.put_all(3)
            assert (await anext(watch)).revision == 3
    assert server.streams == 2


@pytest.mark.parametrize(
    ("ending", "code"),
    [
        (lambda peer, stream_id: reset_frame(stream_id, ErrorCode.CANCEL), StatusCode.CANCELLED),
        (lambda peer, stream_id: peer.trailers(stream_id, 7, "not for you"), StatusCode.PERMISSION_DENIED),
    ],
    ids=["cancelled", "denied"],
)
async def test_watch_fails_on_an_error_that_a_new_stream_would_not_fix(ending: Ending, code: StatusCode) -> None:
    server = Numbering()
    async with serving(server.serve) as url, trimaran.connect(url) as client, client.watch("k") as watch:
        assert server.peer is not None
        await server.end_stream(ending(server.peer, server.stream_id))
        with anyio.fail_after(SOON_S), pytest.raises(ApiError) as caught:
            await anext(watch)
        assert caught.value.code is code


@pytest.mark.parametrize("ending", DONE_OR_NOT.values(), ids=DONE_OR_NOT)
async def test_write_that_may_have_been_applied_is_sent_once(ending: Ending) -> None:
    sent = 0

    async def script(peer: Peer) -> None:
        nonlocal sent
        await peer.greet()
        while True:
            stream_id, _ = await peer.whole_request()
            sent += 1
            await peer.say(ending(peer, stream_id))

    async with serving(script) as url, trimaran.connect(url) as client:
        with anyio.fail_after(SOON_S), pytest.raises(ApiError) as caught:
            await client.put("k", b"v")
    assert not caught.value.retry_safe
    assert sent == 1


async def test_watch_rejected_for_an_expired_token_logs_in_again() -> None:
    """etcd 3.5.0 to 3.5.5, and 3.4.18 to 3.4.21, report an old token as "permission denied"."""
    server = Numbering()
    async with serving(server.serve) as url, trimaran.connect(url, user="ada", password="p") as client:
        with anyio.fail_after(SOON_S):
            async with client.watch("a") as first:
                assert server.tokens == 1
                server.signed_out = True
                client._caller.tokens._given_at = 0.0
                async with client.watch("b") as second:
                    assert server.tokens == 2
                    await server.until_begun(2)
                    await server.put_all(2)
                    assert [(await anext(watch)).kv.name for watch in (first, second)] == ["a", "b"]


async def test_denied_watch_is_retried_once_unless_the_token_is_fresh() -> None:
    server = Numbering()
    async with serving(server.serve) as url, trimaran.connect(url, user="ada", password="p") as client:
        with anyio.fail_after(SOON_S):
            async with client.watch("a"):
                for given_at, tokens in ((float("inf"), 1), (0.0, 2)):
                    client._caller.tokens._given_at = given_at
                    with pytest.raises(PermissionDenied):
                        await client.watch("forbidden").__aenter__()
                    assert server.tokens == tokens
    assert len(set(server.asked_ids)) == len(server.asked_ids), "a refusal ends the watch that has the id"
    assert 0 not in server.asked_ids


async def test_lease_renewal_is_resent_after_a_proxy_ends_the_stream() -> None:
    asked = 0

    async def script(peer: Peer) -> None:
        nonlocal asked
        await peer.greet()
        while True:
            stream_id, _ = await peer.whole_request()
            asked += 1
            if asked == 1:
                await peer.say(reset_frame(stream_id, ErrorCode.INTERNAL_ERROR))
            else:
                response = pb.LeaseKeepAliveResponse(ID=7, TTL=60).SerializeToString()
                await peer.say(peer.response(stream_id, response))

    async with serving(script) as url, trimaran.connect(url) as client:
        with anyio.fail_after(SOON_S):
            assert await client.lease_renew(7) == 60
    assert asked == 2
