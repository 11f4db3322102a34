"""gRPC calls for the auth tests that use real servers."""

from __future__ import annotations

import grpc
from google.protobuf.message import Message

from tests.servers import Server


def call(server: Server, method: str, request: Message, response_type: type[Message], token: str = "") -> Message:
    with grpc.insecure_channel(server.address) as channel:
        called = channel.unary_unary(
            f"/etcdserverpb.{method}",
            request_serializer=lambda message: message.SerializeToString(),
            response_deserializer=response_type.FromString,
        )
        response: Message = called(request, metadata=[("token", token)] if token else None, timeout=10)
        return response
