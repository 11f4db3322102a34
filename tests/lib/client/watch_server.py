"""A watch server that chooses the watch ids and the order of its responses, as etcd's grpc-proxy does.

It stores nothing: the test decides which events a watch gets, and how its stream ends.
"""

from __future__ import annotations

from contextlib import suppress

import anyio

from tests.lib.client.scripted import Peer, data
from trimaran.api import messages as pb
from trimaran.api.errors import PermissionDenied
from trimaran_h2 import frames as f
from trimaran_h2.frames import FRAME_HEAD

_AUTHENTICATE = "/etcdserverpb.Auth/Authenticate"


class Numbering:
    """Numbers each stream's watches from `first_id`. If several wait for a response, the last one gets it first."""

    def __init__(self, first_id: int = 0) -> None:
        self.first_id = first_id
        self.keys: dict[int, bytes] = {}
        self.cancelled: list[int] = []
        self.asked_ids: list[int] = []
        #: Tokens given so far: "1", "2", ... Only the newest may watch; the key "forbidden" is always rejected.
        self.tokens = 0
        self.signed_out = False
        self.news = anyio.Event()
        self.peer: Peer | None = None
        self.stream_id = 0
        self.streams = 0
        self._next_id = first_id

    async def serve(self, peer: Peer) -> None:
        await peer.greet()
        self.peer = peer
        with suppress(anyio.ClosedResourceError):  # `hang_up`
            await self._serve(peer)

    async def _serve(self, peer: Peer) -> None:
        waiting: list[bytes] = []
        while True:
            word, flags, stream_id = FRAME_HEAD.unpack(await peer.read(9))
            payload = await peer.read(word >> 8)
            kind = word & 0xFF
            if kind == f.HEADERS:
                headers = dict(peer.decoder.decode(payload))
                if headers[":path"] == _AUTHENTICATE:
                    self.tokens += 1
                    await peer.say(
                        peer.response(stream_id, pb.AuthenticateResponse(token=f"{self.tokens}").SerializeToString())
                    )
                    continue
                self.signed_out = headers.get("token", "0") != f"{self.tokens}"
                self.stream_id, self._next_id = stream_id, self.first_id
                self.streams += 1
                await peer.say(peer.headers(stream_id))
            elif kind == f.DATA and stream_id == self.stream_id:
                for request in _requests(payload):
                    if request.HasField("create_request"):
                        waiting.append(request.create_request.key)
                        self.asked_ids.append(request.create_request.watch_id)
                    else:
                        self.cancelled.append(request.cancel_request.watch_id)
                        self._tell()
                await peer.say(f.ping_frame(bytes(8), ack=False))  # the acknowledgement follows all earlier frames
            elif kind == f.PING and flags & f.ACK:
                while waiting:
                    await self.create(waiting.pop())

    async def create(self, key: bytes) -> None:
        if self.signed_out or key == b"forbidden":
            await self._refuse()
            return
        watch_id, self._next_id = self._next_id, self._next_id + 1
        self.keys[watch_id] = key
        await self.say(pb.WatchResponse(header=pb.ResponseHeader(revision=1), watch_id=watch_id, created=True))
        self._tell()

    async def _refuse(self) -> None:
        """Reject the watch as etcd 3.5.0 to 3.5.5 does, which gives the same reason for every rejection."""
        reason = PermissionDenied().go_text
        await self.say(pb.WatchResponse(watch_id=self.asked_ids[-1], created=True, canceled=True, cancel_reason=reason))

    def _tell(self) -> None:
        self.news.set()
        self.news = anyio.Event()

    async def say(self, response: pb.WatchResponse) -> None:
        assert self.peer is not None
        await self.peer.say(data(self.stream_id, response.SerializeToString()))

    async def put_all(self, revision: int) -> None:
        """Send an event to each watch; its value is the key that is watched."""
        for watch_id, key in self.keys.items():
            event = pb.Event(
                kv=pb.KeyValue(key=key, value=key, mod_revision=revision, create_revision=revision, version=1)
            )
            await self.say(
                pb.WatchResponse(header=pb.ResponseHeader(revision=revision), watch_id=watch_id, events=[event])
            )

    async def hang_up(self) -> None:
        assert self.peer is not None
        self.keys.clear()
        await self.peer.stream.aclose()

    async def end_stream(self, frames: bytes) -> None:
        """End the stream; the connection stays open."""
        assert self.peer is not None
        self.keys.clear()
        await self.peer.say(frames)

    async def until_begun(self, count: int) -> None:
        while len(self.keys) < count:
            await self.news.wait()


def _requests(payload: bytes) -> list[pb.WatchRequest]:
    found = []
    while payload:
        stop = 5 + int.from_bytes(payload[1:5], "big")
        found.append(pb.WatchRequest.FromString(payload[5:stop]))
        payload = payload[stop:]
    return found
