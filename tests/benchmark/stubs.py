"""Bare grpcio with the same work as in libraries.py: the lowest cost that a client over grpcio can have.

The stubs are given bytes, made once, and decode nothing except the events of a watch, which they count.
"""

from __future__ import annotations

import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any

from tests.benchmark.work import FAMILY, KEY, LEASE_TTL_S, VALUE, Count, check, check_renewed, say


class Messages:
    """The same requests as bytes, made once."""

    def __init__(self) -> None:
        from trimaran.api import messages as pb

        self.pb = pb
        self.put = pb.PutRequest(key=KEY.encode(), value=VALUE).SerializeToString()
        self.get = pb.RangeRequest(key=KEY.encode()).SerializeToString()
        self.grant = pb.LeaseGrantRequest(TTL=LEASE_TTL_S).SerializeToString()
        family = FAMILY.encode()
        create = pb.WatchCreateRequest(key=family, range_end=family[:-1] + b"0")
        self.watch = pb.WatchRequest(create_request=create).SerializeToString()

    def renew(self, granted: bytes) -> bytes:
        return bytes(
            self.pb.LeaseKeepAliveRequest(ID=self.pb.LeaseGrantResponse.FromString(granted).ID).SerializeToString()
        )

    def check_renewed(self, answer: bytes) -> None:
        check_renewed(self.pb.LeaseKeepAliveResponse.FromString(answer).TTL)

    def events(self, answer: bytes) -> int:
        """The number of events in a response; every client has to decode at least these."""
        return len(self.pb.WatchResponse.FromString(answer).events)


class Grpcio:
    """Synchronous stubs, called by threads."""

    def __init__(self, channel: Any) -> None:
        self._messages = messages = Messages()
        self._put = channel.unary_unary("/etcdserverpb.KV/Put")
        self._get = channel.unary_unary("/etcdserverpb.KV/Range")
        self._watch = channel.stream_stream("/etcdserverpb.Watch/Watch")
        self._keep_alive = channel.stream_stream("/etcdserverpb.Lease/LeaseKeepAlive")
        self._renewal = messages.renew(channel.unary_unary("/etcdserverpb.Lease/LeaseGrant")(messages.grant))

    @classmethod
    @contextmanager
    def opened(cls, address: str) -> Iterator[Grpcio]:
        import grpc

        with grpc.insecure_channel(address) as channel:
            yield cls(channel)

    def put(self, requests: int) -> None:
        call, request = self._put, self._messages.put
        for _ in range(requests):
            call(request)

    def get(self, requests: int) -> None:
        call, request = self._get, self._messages.get
        for _ in range(requests):
            check(call(request))

    def renew(self, requests: int) -> None:
        for _ in range(requests):
            for response in self._keep_alive(iter([self._renewal])):
                self._messages.check_renewed(response)

    def watch(self, events: int) -> None:
        ended = threading.Event()

        def asked() -> Iterator[bytes]:
            yield self._messages.watch
            ended.wait()

        responses = self._watch(asked())
        next(responses)
        say({})
        count = Count(events)
        for response in responses:
            if count.add(self._messages.events(response)):
                break
        ended.set()
        responses.cancel()


class GrpcioFutures(Grpcio):
    """Synchronous stubs, called by one thread, which keeps one call running for each task."""

    def put(self, requests: int, tasks: int = 1) -> None:
        for _ in self._responses(self._put, self._messages.put, requests, tasks):
            pass

    def get(self, requests: int, tasks: int = 1) -> None:
        for response in self._responses(self._get, self._messages.get, requests, tasks):
            check(response)

    @staticmethod
    def _responses(call: Any, request: bytes, requests: int, tasks: int) -> Iterator[bytes]:
        under_way = [call.future(request) for _ in range(min(tasks, requests))]
        for n in range(requests):
            at = n % tasks
            yield under_way[at].result()
            if n + tasks < requests:
                under_way[at] = call.future(request)


class GrpcioAio:
    """The stubs of grpc.aio."""

    def __init__(self, channel: Any, messages: Messages, renewal: bytes) -> None:
        self._messages = messages
        self._put = channel.unary_unary("/etcdserverpb.KV/Put")
        self._get = channel.unary_unary("/etcdserverpb.KV/Range")
        self._watch = channel.stream_stream("/etcdserverpb.Watch/Watch")
        self._keep_alive = channel.stream_stream("/etcdserverpb.Lease/LeaseKeepAlive")
        self._renewal = renewal

    @classmethod
    @asynccontextmanager
    async def opened(cls, address: str) -> AsyncIterator[GrpcioAio]:
        import grpc.aio

        messages = Messages()
        async with grpc.aio.insecure_channel(address) as channel:
            granted = await channel.unary_unary("/etcdserverpb.Lease/LeaseGrant")(messages.grant)
            yield cls(channel, messages, messages.renew(granted))

    async def put(self, requests: int) -> None:
        call, request = self._put, self._messages.put
        for _ in range(requests):
            await call(request)

    async def get(self, requests: int) -> None:
        call, request = self._get, self._messages.get
        for _ in range(requests):
            check(await call(request))

    async def renew(self, requests: int) -> None:
        for _ in range(requests):
            call = self._keep_alive()
            await call.write(self._renewal)
            self._messages.check_renewed(await call.read())
            await call.done_writing()

    async def watch(self, events: int) -> None:
        call = self._watch()
        await call.write(self._messages.watch)
        await call.read()
        say({})
        count = Count(events)
        while not count.add(self._messages.events(await call.read())):
            pass
        call.cancel()
